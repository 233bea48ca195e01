//! The reads that have lately updated atimes. No lease is recalled for them, so mounts fetch them to update their caches.

use std::collections::VecDeque;
use std::time::Duration;

use namespace::{LEASES_PER_MESSAGE, LeaseResponse};
use types::{Ino, Nanos};

/// How long a read is kept. A mount that has not polled for this long has lost its leases, and with them its caches.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The most reads that are kept for a volume.
const KEPT_MAX: usize = 1 << 17;

/// The recent reads of one volume, numbered from 1.
#[derive(Default)]
pub(crate) struct Atimes {
    /// Each with the time at which it was recorded, oldest first.
    reads: VecDeque<(Duration, (Ino, Nanos))>,
    /// The number of the newest one.
    last: u64,
}

impl Atimes {
    pub(crate) fn add(&mut self, reads: impl Iterator<Item = (Ino, Nanos)>, now: Duration) {
        for read in reads {
            if self.reads.len() == KEPT_MAX {
                self.reads.pop_front();
            }
            self.reads.push_back((now, read));
            self.last += 1;
        }
    }

    /// Drops the old reads, and returns whether any are left.
    pub(crate) fn has_recent(&mut self, now: Duration) -> bool {
        self.reads.drain(..self.reads.partition_point(|(added, _)| *added + KEPT_FOR < now));
        if self.reads.is_empty() {
            self.reads.shrink_to_fit();
        }
        !self.reads.is_empty()
    }

    /// The reads that follow a position. One that lies ahead is from another leadership.
    pub(crate) fn after(&self, position: u64) -> LeaseResponse {
        let dropped = self.last - self.reads.len() as u64;
        let from = if position > self.last { dropped } else { position.max(dropped) };
        let next = self.reads.iter().skip((from - dropped) as usize).take(LEASES_PER_MESSAGE);
        let reads: Vec<_> = next.map(|(_, read)| *read).collect();
        LeaseResponse::Atimes { position: from + reads.len() as u64, reads }
    }
}
