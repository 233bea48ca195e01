//! The size of a call to a disk, and how long it may take before anyone calls it slow.

use std::ops::Range;
use std::time::Duration;

/// Each further range of a call costs a disk about as much as this many bytes.
const RANGE_COST: u64 = 16 << 10;

/// The largest weight of each size class but the last.
const CLASS_LIMITS: [u64; Request::CLASSES - 1] = [32 << 10, 256 << 10, 2 << 20];

/// No call counts as slow before this much time, plus [`PATIENCE_PER_MIB`].
const PATIENCE: Duration = Duration::from_millis(2);

/// The same for read-ahead. Nobody waits for it yet, and leaving the node at each pause of a busy agent would move many bytes.
const STREAM_PATIENCE: Duration = Duration::from_millis(100);

const PATIENCE_PER_MIB: Duration = Duration::from_millis(40);

/// Why ranges are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// A reader waits for them.
    Random,
    /// They are read ahead of a stream.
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

    /// The work for a disk, in bytes; never 0.
    pub(crate) fn weight(self) -> u64 {
        self.bytes.max(types::BLOCK) + self.ranges.saturating_sub(1) * RANGE_COST
    }

    pub(super) fn class(self) -> usize {
        CLASS_LIMITS.partition_point(|limit| *limit < self.weight())
    }

    /// The time within which the call is fast enough, however fast other disks are.
    pub(super) fn patience(self) -> Duration {
        let base = match self.access {
            Access::Random => PATIENCE,
            Access::Stream => STREAM_PATIENCE,
        };
        base + PATIENCE_PER_MIB.mul_f64(self.weight() as f64 / f64::from(1 << 20))
    }
}
