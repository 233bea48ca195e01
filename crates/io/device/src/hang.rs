//! Detects hung I/O. A dying disk, or a broken path to one, may never complete an operation.
//!
//! Time is measured in watchdog ticks instead of by a clock. A process that was suspended gets no ticks
//! meanwhile, so it does not mistake the pause for a hang.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// An operation counts as hung once it has been in the kernel for more than this many ticks.
const TICKS: usize = 30;

/// A longer transfer counts as several operations, as it does on cloud disks.
const OPERATION_BYTES: u64 = 256 << 10;

/// Counts a disk's operations in the kernel, grouped by the watchdog tick at which they started.
#[derive(Default)]
pub(crate) struct Hangs {
    /// A ring buffer with one slot for each recent tick, which counts the unfinished operations of that tick.
    begun: [AtomicUsize; TICKS + 1],
    now: AtomicUsize,
    is_hung: AtomicBool,
    operations: AtomicU64,
}

/// A guard that counts one operation as being in the kernel until it is dropped.
pub(crate) struct InKernel {
    hangs: Arc<Hangs>,
    tick: usize,
}

impl Hangs {
    /// Records that an operation on `bytes` is being submitted to the kernel.
    pub(crate) fn begin(self: &Arc<Self>, bytes: u64) -> InKernel {
        self.operations.fetch_add(bytes.div_ceil(OPERATION_BYTES).max(1), Ordering::Relaxed);
        let tick = self.now.load(Ordering::Relaxed);
        self.begun[tick].fetch_add(1, Ordering::Relaxed);
        InKernel { hangs: Arc::clone(self), tick }
    }

    /// Advances the watchdog by one tick, and returns whether the disk is hung. It is hung if the oldest slot
    /// still has an unfinished operation. The ring buffer then stays in place, and later ticks check that
    /// slot again.
    pub(crate) fn tick(&self) -> bool {
        let next = (self.now.load(Ordering::Relaxed) + 1) % self.begun.len();
        let is_hung = self.begun[next].load(Ordering::Relaxed) > 0;
        if !is_hung {
            self.now.store(next, Ordering::Relaxed);
        }
        self.is_hung.store(is_hung, Ordering::Relaxed);
        is_hung
    }

    /// Returns the number of ticks since the oldest unfinished operation began, up to `TICKS`.
    pub(crate) fn oldest(&self) -> usize {
        let (now, len) = (self.now.load(Ordering::Relaxed), self.begun.len());
        (0..len).rfind(|age| self.begun[(now + len - age) % len].load(Ordering::Relaxed) > 0).unwrap_or(0)
    }

    /// Returns the number of operations that have begun since the last call.
    pub(crate) fn take_operations(&self) -> u64 {
        self.operations.swap(0, Ordering::Relaxed)
    }

    /// Returns whether the last tick found a hung operation.
    pub(crate) fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }
}

impl Drop for InKernel {
    fn drop(&mut self) {
        self.hangs.begun[self.tick].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Hangs, TICKS};

    #[test]
    fn an_operation_that_does_not_end_is_a_hang_until_it_does() {
        let hangs = Arc::new(Hangs::default());
        for _ in 0..3 * TICKS {
            let _quick = hangs.begin(0);
            assert!(!hangs.tick());
        }
        let lost = hangs.begin(0);
        for age in 0..TICKS {
            let _others_go_on = hangs.begin(0);
            assert_eq!(hangs.oldest(), age);
            assert!(!hangs.tick());
        }
        let behind_it = hangs.begin(0);
        for _ in 0..3 * TICKS {
            assert!(hangs.tick() && hangs.is_hung());
        }
        drop(lost);
        assert!(!hangs.tick() && !hangs.is_hung());
        drop(behind_it);
        assert!((0..3 * TICKS).all(|_| !hangs.tick()));
    }
}
