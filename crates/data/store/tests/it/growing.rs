//! Tests a disk file that preallocates space in steps, on a filesystem that other users also fill.

use std::ops::Range;
use std::sync::Arc;

use clock::SimClock;
use device::{BlockDev, Durability, Geometry, IoBuf, IoClass, IoFuture, IoVec, SimDisk};
use parking_lot::Mutex;
use store::{FormatOptions, FragmentStore, OpenOptions, PutError, Store};
use tokio::task::JoinHandle;
use types::{BLOCK, ByteOffset, Nanos};

use crate::bench::{assert_clean, content, get, id, put, small};

const MIB: u64 = 1 << 20;

/// A simulated sparse file. A write to a range that was not preallocated fails the test, because it could hit
/// `ENOSPC`.
#[derive(Clone)]
struct Growing {
    disk: SimDisk,
    filesystem: Arc<Mutex<Filesystem>>,
}

struct Filesystem {
    reserved: Vec<bool>,
    /// Blocks that are free.
    free: u64,
}

impl Growing {
    fn new(bytes: u64, free: u64) -> Growing {
        let reserved = vec![false; (bytes / BLOCK) as usize];
        let filesystem = Arc::new(Mutex::new(Filesystem { reserved, free: free / BLOCK }));
        Growing { disk: SimDisk::new(bytes), filesystem }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Filesystem) -> T) -> T {
        work(&mut self.filesystem.lock())
    }

    /// Returns the bytes that the disk file occupies on its filesystem.
    fn takes(&self) -> u64 {
        self.with(|fs| fs.reserved.iter().filter(|reserved| **reserved).count() as u64 * BLOCK)
    }

    async fn formatted(bytes: u64, free: u64) -> Growing {
        let dev = Growing::new(bytes, free);
        let options = FormatOptions { checkpoint_bytes: Some(MIB), ..small() };
        store::format(&dev, &options).await.expect("format");
        dev
    }

    async fn open(&self) -> (Store, JoinHandle<Result<(), store::CloseError>>) {
        self.open_keeping(0).await
    }

    async fn open_keeping(
        &self,
        keep_free_percent: u8,
    ) -> (Store, JoinHandle<Result<(), store::CloseError>>) {
        let options = OpenOptions {
            keep_free_percent,
            step_bytes: 4 * MIB,
            allocation_shard_bytes: 8 * MIB,
            ..OpenOptions::default()
        };
        let clock = Arc::new(SimClock::new(Nanos(0)));
        let (store, driver, _) = store::open(Arc::new(self.clone()), clock, options).await.expect("open");
        (store, tokio::spawn(driver.run()))
    }
}

fn blocks(part: &Range<u64>) -> Range<usize> {
    (part.start / BLOCK) as usize..part.end.div_ceil(BLOCK) as usize
}

impl BlockDev for Growing {
    fn geometry(&self) -> Geometry {
        self.disk.geometry()
    }

    fn read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> IoFuture<IoBuf> {
        self.disk.read(at, buf, class)
    }

    fn write(&self, at: ByteOffset, bufs: IoVec, sync: Durability, class: IoClass) -> IoFuture<IoVec> {
        let len: usize = bufs.iter().map(|buf| buf.len()).sum();
        let part = blocks(&(at.0..at.0 + len as u64));
        let has_room = self.with(|fs| fs.reserved[part].iter().all(|reserved| *reserved));
        assert!(has_room, "{len} bytes are written at {} where there is no room", at.0);
        self.disk.write(at, bufs, sync, class)
    }

    fn flush(&self) -> IoFuture<()> {
        self.disk.flush()
    }

    fn reserved_end(&self, part: Range<u64>) -> Result<u64, device::IoError> {
        let hole = self.with(|fs| fs.reserved[blocks(&part)].iter().position(|reserved| !reserved));
        Ok(hole.map_or(part.end, |hole| part.start + hole as u64 * BLOCK))
    }

    fn reserve(&self, part: Range<u64>) -> IoFuture<bool> {
        let reserved = self.with(|fs| {
            let part = &mut fs.reserved[blocks(&part)];
            let missing = part.iter().filter(|reserved| !**reserved).count() as u64;
            let fits = missing <= fs.free;
            if fits {
                fs.free -= missing;
                part.fill(true);
            }
            fits
        });
        Box::pin(std::future::ready(Ok(reserved)))
    }

    fn hole_end(&self, part: Range<u64>) -> Result<u64, device::IoError> {
        let end = self.with(|fs| fs.reserved[blocks(&part)].iter().position(|reserved| *reserved));
        Ok(end.map_or(part.end, |end| part.start + end as u64 * BLOCK))
    }

    fn punch(&self, part: Range<u64>) -> IoFuture<bool> {
        let dev = self.clone();
        Box::pin(async move {
            for block in blocks(&part) {
                let (at, zeros) = (ByteOffset(block as u64 * BLOCK), vec![IoBuf::zeroed(BLOCK as usize)]);
                dev.write(at, zeros, Durability::Buffered, IoClass::Write).await?;
                dev.with(|fs| (fs.reserved[block], fs.free) = (false, fs.free + 1));
                tokio::task::yield_now().await;
            }
            Ok(true)
        })
    }

    /// The filesystem has 100 MiB.
    fn free_above(&self, per_mille: u16) -> i64 {
        self.unreserved() as i64 - i64::from(per_mille) * MIB as i64 / 10
    }

    fn unreserved(&self) -> u64 {
        self.with(|fs| fs.free * BLOCK)
    }
}

/// Puts fragments until the disk is full, and returns the counter of the first rejected one.
async fn fill(store: &Store, from: u64, len: usize) -> u64 {
    for n in from.. {
        match put(store, n, &content(n, 0, len)).await {
            Ok(_) => {}
            Err(PutError::NoSpace(_)) => return n,
            Err(error) => panic!("{error}"),
        }
    }
    unreachable!("the disk has no end")
}

#[tokio::test]
async fn a_disk_starts_small_and_is_filled_to_its_end() {
    for len in [200_000, 6_000] {
        let dev = Growing::formatted(64 * MIB, 1 << 30).await;
        let (store, _driver) = dev.open().await;
        assert!(dev.takes() < 12 * MIB, "{} bytes at the start", dev.takes());
        let grown = store.grown_space();
        assert!(grown.free > 50 * MIB && store.space().free < 8 * MIB && grown.total == store.space().total);
        let there = fill(&store, 0, len).await;
        assert!(store.grown_space().free < 2 * MIB, "{:?}", store.grown_space());
        assert_clean(&store).await;
        for n in 0..there {
            assert_eq!(get(&store, n).await, Ok(content(n, 0, len)));
        }
    }
}

#[tokio::test]
async fn what_others_leave_is_used_and_what_has_room_keeps_it() {
    let dev = Growing::formatted(64 * MIB, 1 << 30).await;
    let (store, driver) = dev.open().await;
    let first = 40;
    for n in 0..first {
        put(&store, n, &content(n, 0, 200_000)).await.expect("put");
    }
    dev.with(|fs| fs.free = 5 * MIB / BLOCK);
    let sure = store.space().free;
    let said = store.grown_space().free;
    assert!(said > sure + 4 * MIB && said <= sure + 5 * MIB, "{said} with {sure}");
    let there = fill(&store, first, 200_000).await;
    let took = (there - first) * 204_800;
    assert!(took + MIB > said, "{took} of {said} bytes that were said to be free");
    assert!(dev.unreserved() < 2 * MIB && store.grown_space().free < 2 * MIB);
    // Space freed by deletes can be reused, even if the filesystem is full.
    store.delete((0..10).map(id).collect()).await.expect("delete");
    dev.with(|fs| fs.free = 0);
    assert_eq!(fill(&store, there, 200_000).await, there + 10);

    // Crash, restart while the filesystem is still full, and then free space on it.
    driver.abort();
    let _ = driver.await;
    let free = store.space().free;
    drop(store);
    let (store, _driver) = dev.open().await;
    assert_eq!(store.space().free, free, "the room is known again");
    for n in 10..there + 10 {
        assert_eq!(get(&store, n).await, Ok(content(n, 0, 200_000)));
    }
    dev.with(|fs| fs.free = 20 * MIB / BLOCK);
    assert!(fill(&store, there + 10, 200_000).await > there + 90);
    assert_clean(&store).await;
}

#[tokio::test]
async fn a_disk_without_room_for_its_journal_is_not_formatted() {
    let dev = Growing::new(64 * MIB, MIB);
    let error = store::format(&dev, &small()).await.expect_err("no room").to_string();
    assert!(error.starts_with("reserve of") && error.contains("ENOSPC"), "{error}");
}

/// What a disk that keeps 30% free leaves of the filesystem.
const SHARE: u64 = 30 * MIB + MIB / 2;

async fn shrink_fully(store: &Store) {
    while store.shrink().await.expect("shrink") > 0 {}
}

#[tokio::test]
async fn a_disk_leaves_a_share_free_and_returns_the_gaps_between_its_fragments() {
    let dev = Growing::formatted(64 * MIB, 60 * MIB).await;
    let (store, driver) = dev.open_keeping(30).await;
    let there = fill(&store, 0, 200_000).await;
    assert!((SHARE..SHARE + 2 * MIB).contains(&dev.unreserved()), "{} bytes are free", dev.unreserved());
    assert!(store.is_cramped() && !store.has_failed() && !store.grow().await);
    store.delete((0..there).filter(|n| n % 8 != 0).map(id).collect()).await.expect("delete");
    assert_eq!(store.shrink().await, Ok(0), "the space is not needed");

    assert_eq!(store.shortfall(), 0);
    dev.with(|fs| fs.free = 20 * MIB / BLOCK);
    assert_eq!(store.shortfall(), SHARE - 20 * MIB);
    shrink_fully(&store).await;
    assert!((SHARE - MIB..=SHARE).contains(&dev.unreserved()), "{} bytes are free", dev.unreserved());

    driver.abort();
    let _ = driver.await;
    let before = (dev.takes(), store.space().free);
    let (store, _driver) = dev.open_keeping(30).await;
    assert_eq!((dev.takes(), store.space().free), before, "the holes are found, and stay");
    dev.with(|fs| fs.free = 100 * MIB / BLOCK);
    let end = fill(&store, there, 200_000).await;
    assert_eq!(dev.takes(), 64 * MIB - store.superblock().layout.intents.len, "only that region is unused");
    for n in (0..there).step_by(8).chain(there..end) {
        assert_eq!(get(&store, n).await, Ok(content(n, 0, 200_000)));
    }
    assert_clean(&store).await;
}

#[tokio::test]
async fn space_that_was_reported_before_a_disk_shrank_can_still_be_written() {
    let dev = Growing::formatted(64 * MIB, 60 * MIB).await;
    let (store, _driver) = dev.open_keeping(30).await;
    let there = fill(&store, 0, 200_000).await;
    store.delete((0..there).map(id).collect()).await.expect("delete");
    let (reported, took) = (store.space().free, dev.takes());
    dev.with(|fs| fs.free = 5 * MIB / BLOCK);
    shrink_fully(&store).await;
    assert!(store.grown_space().free < 2 * MIB && !store.grow().await, "no more is promised");
    let (end, ()) = tokio::join!(fill(&store, there, 200_000), async {
        for _ in 0..200 {
            shrink_fully(&store).await;
            tokio::task::yield_now().await;
        }
    });
    assert!((end - there) * 204_800 + MIB > reported && dev.takes() <= took + 2 * MIB);
    for n in there..end {
        assert_eq!(get(&store, n).await, Ok(content(n, 0, 200_000)));
    }
}

#[tokio::test]
async fn space_that_other_programs_take_does_not_count_as_used() {
    let dev = Growing::formatted(64 * MIB, 42 * MIB).await;
    let (store, _driver) = dev.open_keeping(30).await;
    let grown = store.grown_space();
    assert!(
        grown.free > 0 && grown.total == grown.free && grown.total < store.space().total / 4,
        "{grown:?}"
    );
    dev.with(|fs| fs.free = 100 * MIB / BLOCK);
    assert_eq!(store.grown_space().total, store.space().total);
}

#[tokio::test]
async fn space_that_is_owed_can_be_written_only_once() {
    let dev = Growing::formatted(64 * MIB, 30 * MIB).await;
    let (store, _driver) = dev.open_keeping(30).await;
    store.owe(8 * MIB);
    let there = fill(&store, 0, 200_000).await;
    assert!((30..=41).contains(&there) && store.owed() == 0, "{there} fragments");

    store.owe(8 * MIB);
    dev.with(|fs| fs.free = 45 * MIB / BLOCK);
    fill(&store, there, 200_000).await;
    assert!(dev.unreserved() >= SHARE, "ordinary growth has repaid it");
}
