//! Allocates a session's extent counters, and tracks which are *settled*: committed or abandoned.

use std::collections::BTreeSet;

/// The largest counter that an extent id can carry.
const COUNTER_MAX: u64 = (1 << 48) - 1;

/// The next extent counter, and the counters that are in flight and may still be committed.
#[derive(Debug)]
pub(crate) struct Counters {
    next: u64,
    in_flight: BTreeSet<u64>,
}

impl Counters {
    /// Creates an allocator whose first counter is `first`.
    pub(crate) fn from(first: u64) -> Counters {
        assert!(first >= 1, "counters start at 1");
        Counters { next: first, in_flight: BTreeSet::new() }
    }

    /// Allocates the next counter and marks it as in flight. Returns `None` once all 2^48 have been
    /// used.
    pub(crate) fn take(&mut self) -> Option<u64> {
        if self.next > COUNTER_MAX {
            return None;
        }
        let counter = self.next;
        self.next += 1;
        self.in_flight.insert(counter);
        Some(counter)
    }

    /// Marks a counter as committed or permanently abandoned. Idempotent.
    pub(crate) fn settle(&mut self, counter: u64) {
        assert!(counter < self.next, "an extent counter was settled before it was handed out");
        self.in_flight.remove(&counter);
    }

    /// Returns the mark below which every counter is committed or abandoned.
    pub(crate) fn settled(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }

    /// Returns the number of counters in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}

#[cfg(test)]
mod tests {
    use super::{COUNTER_MAX, Counters};

    #[test]
    fn the_mark_is_the_smallest_in_flight() {
        let mut counters = Counters::from(1);
        assert_eq!(counters.settled(), 1);
        let taken: Vec<u64> = std::iter::from_fn(|| counters.take()).take(3).collect();
        assert_eq!(taken, [1, 2, 3]);
        counters.settle(2);
        assert_eq!((counters.settled(), counters.in_flight()), (1, 2));
        counters.settle(1);
        assert_eq!(counters.settled(), 3);
        counters.settle(3);
        counters.settle(3);
        assert_eq!((counters.settled(), counters.in_flight()), (4, 0));
    }

    #[test]
    fn counters_end_at_48_bits() {
        let mut counters = Counters::from(COUNTER_MAX);
        assert_eq!(counters.take(), Some(COUNTER_MAX));
        assert_eq!(counters.take(), None);
    }
}
