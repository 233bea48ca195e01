//! The counters of this process's reads, for its metrics.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Locality, Purpose, Request};

/// The index of the bucket, after those of [`Locality`].
const BUCKET: usize = 3;

static RANGES: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];
static BYTES: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];
static HEDGES: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];
static PROBES: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy)]
pub(crate) enum HedgeResult {
    Won,
    Lost,
    Limited,
}

/// The reads sent to one locality, including hedges and probes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadCount {
    /// `node`, `zone`, `remote` or `bucket`.
    pub locality: &'static str,
    /// The number of extent ranges requested.
    pub ranges: u64,
    /// The stored bytes requested.
    pub bytes: u64,
}

/// The reads of extents by this process since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadStats {
    /// The reads by locality.
    pub reads: [ReadCount; 4],
    /// The hedges that `won`, that `lost` to the first call, and that were not sent because they were `limited`.
    pub hedges: [(&'static str, u64); 3],
    /// The duplicate reads that measured a disk which was not in use.
    pub probes: u64,
}

/// The current counters.
pub fn read_stats() -> ReadStats {
    ReadStats {
        reads: std::array::from_fn(|at| ReadCount {
            locality: ["node", "zone", "remote", "bucket"][at],
            ranges: RANGES[at].load(Relaxed),
            bytes: BYTES[at].load(Relaxed),
        }),
        hedges: std::array::from_fn(|at| (["won", "lost", "limited"][at], HEDGES[at].load(Relaxed))),
        probes: PROBES.load(Relaxed),
    }
}

pub(super) fn count_read(locality: Locality, request: Request, purpose: Purpose) {
    RANGES[locality as usize].fetch_add(request.ranges, Relaxed);
    BYTES[locality as usize].fetch_add(request.bytes, Relaxed);
    if purpose == Purpose::Probe {
        PROBES.fetch_add(1, Relaxed);
    }
}

pub(crate) fn count_bucket_read(bytes: usize) {
    RANGES[BUCKET].fetch_add(1, Relaxed);
    BYTES[BUCKET].fetch_add(bytes as u64, Relaxed);
}

pub(crate) fn count_hedge(result: HedgeResult) {
    HEDGES[result as usize].fetch_add(1, Relaxed);
}
