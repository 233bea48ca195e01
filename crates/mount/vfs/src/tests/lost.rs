//! Tests of files that have lost all copies of an extent.

use std::sync::Arc;

use namespace::{Answer, Query};
use parking_lot::Mutex;
use store::FragmentStore;
use types::{EXTENT_MAX, Errno, FragmentId, Ino};

use super::bench::Bench;
use crate::Handle;

/// A file of two extents, of which the first is lost.
async fn damaged(bench: &Bench) -> (Ino, Handle) {
    let (ino, handle) = bench.create("file").await;
    for offset in [0, EXTENT_MAX] {
        bench.write(ino, handle, offset, &vec![1; EXTENT_MAX as usize]).await.expect("write");
    }
    bench.fsync(ino, handle).await.expect("fsync");
    bench.store.delete(vec![first_fragment(bench, ino)]).await.expect("deleted");
    (ino, handle)
}

fn first_fragment(bench: &Bench, ino: Ino) -> FragmentId {
    let query = Query::Map { volume: bench.volume, ino, start: 0, end: 1, max: 1 };
    let Answer::Map { segments, .. } = bench.service.query(&query) else { panic!("no map") };
    let (row, _) = segments[0].data.expect("an extent");
    extents::Group::numbered(row.group, Vec::new()).fragment(row.id, row.layout, 0)
}

#[tokio::test]
async fn only_lost_bytes_fail_and_they_can_be_overwritten() {
    let bench = Bench::new().await;
    let (ino, handle) = damaged(&bench).await;
    assert_eq!(bench.read(ino, handle, 5000, 10).await, Err(Errno::EIO));
    assert_eq!(bench.read(ino, handle, EXTENT_MAX, 10).await, Ok(vec![1; 10]));

    bench.write(ino, handle, 5000, &[2; 10]).await.expect("write");
    bench.write(ino, handle, 5020, &[3; 10]).await.expect("write");
    bench.fsync(ino, handle).await.expect("the lost rest of the block is not needed");
    assert_eq!(bench.read(ino, handle, 5000, 10).await, Ok(vec![2; 10]));
    assert_eq!(bench.read(ino, handle, 5020, 10).await, Ok(vec![3; 10]));
    assert_eq!(bench.read(ino, handle, 5010, 1).await, Err(Errno::EIO), "lost bytes never become zeros");

    // This write is not flushed yet, and is read together with bytes of the intact extent.
    bench.write(ino, handle, EXTENT_MAX - 2, &[4; 2]).await.expect("write");
    assert_eq!(bench.read(ino, handle, EXTENT_MAX - 2, 4).await, Ok(vec![4, 4, 1, 1]));
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn the_ranges_behind_lost_bytes_keep_their_old_bytes_in_a_shared_extent() {
    let bench = Bench::new().await;
    let (ino, handle) = damaged(&bench).await;
    let offsets = [5000, 20_000, EXTENT_MAX + 5000, EXTENT_MAX + 20_000];
    for (byte, offset) in (2_u8..).zip(offsets) {
        bench.write(ino, handle, offset, &[byte; 2]).await.expect("write");
    }
    bench.fsync(ino, handle).await.expect("fsync");
    for (byte, offset) in (2_u8..).zip(offsets) {
        let around = if offset < EXTENT_MAX { Err(Errno::EIO) } else { Ok(vec![1, byte, byte, 1]) };
        assert_eq!(bench.read(ino, handle, offset, 2).await, Ok(vec![byte; 2]));
        assert_eq!(bench.read(ino, handle, offset - 1, 4).await, around);
    }
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn a_damaged_file_can_be_truncated_and_written_again() {
    let bench = Bench::new().await;
    let (ino, handle) = damaged(&bench).await;
    bench.truncate(ino, 100).await.expect("truncate");
    for (offset, len) in [(100, 20), (0, 100)] {
        bench.write(ino, handle, offset, &vec![2; len]).await.expect("write");
        bench.fsync(ino, handle).await.expect("fsync");
    }
    assert_eq!(bench.read(ino, handle, 0, 200).await, Ok(vec![2; 120]));
    bench.service.check(bench.volume);
    assert_eq!(bench.unlink(Ino::ROOT, "file").await, Ok(()));
}

#[tokio::test]
async fn a_read_drops_its_other_parts_while_it_retries_one() {
    const PART: u64 = 64 << 10;
    let bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    for (offset, byte) in [(0, 1), (EXTENT_MAX, 2)] {
        bench.write(ino, handle, offset, &vec![byte; EXTENT_MAX as usize]).await.expect("write");
    }
    bench.fsync(ino, handle).await.expect("fsync");
    // The first extent is damaged during the first call only.
    let (id, last) = (first_fragment(&bench, ino), EXTENT_MAX as usize - 1);
    bench.store.rot(id, last);
    let (calls, store) = (Arc::new(Mutex::new(Vec::new())), Arc::downgrade(&bench.store));
    let noted = Arc::clone(&calls);
    bench.store.before_reads(move |bytes| {
        let mut calls = noted.lock();
        calls.push(bytes);
        store.upgrade().filter(|_| calls.len() == 1).inspect(|store| store.rot(id, last));
        Box::pin(std::future::ready(()))
    });
    let read = bench.read(ino, handle, EXTENT_MAX - PART, 2 * PART as u32).await;
    assert!(read == Ok([[1; PART as usize], [2; PART as usize]].concat()));
    assert_eq!(*calls.lock(), [2 * PART, PART, PART]);
}
