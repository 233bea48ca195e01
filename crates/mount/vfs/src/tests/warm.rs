//! Tests of warm-up, with a real cache in a temporary directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clock::Clock;
use extent_cache::{Config, ExtentCache};
use types::{Errno, Ino, Nanos, VolumeOptions};

use super::bench::Bench;
use crate::{Abandonment, Handle, Op, OpenFlags, Outcome, ReadFlags};

const MIB: u64 = 1 << 20;

/// A mount with a cache that has room for four extents, and the bytes that it has read from its disk.
struct Rig {
    bench: Bench,
    cache: ExtentCache,
    read: Arc<AtomicU64>,
    _dir: tempfile::TempDir,
}

impl Rig {
    async fn new() -> Rig {
        let (mut bench, dir) = (Bench::new().await, tempfile::tempdir().expect("a directory"));
        let config =
            Config { free_percent: 0, ..Config::new(dir.path().join("cache"), 4 * MIB + MIB / 2, [1; 16]) };
        let cache = ExtentCache::open(config).expect("a cache");
        *bench.service.cache.lock() = Some(cache.clone());
        bench.power_cut().await;
        let read = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&read);
        bench.store.before_reads(move |bytes| {
            counted.fetch_add(bytes, Ordering::Relaxed);
            Box::pin(async {})
        });
        Rig { bench, cache, read, _dir: dir }
    }

    /// A file whose writes are still buffered.
    async fn file(&self, name: &str, mib: u8) -> (Ino, Handle) {
        let (ino, handle) = self.bench.create(name).await;
        for number in 0..mib {
            let data = vec![number + 1; MIB as usize];
            self.bench.write(ino, handle, u64::from(number) * MIB, &data).await.expect("written");
        }
        (ino, handle)
    }

    /// Reads a file, and returns how much of it came from the disk.
    async fn scan(&self, (ino, handle): (Ino, Handle), mib: u8, flags: ReadFlags) -> u64 {
        self.read.store(0, Ordering::Relaxed);
        for number in 0..mib {
            let op = Op::Read { ino, handle, offset: u64::from(number) * MIB, len: MIB as u32, flags };
            assert!(
                self.bench.run(op).await == Ok(Outcome::Bytes(vec![number + 1; MIB as usize])),
                "wrong bytes"
            );
        }
        self.read.load(Ordering::Relaxed)
    }
}

/// Warms a file for a command that began `age` seconds ago, and returns the bytes that were fetched.
async fn warm(bench: &Bench, (ino, handle): (Ino, Handle), age: i64) -> Result<u64, Errno> {
    let began = Nanos(bench.clock.now().0 - age * 1_000_000_000);
    match bench.run(Op::Warm { ino, handle, offset: 0, len: 64 * MIB, began }).await? {
        Outcome::Warmed(warmed) => Ok(warmed.fetched),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_warmed_file_is_fetched_once_even_if_it_was_not_flushed() {
    let rig = Rig::new().await;
    let file = rig.file("a", 3).await;
    assert_eq!(warm(&rig.bench, file, 60).await, Ok(3 * MIB));
    assert_eq!(warm(&rig.bench, file, 60).await, Ok(0));
    assert_eq!(rig.scan(file, 3, ReadFlags::default()).await, 0);
}

#[tokio::test]
async fn a_warm_up_evicts_only_what_was_used_before_it_began() {
    let rig = Rig::new().await;
    let (first, second) = (rig.file("a", 3).await, rig.file("b", 3).await);
    assert_eq!(warm(&rig.bench, first, 60).await, Ok(3 * MIB));
    assert_eq!(warm(&rig.bench, second, 60).await, Err(Errno::EFBIG));
    assert_eq!(rig.scan(first, 3, ReadFlags::default()).await, 0);
    // The cache's clock counts milliseconds.
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(warm(&rig.bench, second, 0).await, Ok(2 * MIB));
    assert_eq!(rig.scan(second, 3, ReadFlags::default()).await, 0);
}

#[tokio::test]
async fn a_warm_up_keeps_the_part_of_its_range_that_is_cached() {
    let rig = Rig::new().await;
    let (other, (ino, handle)) = (rig.file("a", 3).await, rig.file("b", 3).await);
    let last = Op::Warm { ino, handle, offset: 2 * MIB, len: MIB, began: rig.bench.clock.now() };
    rig.bench.run(last).await.expect("warmed");
    assert_eq!(warm(&rig.bench, other, 60).await, Ok(3 * MIB));
    tokio::time::sleep(Duration::from_millis(5)).await;
    // This lets the cache's thread evict for the first extent before the warm-up comes to the last.
    rig.bench.store.before_reads(|_| {
        std::thread::sleep(Duration::from_millis(50));
        Box::pin(async {})
    });
    assert_eq!(warm(&rig.bench, (ino, handle), 0).await, Ok(2 * MIB));
}

#[tokio::test]
async fn a_read_that_bypasses_the_cache_uses_it_but_does_not_fill_it() {
    let (rig, flags) = (Rig::new().await, ReadFlags { bypasses_cache: true, ..ReadFlags::default() });
    let file = rig.file("a", 3).await;
    rig.bench.fsync(file.0, file.1).await.expect("synced");
    assert_eq!(rig.scan(file, 3, flags).await, 3 * MIB);
    assert!(rig.cache.settle().await);
    assert_eq!(warm(&rig.bench, file, 60).await, Ok(3 * MIB));
    assert_eq!(rig.scan(file, 3, flags).await, 0);
}

#[tokio::test]
async fn each_refusal_has_its_own_errno() {
    let plain = Bench::new().await;
    assert_eq!(warm(&plain, plain.create("a").await, 0).await, Err(Errno::ENODEV));
    let rig = Rig::new().await;
    let (ino, handle) = rig.file("a", 1).await;
    let write_only = rig.bench.open_as(ino, OpenFlags { write: true, ..OpenFlags::default() }).await;
    assert_eq!(warm(&rig.bench, (ino, write_only), 0).await, Err(Errno::EBADF));
    let range = |offset, len| rig.bench.run(Op::Warm { ino, handle, offset, len, began: Nanos(i64::MIN) });
    assert_eq!(range(0, 64 * MIB + 1).await, Err(Errno::EINVAL));
    assert!(range(u64::MAX, MIB).await.is_ok());
    let mut options = VolumeOptions::default();
    options.set(VolumeOptions::READ_CACHE, "false").expect("an option");
    rig.bench.vfs.volume.extents.follow(&options);
    assert_eq!(range(0, 0).await, Err(Errno::EOPNOTSUPP));
}

#[tokio::test]
async fn a_warm_up_ends_when_its_caller_is_killed() {
    let (rig, abandonment) = (Rig::new().await, Arc::new(Abandonment::default()));
    let (file, killed) = (rig.file("a", 2).await, Arc::clone(&abandonment));
    rig.bench.store.before_reads(move |_| {
        killed.abandon();
        Box::pin(std::future::pending())
    });
    assert_eq!(Abandonment::scope(Some(abandonment), warm(&rig.bench, file, 0)).await, Err(Errno::EINTR));
}

#[tokio::test]
async fn a_background_fill_waits_for_the_volumes_limit() {
    let rig = Rig::new().await;
    let (ino, handle) = rig.file("f", 1).await;
    rig.bench.fsync(ino, handle).await.expect("synced");
    assert!(rig.cache.settle().await);
    let (throttle, mut options) = (rig.bench.vfs.throttle(), VolumeOptions::default());
    options.set("maxBytesPerSecond", "1Mi").expect("a limit");
    throttle.follow(&options);
    // With this share, an extent takes more than a week.
    throttle.set_shares([1; 3].into());
    for offset in [500_000, 100_000] {
        let read = Op::Read { ino, handle, offset, len: 10, flags: ReadFlags::default() };
        assert_eq!(rig.bench.run(read).await, Ok(Outcome::Bytes(vec![1; 10])));
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(rig.read.load(Ordering::Relaxed) < MIB / 4);

    throttle.follow(&VolumeOptions::default());
    let filled = async {
        while rig.cache.stats().totals.miss_bytes < MIB {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), filled).await.expect("the fill follows, and is counted");
}
