//! Detection of operations that the kernel does not end: a dying disk, or a broken path to one, may answer with neither success
//! nor an error.
//!
//! Time is counted in ticks of the caller and not by a clock: a process that was stopped for a while had no ticks, and finds its
//! operations done.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// An operation that began so many ticks ago hangs.
const TICKS: usize = 6;

/// The operations of a disk that are with the kernel, by the tick at which each began.
#[derive(Default)]
pub(crate) struct Hangs {
    /// Operations in flight that began at a tick, in a ring.
    begun: [AtomicUsize; TICKS + 1],
    now: AtomicUsize,
    is_hung: AtomicBool,
}

/// An operation that is with the kernel until this is dropped.
pub(crate) struct InKernel {
    hangs: Arc<Hangs>,
    tick: usize,
}

impl Hangs {
    /// The kernel gets an operation.
    pub(crate) fn begin(self: &Arc<Self>) -> InKernel {
        let tick = self.now.load(Ordering::Relaxed);
        self.begun[tick].fetch_add(1, Ordering::Relaxed);
        InKernel { hangs: Arc::clone(self), tick }
    }

    /// Counts a tick, unless an operation is as old as the ring is long: then the disk hangs, and the next ticks look whether it
    /// goes on.
    pub(crate) fn tick(&self) -> bool {
        let next = (self.now.load(Ordering::Relaxed) + 1) % self.begun.len();
        let is_hung = self.begun[next].load(Ordering::Relaxed) > 0;
        if !is_hung {
            self.now.store(next, Ordering::Relaxed);
        }
        self.is_hung.store(is_hung, Ordering::Relaxed);
        is_hung
    }

    /// What the last tick found.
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
            let _quick = hangs.begin();
            assert!(!hangs.tick());
        }
        let lost = hangs.begin();
        for _ in 0..TICKS {
            let _others_go_on = hangs.begin();
            assert!(!hangs.tick());
        }
        let behind_it = hangs.begin();
        for _ in 0..3 * TICKS {
            assert!(hangs.tick() && hangs.is_hung());
        }
        drop(lost);
        assert!(!hangs.tick() && !hangs.is_hung());
        drop(behind_it);
        assert!((0..3 * TICKS).all(|_| !hangs.tick()));
    }
}
