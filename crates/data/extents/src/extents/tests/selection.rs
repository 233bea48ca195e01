//! Reads with a selector, from disks whose latencies the tests set. Time is paused.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use namespace::ExtentRow;
use parking_lot::Mutex;
use store::{DiskId, StoreFuture};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use types::{GroupId, SessionId, VolumeId, VolumeOptions};

use super::MIB;
use crate::memory::MemoryStore;
use crate::selector::{CopySelector, Locality};
use crate::{Access, BadCopy, Extents, Group, Placement, ReadExtentError};

/// A disk that answers each read after a delay, and counts.
struct Disk {
    inner: Arc<MemoryStore>,
    millis: AtomicU64,
    calls: AtomicU64,
    bytes: AtomicU64,
}

impl Disk {
    fn new() -> Arc<Disk> {
        let inner = Arc::new(MemoryStore::new(64 << 20));
        let disk = Arc::new(Disk { inner, millis: 1.into(), calls: 0.into(), bytes: 0.into() });
        let counted = Arc::downgrade(&disk);
        disk.inner.before_reads(move |bytes| {
            let disk = counted.upgrade().expect("the cluster has it");
            disk.calls.fetch_add(1, Relaxed);
            disk.bytes.fetch_add(bytes, Relaxed);
            Box::pin(sleep(Duration::from_millis(disk.millis.load(Relaxed))))
        });
        disk
    }
}

struct Map {
    groups: Arc<Vec<Group>>,
    selector: CopySelector,
    bad_copies: Mutex<Vec<usize>>,
}

impl Placement for Map {
    fn groups(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.groups)
    }
    fn changed(&self, _: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        Box::pin(std::future::ready(false))
    }
    fn lost(&self, _: Vec<DiskId>) -> StoreFuture<()> {
        Box::pin(std::future::ready(()))
    }
    fn bad_copy(&self, copy: BadCopy) {
        self.bad_copies.lock().push(copy.index);
    }
    fn selector(&self) -> Option<&CopySelector> {
        Some(&self.selector)
    }
}

/// A test cluster: one placement group on disks with 1 ms latency, and a few 1 MiB extents.
struct Cluster {
    disks: Vec<Arc<Disk>>,
    map: Arc<Map>,
    extents: Extents,
    files: Vec<(ExtentRow, Vec<u8>)>,
}

impl Cluster {
    /// `near` is the disk on the reader's node, if there is one.
    async fn new(redundancy: &str, near: Option<usize>) -> Cluster {
        let redundancy: types::Redundancy = redundancy.parse().expect("a redundancy");
        let disks: Vec<Arc<Disk>> = (0..redundancy.width()).map(|_| Disk::new()).collect();
        let stores = disks.iter().map(|disk| Arc::clone(&disk.inner) as _).collect();
        let group = Group { needed: redundancy.needed() as u8, ..Group::numbered(GroupId(1), stores) };
        let selector = CopySelector::new(Handle::current());
        let locality = |at| if Some(at) == near { Locality::Node } else { Locality::Remote };
        selector.set_localities(&group.present().map(|(at, slot)| (slot.disk, locality(at))).collect());
        let map = Arc::new(Map { groups: Arc::new(vec![group]), selector, bad_copies: Mutex::default() });
        let extents = Extents::new(VolumeId(1), SessionId(1), 1, map.clone(), None);
        extents.follow(&VolumeOptions { redundancy: Some(redundancy), ..VolumeOptions::default() });
        let mut files = Vec::new();
        for seed in 0..3 {
            let plain = random::content(seed, MIB);
            files.push((extents.seal(&plain).await.expect("sealed"), plain));
        }
        Cluster { disks, map, extents, files }
    }

    /// Reads and compares a range of one of the extents.
    async fn read(&self, number: usize, range: Range<usize>, access: Access) {
        let (row, plain) = &self.files[number % self.files.len()];
        let read = self.extents.read_ranges(&[(*row, range.start as u32..range.end as u32)], access).await;
        assert!(read[0].as_deref() == Ok(&plain[range]), "read {number}");
    }

    /// The time of 1,000 scattered reads of 4 KiB, `depth` at a time.
    async fn random_reads(&self, depth: usize) -> Duration {
        let began = Instant::now();
        let reader = |first: usize| async move {
            for number in (first..1_000).step_by(depth) {
                let start = number * 101 % 256 * 4096;
                self.read(number, start..start + 4096, Access::Random).await;
            }
        };
        join_all((0..depth).map(reader)).await;
        began.elapsed()
    }

    fn take(&self, counter: fn(&Disk) -> &AtomicU64) -> Vec<u64> {
        self.disks.iter().map(|disk| counter(disk).swap(0, Relaxed)).collect()
    }

    fn bad_copies(&self) -> Vec<usize> {
        self.map.bad_copies.lock().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn one_slow_disk_costs_less_than_half_and_is_used_again_when_it_recovers() {
    for (redundancy, near, depth) in [
        ("replica:3", None, 1),
        ("replica:3", None, 8),
        ("replica:3", Some(1), 1),
        ("ec:2+1", None, 1),
        ("ec:4+2", None, 4),
    ] {
        let case = format!("{redundancy}, near {near:?}, depth {depth}");
        let cluster = Cluster::new(redundancy, near).await;
        let healthy = cluster.random_reads(depth).await;
        let calls = cluster.take(|disk| &disk.calls);
        assert_eq!(calls.iter().sum::<u64>(), 1_000, "{case}: no duplicates without a fault");
        assert!(calls[1] >= 200, "{case}: {calls:?}");

        cluster.disks[1].millis.store(200, Relaxed);
        let degraded = cluster.random_reads(depth).await;
        let calls = cluster.take(|disk| &disk.calls);
        assert!(
            degraded < healthy * 2 && (1..=20).contains(&calls[1]),
            "{case}: {degraded:?}, {healthy:?}, {calls:?}"
        );

        cluster.disks[1].millis.store(1, Relaxed);
        sleep(Duration::from_millis(1_500)).await;
        cluster.random_reads(depth).await;
        let calls = cluster.take(|disk| &disk.calls);
        assert!(calls[1] >= 200, "{case}: {calls:?}");
        assert!(cluster.bad_copies().is_empty(), "{case}: the loser of a hedge is no bad copy");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_stays_on_its_node_although_that_pauses() {
    let cluster = Cluster::new("replica:3", Some(2)).await;
    for window in 0..32 {
        cluster.disks[2].millis.store([5, 90, 1_000, 400][window % 4], Relaxed);
        join_all((0..8).map(|number| cluster.read(number, 0..MIB, Access::Stream))).await;
        sleep(Duration::from_secs(1)).await;
    }
    let bytes = cluster.take(|disk| &disk.bytes);
    let far = (bytes[0] + bytes[1]) / MIB as u64;
    assert!(bytes[2] == 256 * MIB as u64 && (1..=25).contains(&far), "{bytes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_late_shard_of_a_whole_extent_is_decoded_with_one_more_read() {
    let cluster = Cluster::new("ec:4+2", None).await;
    cluster.disks[0].millis.store(60_000, Relaxed);
    let began = Instant::now();
    cluster.read(0, 0..MIB, Access::Random).await;
    assert!(began.elapsed() < Duration::from_secs(1));
    assert_eq!(cluster.take(|disk| &disk.calls).iter().sum::<u64>(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_hedge_that_meets_a_bad_copy_waits_for_the_good_one() {
    let cluster = Cluster::new("replica:2", Some(0)).await;
    cluster.disks[0].millis.store(500, Relaxed);
    cluster.disks[1].inner.rot(super::fragment(&cluster.files[0].0, 1), 0);
    cluster.read(0, 0..4096, Access::Random).await;
    assert_eq!((cluster.take(|disk| &disk.calls), cluster.bad_copies()), (vec![1, 1], vec![1]));
}

#[tokio::test(start_paused = true)]
async fn ranges_of_one_disk_share_a_call_and_fail_alone() {
    let cluster = Cluster::new("replica:2", Some(0)).await;
    let file = |number: usize| &cluster.files[number % 3];
    let mut ranges: Vec<_> = (0..200).map(|at| (file(at as usize).0, at * 4096..at * 4096 + 100)).collect();
    ranges.push((file(0).0, 0..MIB as u32 + 1));
    // Corrupt the first range on one disk only, and the second range on both.
    for (disk, number) in [(0, 0), (0, 1), (1, 1)] {
        cluster.disks[disk].inner.rot(super::fragment(&file(number).0, disk), number * 4096);
    }
    for (at, read) in cluster.extents.read_ranges(&ranges, Access::Stream).await.into_iter().enumerate() {
        match at {
            1 => assert!(matches!(read, Err(ReadExtentError::Damaged { at: 4096, .. })), "{read:?}"),
            200 => assert!(matches!(read, Err(ReadExtentError::OutOfRange { .. })), "{read:?}"),
            _ => assert_eq!(read.as_deref(), Ok(&file(at).1[at * 4096..][..100])),
        }
    }
    assert_eq!((cluster.take(|disk| &disk.calls), cluster.bad_copies()), (vec![1, 1], vec![0, 0, 1]));
}
