//! Less common semantics that programs rely on.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use namespace::{Answer, FallocateMode, NewKind, SetAttr};
use types::{Errno, Ino};

use super::bench::{Bench, READ_WRITE};
use crate::{Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

#[tokio::test]
async fn a_write_that_is_to_be_durable_is_whatever_its_file_was_opened_with() {
    for sync in [false, true] {
        let mut bench = Bench::new().await;
        let (ino, handle) = bench.create("file").await;
        bench.write(ino, handle, 0, b"before").await.expect("write");
        bench.fsync(ino, handle).await.expect("fsync");
        let flags = WriteFlags { sync, ..WriteFlags::default() };
        let op = Op::Write { ino, handle, offset: 0, data: b"durable".to_vec(), flags };
        assert_eq!(bench.run(op).await, Ok(Outcome::Written(7)));
        bench.power_cut().await;
        let handle = bench.open(ino).await;
        let left = bench.read(ino, handle, 0, 100).await.expect("read");
        assert_eq!(left, if sync { &b"durable"[..] } else { b"before" });
    }
}

#[tokio::test]
async fn a_sync_of_the_mount_makes_all_durable_that_came_before() {
    for sync in [None, Some(Op::SyncFs), Some(Op::SyncAccepted)] {
        let (mut bench, syncs) = (Bench::new().await, sync.is_some());
        let (first, second) = (bench.create("first").await, bench.create("second").await);
        for (ino, handle) in [first, second] {
            bench.write(ino, handle, 0, &[7; 9000]).await.expect("write");
        }
        if let Some(sync) = sync {
            assert_eq!(bench.run(sync).await, Ok(Outcome::Done));
        }
        bench.power_cut().await;
        for name in ["first", "second"] {
            assert_eq!(bench.lookup(Ino::ROOT, name).await.map(|attr| attr.size), syncs.then_some(9000));
        }
    }
}

#[tokio::test]
async fn space_that_is_set_aside_through_a_synchronous_file_is_durable() {
    for sync in [false, true] {
        let mut bench = Bench::new().await;
        let (ino, handle) = bench.create("file").await;
        bench.fsync(ino, handle).await.expect("fsync");
        let handle = bench.open_as(ino, OpenFlags { sync, ..READ_WRITE }).await;
        let op = Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 0, len: 1 << 20 };
        assert_eq!(bench.run(op).await, Ok(Outcome::Done));
        bench.power_cut().await;
        assert_eq!(bench.attr(ino).await.size, if sync { 1 << 20 } else { 0 });
    }
}

#[tokio::test]
async fn blocks_of_accepted_data_count_while_it_is_flushed() {
    for len in [9_000, 300_000, 5 << 20] {
        let bench = Bench::new().await;
        bench.service.slow.store(true, Ordering::Relaxed);
        let (ino, handle) = bench.create("file").await;
        bench.write(ino, handle, 0, &vec![7; len]).await.expect("write");
        let flushed = AtomicBool::new(false);
        let lowest = async {
            let mut seen = (u64::MAX, 0);
            while !flushed.load(Ordering::Relaxed) {
                let attr = bench.attr(ino).await;
                seen = (seen.0.min(attr.allocated), seen.1 + 1);
                tokio::task::yield_now().await;
            }
            seen
        };
        let fsync = async {
            bench.fsync(ino, handle).await.expect("fsync");
            flushed.store(true, Ordering::Relaxed);
        };
        let ((lowest, looks), ()) = futures_util::future::join(lowest, fsync).await;
        assert!(looks > 2, "{looks} looks while {len} bytes were flushed");
        assert!(lowest >= len as u64, "{lowest} bytes were told of {len}");
        assert_eq!(bench.attr(ino).await.allocated, (len as u64).next_multiple_of(4096));
    }
}

#[tokio::test]
async fn a_chown_that_sets_nothing_takes_set_id_bits_only_if_its_caller_may_change_the_file() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("program").await;
    let set = |set| Op::SetAttr { ino, set, kill_priv: false };
    let owned = |mode| SetAttr { uid: Some(7), mode: Some(mode), ..SetAttr::default() };
    let nothing = || set(SetAttr::default());
    bench.run(set(owned(0o4755))).await.expect("chown and chmod");
    // The kernel sends this before a write, and the write itself says that the set-id bits must be cleared.
    assert!(bench.run_as(nothing(), 8).await.is_ok(), "it is open for writing");
    let (attr, ttl) = bench.attr_ttl(ino).await.expect("attributes");
    assert_eq!((attr.mode, ttl), (0o4755, Duration::ZERO), "the kernel asks again after the write");
    bench.release(ino, handle).await;
    assert_eq!(bench.run_as(nothing(), 8).await, Err(Errno::EPERM));
    assert!(bench.run_as(nothing(), u32::MAX).await.is_ok(), "its caller is not known");
    assert_eq!(bench.attr(ino).await.mode, 0o4755);
    for uid in [0, 7] {
        bench.run_as(nothing(), uid).await.expect("chown");
        assert_eq!(bench.attr(ino).await.mode, 0o755, "{uid}");
        assert!(bench.run_as(nothing(), 8).await.is_ok(), "nothing is taken away");
        bench.run(set(owned(0o6755))).await.expect("chown and chmod");
    }
}

#[tokio::test]
async fn a_chown_that_sets_nothing_takes_set_id_bits_from_a_pipe_too() {
    let bench = Bench::new().await;
    let name = b"pipe".to_vec();
    let op = Op::Create { parent: Ino::ROOT, name, kind: NewKind::Fifo, mode: 0o6755, umask: 0, open: None };
    let Ok(Outcome::Created { attr, .. } | Outcome::Entry { attr, .. }) = bench.run(op).await else {
        panic!("no pipe");
    };
    let nothing = || Op::SetAttr { ino: attr.ino, set: SetAttr::default(), kill_priv: false };
    assert_eq!(bench.run_as(nothing(), 8).await, Err(Errno::EPERM));
    bench.run(nothing()).await.expect("chown");
    assert_eq!(bench.attr(attr.ino).await.mode, 0o755);
}

#[tokio::test]
async fn set_id_bits_that_a_write_has_taken_do_not_refuse_a_chown_that_sets_nothing() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("program").await;
    let set = SetAttr { uid: Some(7), mode: Some(0o6755), ..SetAttr::default() };
    bench.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("chown and chmod");
    let flags = WriteFlags { kill_priv: true, ..WriteFlags::default() };
    bench.run(Op::Write { ino, handle, offset: 0, data: b"new".to_vec(), flags }).await.expect("write");
    bench.release(ino, handle).await;
    let nothing = Op::SetAttr { ino, set: SetAttr::default(), kill_priv: false };
    bench.run_as(nothing, 8).await.expect("there is no bit to take");
}

#[tokio::test]
async fn an_atime_that_moved_is_told_and_stored_before_the_end() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, b"data").await.expect("write");
    bench.release(ino, handle).await;
    bench.vfs.flush_everything().await.expect("flush");
    let before = bench.attr(ino).await.atime;
    assert!(!bench.vfs.atime_moved(ino));
    bench.clock.advance(Duration::from_secs(5));
    // No read request arrives, as if the kernel served the reads from its page cache.
    let reader = bench.open_as(ino, OpenFlags { read: true, ..OpenFlags::default() }).await;
    bench.release(ino, reader).await;
    assert!(bench.vfs.atime_moved(ino) && !bench.vfs.atime_moved(ino), "the kernel is told once");
    bench.vfs.flush_everything().await.expect("the end of a mount");
    assert!(matches!(bench.row(ino).await, Answer::Attr(attr) if attr.atime > before));
}

#[tokio::test]
async fn a_file_that_grows_by_truncate_and_by_writes_in_turn_is_not_flushed_for_it() {
    let mut bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    for turn in 1..=50_u64 {
        bench.truncate(ino, turn * 5000).await.expect("truncate");
        bench.write(ino, handle, turn * 5000 - 100, &[turn as u8; 100]).await.expect("write");
        assert_eq!(bench.attr(ino).await.size, turn * 5000);
    }
    assert_eq!(bench.service.calls("Commit"), 0);
    bench.truncate(ino, 12_345).await.expect("cut");
    bench.fsync(ino, handle).await.expect("fsync");
    bench.power_cut().await;
    let handle = bench.open(ino).await;
    let bytes = bench.read(ino, handle, 0, 300_000).await.expect("read");
    let mut expected = vec![0; 12_345];
    expected[4900..5000].fill(1);
    expected[9900..10_000].fill(2);
    assert!(bytes == expected);
}

/// Archivers treat a file without blocks as one hole (`tar -S`).
#[tokio::test]
async fn a_hole_has_a_block_while_stores_may_come_through_a_mapping() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.truncate(ino, 1 << 20).await.expect("truncate");
    let blocks = async || bench.attr_ttl(ino).await.map(|(attr, ttl)| (attr.allocated, ttl));
    assert_eq!(blocks().await, Ok((4096, Duration::ZERO)));
    assert!(bench.vfs.may_be_mapped(ino));
    assert_eq!(bench.vfs.mapped(), [ino]);
    bench.release(ino, handle).await;
    assert_eq!(bench.vfs.mapped(), []);
    assert_eq!(
        blocks().await,
        Ok((0, Duration::ZERO)),
        "the kernel does not remember it for a later mapping"
    );
    for flags in [OpenFlags { write: false, ..READ_WRITE }, OpenFlags { read: false, ..READ_WRITE }] {
        let handle = bench.open_as(ino, flags).await;
        assert_eq!(
            (blocks().await, bench.vfs.may_be_mapped(ino)),
            (Ok((0, Duration::ZERO)), false),
            "{flags:?}"
        );
        bench.release(ino, handle).await;
    }
}

#[tokio::test]
async fn an_atime_stays_with_o_noatime_and_is_shown_after_a_copy() {
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &[7; 100]).await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    bench.clock.advance(Duration::from_secs(5));
    let before = bench.attr(ino).await.atime;
    let quiet = bench.open_as(ino, OpenFlags { read: true, keeps_atime: true, ..OpenFlags::default() }).await;
    let flags = ReadFlags { keeps_atime: true, ..ReadFlags::default() };
    bench.run(Op::Read { ino, handle: quiet, offset: 0, len: 100, flags }).await.expect("read");
    assert_eq!(bench.attr(ino).await.atime, before);
    let (to, to_handle) = bench.create("copy").await;
    let reader = bench.open_as(ino, OpenFlags { read: true, ..OpenFlags::default() }).await;
    let copy = Op::CopyRange { ino, handle: reader, offset: 0, to, to_handle, to_offset: 0, len: 100 };
    assert_eq!(bench.run(copy).await, Ok(Outcome::Written(100)));
    assert!(bench.vfs.atime_moved(ino), "the kernel is told when the source is closed");
    assert!(bench.attr(ino).await.atime > before);
}

#[tokio::test]
async fn space_is_set_aside_and_given_back_beside_what_was_written_without_a_flush_of_it() {
    let mut bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    let fallocate = |mode, offset, len| Op::Fallocate { ino, handle, mode, offset, len };
    let mut expected = vec![0; 1 << 20];
    for turn in 0..20 {
        let at = turn * 20_000;
        bench.write(ino, handle, at, &[1 + turn as u8; 9000]).await.expect("write");
        expected[at as usize..][..9000].fill(1 + turn as u8);
        let aside = fallocate(FallocateMode::Allocate, at, (1 << 20) - at);
        assert_eq!(bench.run(aside).await, Ok(Outcome::Done));
        let punch = fallocate(FallocateMode::PunchHole, at + 9000, 5000);
        assert_eq!(bench.run(punch).await, Ok(Outcome::Done));
    }
    assert_eq!(bench.service.calls("Commit"), 0);
    let zero = fallocate(FallocateMode::Zero, 8000, 13_000);
    assert_eq!(bench.run(zero).await, Ok(Outcome::Done));
    expected[8000..21_000].fill(0);
    assert!(bench.read(ino, handle, 0, 2 << 20).await.as_ref() == Ok(&expected));
    bench.fsync(ino, handle).await.expect("fsync");
    bench.power_cut().await;
    let handle = bench.open(ino).await;
    assert!(bench.read(ino, handle, 0, 2 << 20).await == Ok(expected));
}

#[tokio::test]
async fn a_little_that_was_just_written_is_copied_without_a_flush() {
    let bench = Bench::new().await;
    let ((from, handle), (to, to_handle)) = (bench.create("from").await, bench.create("to").await);
    for turn in 0..5_u64 {
        let bytes = vec![1 + turn as u8; 64 << 10];
        bench.write(from, handle, 0, &bytes).await.expect("write");
        let (offset, to_offset, len) = (4096, 4096 + turn * 50_000, 50_000);
        let copy = Op::CopyRange { ino: from, handle, offset, to, to_handle, to_offset, len };
        assert_eq!(bench.run(copy).await, Ok(Outcome::Written(50_000)));
        assert!(bench.read(to, to_handle, to_offset, 50_000).await.as_deref() == Ok(&bytes[..50_000]));
    }
    assert_eq!((bench.service.calls("Commit"), bench.service.calls("CopyRange")), (0, 0));
}
