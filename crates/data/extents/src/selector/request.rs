//! The size of a read call to a disk, and the latency up to which it never counts as slow.

use std::ops::Range;
use std::time::Duration;

/// Each additional range in a read call costs a disk about as much as reading this many bytes.
const RANGE_COST: u64 = 16 << 10;

/// The upper bounds of the size classes of read calls, in weighted bytes. The last class is unbounded.
const CLASS_LIMITS: [u64; Request::CLASSES - 1] = [32 << 10, 256 << 10, 2 << 20];

/// A read call never counts as slow before this much time, plus [`PATIENCE_PER_MIB`] for each MiB.
const PATIENCE: Duration = Duration::from_millis(2);

/// The base latency allowance for read-ahead. It is higher because no application is waiting yet, and
/// switching to a remote disk at every pause of a busy agent would cause much network traffic.
const STREAM_PATIENCE: Duration = Duration::from_millis(100);

const PATIENCE_PER_MIB: Duration = Duration::from_millis(40);

/// The access pattern of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// An application is waiting for the data.
    Random,
    /// The data is read ahead for a sequential reader.
    Stream,
}

/// The size and the urgency of one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Request {
    pub(crate) bytes: u64,
    pub(crate) ranges: u64,
    pub(crate) access: Access,
}

impl Request {
    /// The number of size classes. Latencies are compared only within a class.
    pub(super) const CLASSES: usize = 4;

    pub(crate) fn of<'a>(ranges: impl IntoIterator<Item = &'a Range<u32>>, access: Access) -> Request {
        ranges.into_iter().fold(Request { bytes: 0, ranges: 0, access }, Request::with)
    }

    /// This request with one more range.
    pub(crate) fn with(self, range: &Range<u32>) -> Request {
        Request { bytes: self.bytes + range.len() as u64, ranges: self.ranges + 1, ..self }
    }

    /// Estimates the call's cost for a disk, in bytes. The result is never 0.
    pub(crate) fn weight(self) -> u64 {
        self.bytes.max(types::BLOCK) + self.ranges.saturating_sub(1) * RANGE_COST
    }

    pub(super) fn class(self) -> usize {
        CLASS_LIMITS.partition_point(|limit| *limit < self.weight())
    }

    /// Returns the latency up to which this call never counts as slow, however fast other disks are.
    pub(super) fn patience(self) -> Duration {
        let base = match self.access {
            Access::Random => PATIENCE,
            Access::Stream => STREAM_PATIENCE,
        };
        base + PATIENCE_PER_MIB.mul_f64(self.weight() as f64 / f64::from(1 << 20))
    }
}
