//! Malformed and oversized streams.

use std::collections::HashSet;
use std::mem::discriminant;

use futures_util::FutureExt;
use namespace::replication::{Attributes, Offer, Outline, PAYLOAD_MAX, RECORDS_MAX, Record};
use namespace::{LoggedWrite, NewKind, Owner, OwnerLimits};
use random::Random;
use site_fixture::{SIZE, acl};
use types::{Dseq, FILE_SIZE_MAX, Ino, Nanos};

use super::seeds;
use super::world::{EAST, WEST, World};
use crate::protocol::{Decision, Delivery, Request, Response};
use crate::{ErrorKind, frame};

/// The staging directory gets this number, or one nearby.
const NEXT_INO: u64 = 24;

/// `None` if the request waits for an earlier page.
fn deliver(world: &World, frame: &[u8]) -> Option<Response> {
    let answer = tokio::task::unconstrained(world.replicators[WEST].answer(frame));
    answer.now_or_never().map(|response| frame::decode(&response).unwrap())
}

async fn offer(world: &World, point: u64) -> Request {
    let outline = Outline {
        name: "v0".into(),
        size: SIZE,
        used: 0,
        next_ino: Ino(NEXT_INO),
        is_encrypted: false,
        is_block: false,
    };
    let base = world.state(WEST).await.base.map(|base| base.id);
    let offer =
        Offer { epoch: 1, base, point, time: Nanos(0), age: 0, is_final: false, volumes: vec![outline] };
    Request::Offer { attempt: 1, offer }
}

/// Starts an attempt, and returns its first page without content. `None` if the last page has arrived.
async fn begin(world: &World, point: u64) -> Option<Delivery> {
    let response = deliver(world, &frame::encode(&offer(world, point).await));
    let Some(Response::Decided(_, Decision::Accepted { mut cursors, .. })) = response else {
        panic!("{response:?}")
    };
    Some(Delivery {
        volume: 0,
        cursor: cursors.remove(0)?,
        next: Some(vec![1]),
        records: Vec::new(),
        parts: Vec::new(),
    })
}

fn first(page: Delivery) -> Vec<u8> {
    frame::encode(&Request::Page { attempt: 1, number: 0, page })
}

fn inode(ino: Ino, kind: NewKind, mode: u32, size: u64) -> Record {
    let [atime, mtime, ctime, btime] = [i64::MIN, -1, i64::MAX, 0].map(Nanos);
    Record::Inode {
        ino,
        attributes: Attributes { kind, mode, uid: mode % 2, gid: 1, size, atime, mtime, ctime, btime },
    }
}

fn with_checksum(mut frame: Vec<u8>) -> Vec<u8> {
    let (rest, crc) = frame.split_last_chunk_mut().unwrap();
    *crc = checksum::crc32c(rest).to_le_bytes();
    frame
}

#[tokio::test]
async fn intents_cannot_fill_the_metadata_store() {
    let mut world = World::simple().await;
    world.round(EAST).await;
    let (ino, data) = (Ino(2), vec![1; 64 << 10]);
    let write = LoggedWrite { dseq: Dseq(0), offset: 0, time: Nanos(0), kill_priv: false, data };
    let mut records = vec![inode(ino, NewKind::File, 0, 0)];
    records.extend(vec![Record::Intent { ino, writes: vec![write] }; 16]);
    // The volume's size is the limit, which is more than the logs of 32 mounts.
    for mebibytes in 1..=SIZE >> 20 {
        let page = Delivery { records: records.clone(), ..begin(&world, 1).await.unwrap() };
        let response = deliver(&world, &first(page));
        assert_eq!(
            matches!(response, Some(Response::Done)),
            mebibytes < SIZE >> 20,
            "{mebibytes} MiB: {response:?}"
        );
    }
    world.round(EAST).await;
}

#[tokio::test]
async fn each_invalid_message_is_refused_and_changes_no_file() {
    let mut world = World::simple().await;
    world.round(EAST).await;
    let empty = begin(&world, 1).await.unwrap();
    let page = |records, parts| first(Delivery { records, parts, ..empty.clone() });
    let (ino, root) = (Ino(2), Ino::ROOT);
    let (file, dir) = (|| inode(ino, NewKind::File, 0, SIZE), || inode(ino, NewKind::Directory, 0, 0));
    let data = |offset, len| Record::Data { ino, offset, len, at: 0 };
    let link = |dir, name: &str, ino| Record::Link { dir, name: name.into(), ino };
    let valid = page(vec![file(), data(0, 9)], vec![vec![1; 9]]);
    let changed = |at: usize| [&valid[..at], &[99], &valid[at + 1..]].concat();
    let malformed = [
        ("no bytes", Vec::new()),
        ("a changed byte", changed(valid.len() - 5)),
        ("a truncated frame", with_checksum(valid[..50].to_vec())),
        ("an unknown message", with_checksum(changed(1))),
        ("an unknown record", with_checksum(changed(36))),
        ("an oversized frame", page(vec![file()], vec![vec![1; frame::FRAME_MAX]])),
        ("an oversized payload", page(vec![file(), data(0, 9)], vec![vec![1; PAYLOAD_MAX + 1]])),
        ("too many records", page(vec![file(); RECORDS_MAX + 1], vec![])),
        ("an oversized cursor", first(Delivery { next: Some(vec![0; 9_999]), ..empty.clone() })),
        ("another volume", first(Delivery { volume: 1, ..empty.clone() })),
        ("a file without a name", first(Delivery { next: None, records: vec![file()], ..empty.clone() })),
        ("an early end", frame::encode(&Request::Finish { attempt: 1, number: 0 })),
        ("an unused payload", page(vec![file()], vec![vec![1; 9]])),
        ("data beyond the payload", page(vec![file(), data(0, 10)], vec![vec![1; 9]])),
        ("data beyond the file", page(vec![file(), data(SIZE, 9)], vec![vec![1; 9]])),
        ("a path as a name", page(vec![file(), link(root, "../x", ino)], vec![])),
        ("a directory in itself", page(vec![dir(), link(ino, "x", ino)], vec![])),
        ("a directory with two names", page(vec![dir(), link(root, "x", ino), link(root, "y", ino)], vec![])),
        ("the removal of the root", page(vec![Record::Remove { ino: root }], vec![])),
    ];
    let huge = Record::Zero { ino, offset: 0, len: 3 * SIZE, is_allocated: true };
    let others = [
        (("another version", with_checksum(changed(0))), ErrorKind::Mismatch),
        (("more than the volume holds", page(vec![file(), huge], vec![])), ErrorKind::NoSpace),
    ];
    let before = world.heads(WEST).await;
    for ((what, frame), kind) in malformed.map(|case| (case, ErrorKind::Malformed)).into_iter().chain(others)
    {
        let response = deliver(&world, &frame);
        assert!(
            matches!(&response, Some(Response::Failed(error)) if error.kind == kind),
            "{what}: {response:?}"
        );
        assert_eq!(world.heads(WEST).await, before, "{what}");
        assert_eq!(world.clusters[WEST].disk.fragments(), 0, "{what}");
        begin(&world, 1).await;
    }
    assert!(matches!(deliver(&world, &valid), Some(Response::Done)));
    world.round(EAST).await;
}

/// A record that is often valid, and often just not.
fn random_record(random: &mut Random) -> Record {
    let [ino, dir] = [(); 2].map(|()| Ino(random.below(NEXT_INO + 3) >> random.below(2)));
    let edges = [0, 1, 9, 4_095, 4_096, 4_097, 9_000, 20_000, FILE_SIZE_MAX, u64::MAX];
    let [offset, len] = [(); 2].map(|()| random.pick(&edges));
    let name: Vec<u8> = random.pick(&["a", "b", "c", "d", "2", "", "..", "a/\0"]).into();
    let (bytes, flag) = (vec![7; len.min(5_000) as usize], random.percent(70));
    match random.below(20) {
        0..4 => Record::Unlink { dir, name },
        4 => Record::Remove { ino },
        5..8 => {
            let kinds = [NewKind::File, NewKind::Directory, NewKind::Symlink(bytes), NewKind::Fifo];
            inode(ino, kinds[random.below(6) as usize % 4].clone(), random.below(0o11000) as u32, len)
        }
        8..11 => Record::Link { dir, name, ino },
        11 => {
            let name =
                random.pick(&["user.a", "user.\0", "system.posix_acl_access", "system.posix_acl_default"]);
            Record::Xattr { ino, name: name.into(), value: flag.then(|| acl(random)) }
        }
        12 => Record::Inline { ino, bytes },
        13..15 => Record::Data { ino, offset, len: len as u32, at: random.pick(&[0, 0, 5, u32::MAX]) },
        15 => Record::Zero { ino, offset, len, is_allocated: flag },
        16 => Record::DropIntents { ino },
        17 => {
            let write = LoggedWrite { dseq: Dseq(len), offset, time: Nanos(0), kill_priv: flag, data: bytes };
            Record::Intent { ino, writes: vec![write; random.below(3) as usize] }
        }
        18 => Record::Quota { dir, limits: flag.then_some((offset, len)) },
        _ => {
            let limits = OwnerLimits { bytes: Some(len), soft_bytes: Some(offset), ..OwnerLimits::default() };
            Record::OwnerQuota { owner: random.pick(&Owner::both(1, 1)), limits: flag.then_some(limits) }
        }
    }
}

#[tokio::test]
async fn no_stream_fails_fsck_or_stops_the_service() {
    const RECORD_KINDS: usize = 12;
    let (mut applied, mut counts) = (HashSet::new(), [0; 2]);
    let mut seeds = seeds(5);
    while let Some(seed) = seeds.next_until(applied.len() == RECORD_KINDS) {
        let (mut world, mut random, mut point) =
            (World::new(seed, 1, Default::default()), Random::new(!seed), 1);
        world.create().await;
        world.work(EAST, 80).await;
        world.round(EAST).await;
        for _ in 0..1_500 {
            let Some(page) = begin(&world, point).await else {
                point += 1;
                continue;
            };
            let records: Vec<Record> =
                (0..random.pick(&[1, 1, 2, 3])).map(|_| random_record(&mut random)).collect();
            let parts =
                records.iter().filter(|record| matches!(record, Record::Data { .. })).map(|_| vec![1; 4_100]);
            let next = random.percent(99).then(Vec::new);
            let mut frame =
                first(Delivery { next, parts: parts.collect(), records: records.clone(), ..page });
            if random.percent(20) {
                if random.percent(2) {
                    frame = frame::encode(&offer(&world, random.draw()).await);
                }
                let at = random.below(frame.len().min(150) as u64) as usize;
                frame[at] = random.draw() as u8;
            }
            let is_applied = matches!(deliver(&world, &with_checksum(frame)), Some(Response::Done));
            counts[usize::from(is_applied)] += 1;
            if is_applied {
                applied.extend(records.iter().map(discriminant));
                world.clusters[WEST].metadata().fsck();
            }
        }
        world.force(WEST).await;
        world.check().await;
    }
    println!("{} pages refused, {} applied", counts[0], counts[1]);
    assert_eq!(applied.len(), RECORD_KINDS, "some kind of record was never applied");
}
