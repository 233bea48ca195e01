//! A damaged index is rebuilt from the fragments.

use std::collections::BTreeMap;

use device::{BlockDev, Durability, Fault, IoBuf, IoClass, IoError, Keep, OpKind, SimDisk};
use store::describe::{self, UsedKind};
use store::{
    Damage, FormatOptions, FragmentStore, Header, OpenError, OpenOptions, PutAck, PutError, ReadError, Store,
    Superblock,
};
use test_support::settings::histories;
use types::{BLOCK, ByteOffset, Epoch, Errno, GroupId};

use crate::bench::{
    DISK, Running, assert_clean, content, formatted, formatted_with, get, get_range, id, open, open_with,
    put, put_of, small,
};

const BYTES: u64 = 4 << 20;

type Live = BTreeMap<u64, Vec<u8>>;

async fn superblock(disk: &SimDisk) -> Superblock {
    describe::superblocks(disk).await.1.expect("a superblock")
}

async fn places(disk: &SimDisk, kind: UsedKind) -> Vec<u64> {
    let used = describe::used(std::sync::Arc::new(disk.clone()), &superblock(disk).await).await;
    used.expect("a map").iter().filter(|used| used.kind == kind).map(|used| used.at).collect()
}

/// Closes a store, flips a bit of its checkpoint, and opens it again.
async fn rebuilt(disk: &SimDisk, running: Running) -> Running {
    running.close().await;
    disk.inject(Fault::Rot(ByteOffset(places(disk, UsedKind::Checkpoint).await[0] + 70), 1));
    let running = open(disk).await;
    assert!(running.store.has_rebuilt_index());
    running
}

/// A disk whose blocks were used many times, with changes in both its checkpoint and its journal.
async fn aged(seed: u64) -> (SimDisk, Live) {
    let (disk, mut live, mut random) = (formatted(BYTES).await, Live::new(), random::Random::new(seed));
    let mut running = open(&disk).await;
    for n in 0..200 {
        if n == 196 {
            running.close().await;
            running = open(&disk).await;
        }
        let bytes = content(n, 0, 1 + random.below(if n % 3 == 0 { 2_000 } else { 60_000 }) as usize);
        put(&running.store, n, &bytes).await.expect("put");
        live.insert(n, bytes);
        if live.len() > 15 {
            let old = *live.keys().nth(random.below(15) as usize).expect("a fragment");
            running.store.delete(vec![id(old)]).await.expect("delete");
            live.remove(&old);
        }
    }
    running.kill().await;
    (disk, live)
}

async fn assert_has(store: &Store, live: &Live) {
    for (n, bytes) in live {
        assert!(get(store, *n).await.as_ref() == Ok(bytes), "fragment {n} is lost");
    }
}

#[tokio::test]
async fn rot_or_a_bad_sector_anywhere_in_the_index_loses_nothing() {
    for seed in histories(0..3) {
        let (disk, live) = aged(seed).await;
        let mut blocks = places(&disk, UsedKind::Journal).await;
        // The last batch looks torn if it rots.
        blocks.pop().expect("a batch");
        blocks.extend(places(&disk, UsedKind::Checkpoint).await);
        for at in blocks {
            for fault in [Fault::Rot(ByteOffset(at + 30), 4), Fault::Unreadable(ByteOffset(at))] {
                let hurt = disk.fork();
                hurt.inject(fault);
                let running = open(&hurt).await;
                assert!(running.report.rebuilt_after.is_some(), "{fault:?}");
                assert_has(&running.store, &live).await;
                // The placement driver collects what has returned.
                let garbage = (0..200).filter(|n| !live.contains_key(n)).map(id).collect();
                running.store.delete(garbage).await.expect("delete");
                put(&running.store, 200, &content(200, 0, 50_000)).await.expect("put");
                running.kill().await;
                let running = open(&hurt).await;
                assert_eq!(
                    (&running.report.rebuilt_after, running.report.fragments),
                    (&None, 16),
                    "{fault:?}"
                );
                assert_has(&running.store, &live).await;
                assert_clean(&running.store).await;
            }
        }
    }
}

#[tokio::test]
async fn a_power_cut_at_any_step_of_a_rebuild_loses_nothing() {
    let (aged, live) = aged(1).await;
    for kind in [UsedKind::Checkpoint, UsedKind::Journal] {
        let disk = aged.fork();
        disk.inject(Fault::Rot(ByteOffset(places(&aged, kind).await[0] + 30), 4));
        disk.record_history();
        open(&disk).await.kill().await;
        let mut rebuilds = [0, 0];
        for (op, _) in (1..).zip(disk.op_log()).filter(|(_, record)| record.kind != OpKind::Read) {
            for (seed, keep) in [(0, Keep::Nothing), (0, Keep::Everything), (1, Keep::Any), (2, Keep::Any)] {
                let running = open(&disk.cut_at(op, seed, keep).expect("an operation")).await;
                assert_has(&running.store, &live).await;
                rebuilds[usize::from(running.store.has_rebuilt_index())] += 1;
            }
        }
        assert!(rebuilds.iter().all(|count| *count > 0), "{rebuilds:?}");
    }
}

#[tokio::test]
async fn a_fragment_whose_header_was_unreadable_during_a_rebuild_returns() {
    let (disk, bytes) = (formatted(BYTES).await, content(1, 0, 50_000));
    let running = open(&disk).await;
    put(&running.store, 1, &bytes).await.expect("put");
    let at = running.store.entry(&id(1)).expect("there").block * BLOCK;
    running.close().await;
    let header = disk.peek(at, BLOCK as usize);
    disk.inject(Fault::Unreadable(ByteOffset(at)));
    disk.inject(Fault::Unreadable(ByteOffset(places(&disk, UsedKind::Checkpoint).await[0])));
    let running = open(&disk).await;
    assert_eq!(get(&running.store, 1).await, Err(ReadError::NotFound(id(1))));
    assert!(running.store.has_unread_headers());
    let mut n = 2;
    while put(&running.store, n, &content(n, 0, 20_000)).await.is_ok() {
        n += 1;
    }
    running.close().await;
    let running = open(&disk).await;
    assert_eq!((&running.report.rebuilt_after, running.store.has_unread_headers()), (&None, true));
    running.close().await;

    // A write ends the error.
    let block = vec![IoBuf::from_bytes(&header)];
    disk.write(ByteOffset(at), block, Durability::Buffered, IoClass::Log).await.expect("written");
    for cause in [Some(OpenError::Damaged(Damage::Unlisted(id(1)))), None] {
        let running = open(&disk).await;
        assert_eq!((&running.report.rebuilt_after, running.store.withheld()), (&cause, 0));
        assert!(!running.store.has_unread_headers());
        assert_eq!(get(&running.store, 1).await.as_ref(), Ok(&bytes));
        running.close().await;
    }
}

#[tokio::test]
async fn a_read_only_open_rebuilds_in_memory_and_a_passing_error_rebuilds_nothing() {
    let (disk, live) = aged(2).await;
    let passing = disk.fork();
    let before = passing.operations();
    superblock(&passing).await;
    // The checkpoint is read right after the superblocks.
    passing.inject(Fault::Fail(2 * passing.operations() - before + 1, Errno::EIO));
    assert_eq!(open(&passing).await.report.rebuilt_after, None);

    let at = places(&disk, UsedKind::Checkpoint).await[0];
    disk.inject(Fault::Rot(ByteOffset(at + 70), 1));
    let before = disk.peek(0, BYTES as usize);
    let running = open_with(&disk, OpenOptions { read_only: true, ..OpenOptions::default() }).await;
    let running = running.expect("open");
    assert_eq!(running.report.rebuilt_after, Some(OpenError::Damaged(Damage::Checkpoint { at })));
    assert_has(&running.store, &live).await;
    running.close().await;
    assert!(disk.peek(0, BYTES as usize) == before, "it was written");
}

#[tokio::test]
async fn an_outage_during_a_rebuild_does_not_empty_the_index() {
    let (disk, live) = aged(3).await;
    disk.inject(Fault::Rot(ByteOffset(places(&disk, UsedKind::Checkpoint).await[0] + 70), 1));
    let (rehearsal, data) = (disk.fork(), superblock(&disk).await.layout.data);
    rehearsal.record_history();
    open(&rehearsal).await.kill().await;
    let scan = rehearsal.op_log().iter().position(|record| record.at == data.at && record.len == 1 << 20);
    let (hurt, scan) = (disk.fork(), scan.expect("a scan") as u64);
    (scan + 1..scan + 2_000).for_each(|op| hurt.inject(Fault::Fail(op, Errno::EIO)));
    let error = open_with(&hurt, OpenOptions::default()).await.err();
    assert!(matches!(error, Some(OpenError::Io(IoError::Failed { op: "read", .. }))), "{error:?}");
    assert_has(&open(&hurt.fork()).await.store, &live).await;
}

#[tokio::test]
async fn a_fragment_with_bad_blocks_is_kept_unless_it_was_repaired() {
    let disk = formatted(BYTES).await;
    let running = open(&disk).await;
    for n in 0..4 {
        put(&running.store, n, &content(n, 0, 12_000)).await.expect("put");
    }
    let second_block = |n| ByteOffset((running.store.entry(&id(n)).expect("there").block + 2) * BLOCK);
    disk.inject(Fault::Rot(second_block(0), 1));
    disk.inject(Fault::Unreadable(second_block(1)));
    // One bad copy lies before its good one, and one after it.
    for (n, rots_first) in [(2, true), (3, false)] {
        let (old, (put, data)) = (second_block(n), put_of(id(n), &content(n, 0, 12_000)));
        running.store.replace(put, data).await.expect("replaced");
        disk.inject(Fault::Rot(if rots_first { old } else { second_block(n) }, 1));
    }
    let running = rebuilt(&disk, running).await;
    for n in 0..2 {
        assert!(get(&running.store, n).await.is_err());
        assert_eq!(
            get_range(&running.store, n, 0..4096).await.as_deref(),
            Ok(&content(n, 0, 12_000)[..4096])
        );
        assert_eq!(
            get_range(&running.store, n, 8192..12_000).await.as_deref(),
            Ok(&content(n, 0, 12_000)[8192..])
        );
    }
    assert_has(&running.store, &[2, 3].map(|n| (n, content(n, 0, 12_000))).into()).await;
    // It may have been a torn put, so its writer must not hear that it is stored.
    assert_eq!(put(&running.store, 0, &content(0, 0, 12_000)).await, Ok(PutAck::Stored));
    assert_eq!(put(&running.store, 0, &content(0, 0, 12_000)).await, Ok(PutAck::AlreadyHave));
}

#[tokio::test]
async fn data_that_looks_like_a_header_is_data() {
    let disk = formatted(BYTES).await;
    let running = open(&disk).await;
    put(&running.store, 1, &content(1, 0, 9000)).await.expect("put");
    let block = running.store.entry(&id(1)).expect("there").block + 5;
    let header = |counter, block| {
        let crcs = checksum::block_crcs(b"other");
        let header = Header {
            epoch: Epoch(9),
            id: id(counter),
            disk: DISK,
            block,
            stored_len: 5,
            crcs,
            content_crc: 0,
        };
        header.encode(b"other").0.to_vec()
    };
    let image = [header(1, block), header(7, block + 1)].concat();
    put(&running.store, 2, &image).await.expect("put");
    assert_eq!(describe::header_at(&disk, block).await.expect("read").map(|header| header.block), Ok(block));
    let running = rebuilt(&disk, running).await;
    assert_has(&running.store, &[(1, content(1, 0, 9000)), (2, image)].into()).await;
    assert_eq!(running.report.fragments, 2);
}

#[tokio::test]
async fn what_the_journal_and_the_older_checkpoint_know_is_kept() {
    let disk = formatted(BYTES).await;
    let running = open(&disk).await;
    put(&running.store, 1, &content(1, 0, 9000)).await.expect("put");
    running.store.fence(GroupId(2), Epoch(5)).await.expect("fenced");
    running.close().await;
    open(&disk).await.close().await;
    let running = open(&disk).await;
    put(&running.store, 2, &content(2, 0, 9000)).await.expect("put");
    running.store.delete(vec![id(1)]).await.expect("delete");
    running.store.fence(GroupId(1), Epoch(3)).await.expect("fenced");
    let header = running.store.entry(&id(2)).expect("there").block * BLOCK;
    running.kill().await;
    disk.inject(Fault::Unreadable(ByteOffset(places(&disk, UsedKind::Checkpoint).await[0])));
    disk.inject(Fault::Unreadable(ByteOffset(header)));

    let running = open(&disk).await;
    assert!(running.store.has_rebuilt_index());
    assert_eq!(get(&running.store, 1).await, Err(ReadError::NotFound(id(1))));
    assert!(running.store.entry(&id(2)).is_some(), "its header may be readable later");
    assert!(matches!(put(&running.store, 3, b"late").await, Err(PutError::StaleEpoch { .. })));
    assert_eq!(running.store.highest_epoch(), Epoch(5));
}

#[tokio::test]
async fn more_headers_than_the_index_can_hold_are_an_error() {
    let disk = formatted_with(16 << 20, &FormatOptions { checkpoint_bytes: Some(32 << 10), ..small() }).await;
    let running = open(&disk).await;
    for n in 0..800 {
        put(&running.store, n, b"small").await.expect("put");
        if n % 200 == 199 {
            running.store.delete((n - 199..=n).map(id).collect()).await.expect("delete");
        }
    }
    running.close().await;
    disk.inject(Fault::Rot(ByteOffset(places(&disk, UsedKind::Checkpoint).await[0] + 70), 1));
    let error = open_with(&disk, OpenOptions::default()).await.err();
    assert!(matches!(error, Some(OpenError::Damaged(Damage::TooManyFragments(_)))), "{error:?}");
}
