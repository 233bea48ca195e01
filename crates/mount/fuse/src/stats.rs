//! Metrics for each kind of operation: counts, errors and latencies.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use types::Errno;
use vfs::Op;

use crate::shards::Shards;

/// The upper bounds of the latency buckets in microseconds; one more bucket holds what took longer.
pub const LATENCY_BOUNDS_US: [u64; 16] = [
    10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000, 1_000_000,
    10_000_000,
];

/// Number of latency buckets.
pub const BUCKETS: usize = LATENCY_BOUNDS_US.len() + 1;

/// The number of errno counters. Linux's errno values end at 133, and higher values are counted as `EIO`.
const ERRNOS: usize = 134;

macro_rules! kinds {
    ($($kind:ident = $name:literal),* $(,)?) => {
        /// The kind of an operation, as the metrics label it.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[allow(missing_docs)] // named as the variants of `vfs::Op`
        pub enum OpKind { $($kind),* }

        impl OpKind {
            /// All kinds.
            pub const ALL: &'static [OpKind] = &[$(OpKind::$kind),*];

            /// The label of this kind in the metrics.
            pub fn name(self) -> &'static str {
                match self { $(OpKind::$kind => $name),* }
            }
        }

        impl From<&Op> for OpKind {
            fn from(op: &Op) -> OpKind {
                match op {
                    $(Op::$kind { .. } => OpKind::$kind,)*
                    // This internal operation has no FUSE request, and counts as a forget.
                    Op::UndoLookup { .. } => OpKind::Forget,
                    Op::SyncAccepted => OpKind::SyncFs,
                    Op::Persist { .. } => OpKind::Fsync,
                }
            }
        }
    };
}

kinds! {
    Lookup = "lookup", Forget = "forget", GetAttr = "getattr", SetAttr = "setattr", ReadLink = "readlink",
    Create = "create", CreateNameless = "tmpfile", Unlink = "unlink", Rmdir = "rmdir", Rename = "rename", Link = "link", Open = "open",
    Read = "read", Write = "write", Flush = "flush", Release = "release", Fsync = "fsync", OpenDir = "opendir",
    ReadDir = "readdir", ReleaseDir = "releasedir", FsyncDir = "fsyncdir", SyncFs = "syncfs", StatFs = "statfs", SetXattr = "setxattr",
    GetXattr = "getxattr", ListXattr = "listxattr", RemoveXattr = "removexattr", Fallocate = "fallocate",
    Seek = "seek", CopyRange = "copyrange", GetLock = "getlk", SetLock = "setlk", Unlock = "unlock", Warm = "warm",
}

impl OpKind {
    /// Whether a long duration is no sign of trouble: a lock may be held for hours, and warm-up requests queue for their data.
    pub(crate) fn may_take_long(self) -> bool {
        matches!(self, OpKind::SetLock | OpKind::Warm)
    }
}

/// The number of failures for each errno.
pub type Failures = BTreeMap<i32, u64>;

/// The statistics of one kind of operation since this engine started serving the mount.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpStats {
    /// The kind of operation.
    pub kind: OpKind,
    /// The number of successful operations.
    pub succeeded: u64,
    /// The number of failures for each errno. `ENOENT` from a lookup and `ENODATA` from getxattr are normal.
    pub failed: Failures,
    /// A histogram of the time from a request's arrival to its reply. Bucket `i` has the upper bound
    /// [`LATENCY_BOUNDS_US`]`[i]`, and the last bucket is unbounded.
    pub latency: [u64; BUCKETS],
    /// The sum of all latencies in microseconds.
    pub total_us: u64,
    /// The number of bytes transferred by reads and writes.
    pub bytes: u64,
}

impl OpStats {
    /// Adds another mount's statistics for the same kind of operation.
    pub fn add(&mut self, other: &OpStats) {
        self.succeeded += other.succeeded;
        self.total_us += other.total_us;
        self.bytes += other.bytes;
        other.failed.iter().for_each(|(errno, count)| *self.failed.entry(*errno).or_default() += count);
        self.latency.iter_mut().zip(other.latency).for_each(|(sum, count)| *sum += count);
    }
}

struct Counters {
    succeeded: AtomicU64,
    failed: [AtomicU64; ERRNOS],
    latency: [AtomicU64; BUCKETS],
    total_us: AtomicU64,
    bytes: AtomicU64,
}

impl Counters {
    fn new() -> Counters {
        Counters {
            succeeded: AtomicU64::new(0),
            failed: [const { AtomicU64::new(0) }; ERRNOS],
            latency: [const { AtomicU64::new(0) }; BUCKETS],
            total_us: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }
}

/// The live operation counters of one mount. Only operations that have to wait take a lock.
pub struct FuseStats {
    by_kind: Vec<Counters>,
    running: AtomicU64,
    /// The number of waiting operations, by their time of arrival.
    waiting: Shards<BTreeMap<Instant, u32>>,
}

impl FuseStats {
    pub(crate) fn new() -> FuseStats {
        FuseStats {
            by_kind: OpKind::ALL.iter().map(|_| Counters::new()).collect(),
            running: AtomicU64::new(0),
            waiting: Shards::default(),
        }
    }

    pub(crate) fn begin(&self) {
        self.running.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self, kind: OpKind, result: Result<u64, Errno>, took: Duration) {
        let counters = &self.by_kind[kind as usize];
        match result {
            Ok(bytes) => {
                counters.succeeded.fetch_add(1, Ordering::Relaxed);
                counters.bytes.fetch_add(bytes, Ordering::Relaxed);
            }
            Err(error) => {
                let at =
                    usize::try_from(error.0).ok().filter(|at| *at < ERRNOS).unwrap_or(Errno::EIO.0 as usize);
                counters.failed[at].fetch_add(1, Ordering::Relaxed);
            }
        }
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < us);
        counters.latency[bucket].fetch_add(1, Ordering::Relaxed);
        counters.total_us.fetch_add(us, Ordering::Relaxed);
        self.running.fetch_sub(1, Ordering::Relaxed);
    }

    /// Notes that request `unique`, which arrived at `start`, has to wait.
    pub(crate) fn begin_wait(&self, unique: u64, start: Instant) {
        *self.waiting.of(unique).entry(start).or_default() += 1;
    }

    /// Undoes [`FuseStats::begin_wait`].
    pub(crate) fn end_wait(&self, unique: u64, start: Instant) {
        let mut waiting = self.waiting.of(unique);
        if let Some(count @ 2..) = waiting.remove(&start) {
            waiting.insert(start, count - 1);
        }
    }

    /// When the oldest waiting operation arrived. Waits for file locks are not counted.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.waiting.each().filter_map(|shard| shard.keys().next().copied()).min()
    }

    /// The number of operations in progress.
    pub fn running(&self) -> u64 {
        self.running.load(Ordering::Relaxed)
    }

    /// Returns the statistics of each kind of operation. An operation that finishes during the call may be partly
    /// counted.
    pub fn snapshot(&self) -> Vec<OpStats> {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        OpKind::ALL
            .iter()
            .zip(&self.by_kind)
            .map(|(kind, counters)| OpStats {
                kind: *kind,
                succeeded: load(&counters.succeeded),
                failed: (0..)
                    .zip(&counters.failed)
                    .map(|(e, n)| (e, load(n)))
                    .filter(|(_, n)| *n > 0)
                    .collect(),
                latency: std::array::from_fn(|bucket| load(&counters.latency[bucket])),
                total_us: load(&counters.total_us),
                bytes: load(&counters.bytes),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{BUCKETS, FuseStats, OpKind};
    use std::time::{Duration, Instant};
    use types::Errno;

    #[test]
    fn the_oldest_wait_lasts_until_all_operations_of_that_instant_have_ended() {
        let (stats, first) = (FuseStats::new(), Instant::now());
        let second = first + Duration::from_secs(1);
        stats.begin_wait(0, second);
        (0..2).for_each(|_| stats.begin_wait(2, first));
        for (unique, ended, oldest) in [(2, first, Some(first)), (2, first, Some(second)), (0, second, None)]
        {
            stats.end_wait(unique, ended);
            assert_eq!(stats.waiting_since(), oldest);
        }
    }

    #[test]
    fn an_operation_counts_in_its_kind_its_result_and_its_bucket() {
        let stats = FuseStats::new();
        stats.begin();
        stats.begin();
        stats.begin();
        stats.end(OpKind::Read, Ok(4096), Duration::from_micros(10));
        stats.end(OpKind::Read, Ok(1), Duration::from_secs(60));
        assert_eq!(stats.running(), 1);
        stats.end(OpKind::Lookup, Err(Errno::ENOENT), Duration::from_micros(11));
        let all = stats.snapshot();
        let read = &all[OpKind::Read as usize];
        assert_eq!(
            (read.kind, read.succeeded, read.bytes, read.total_us),
            (OpKind::Read, 2, 4097, 60_000_010)
        );
        assert_eq!((read.latency[0], read.latency[BUCKETS - 1]), (1, 1));
        let lookup = &all[OpKind::Lookup as usize];
        assert_eq!((lookup.succeeded, lookup.latency[1]), (0, 1));
        assert_eq!(lookup.failed.get(&Errno::ENOENT.0), Some(&1));
        let mut both = lookup.clone();
        both.add(lookup);
        assert_eq!((both.latency[1], both.failed.get(&Errno::ENOENT.0), both.total_us), (2, Some(&2), 22));
    }

    #[test]
    fn an_errno_out_of_range_counts_as_eio() {
        let stats = FuseStats::new();
        stats.begin();
        stats.end(OpKind::Write, Err(Errno(100_000)), Duration::ZERO);
        assert_eq!(stats.snapshot()[OpKind::Write as usize].failed.get(&Errno::EIO.0), Some(&1));
    }
}
