//! The number of threads that read a mount's requests.
//!
//! A reader also runs each request until it has to wait, so the readers bound the rate of cached reads and of writes.
//! When the last idle reader takes a request, another one is added. A thread in read(2) on the device cannot time out,
//! so a reader that finds enough others idle parks instead of reading. If it is not needed again soon, it exits and
//! frees its buffer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The maximum number of idle readers that wait on the device, unless the mount's minimum is higher.
const IDLE_MAX: usize = 4;

/// How long a reader stays parked before it exits.
const PARKED_FOR: Duration = Duration::from_secs(5);

/// The number of reader threads of all mounts in this process.
static OF_PROCESS: AtomicUsize = AtomicUsize::new(0);

/// How many threads read the requests of a mount. Each has a buffer for the largest request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReaderLimits {
    /// The number of readers that the mount always has; 0 counts as 1.
    pub min: usize,
    /// The maximum number of readers under load.
    pub max: usize,
    /// No reader is added while all mounts of the process together have this many.
    pub of_process: usize,
}

impl From<usize> for ReaderLimits {
    /// A fixed number of readers.
    fn from(readers: usize) -> ReaderLimits {
        ReaderLimits { min: readers, max: readers, of_process: 0 }
    }
}

/// The readers of one mount.
pub(super) struct Readers {
    limits: ReaderLimits,
    parked_for: Duration,
    /// Readers that wait on the device, or are about to.
    idle: AtomicUsize,
    /// The number of readers that are not parked. It changes only under the `state` lock.
    active: AtomicUsize,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// All readers, including the parked ones.
    count: usize,
    /// Parked readers that were told to read again, and have not noticed yet. They count as idle and active.
    wakeups: usize,
    is_stopped: bool,
}

impl Readers {
    /// Counts the first `limits.min` readers, which the caller starts.
    pub(super) fn new(limits: ReaderLimits) -> Readers {
        let min = limits.min.max(1);
        OF_PROCESS.fetch_add(min, Ordering::Relaxed);
        Readers {
            limits: ReaderLimits { min, ..limits },
            parked_for: PARKED_FOR,
            idle: AtomicUsize::new(min),
            active: AtomicUsize::new(min),
            state: Mutex::new(State { count: min, wakeups: 0, is_stopped: false }),
            changed: Condvar::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Notes that a reader has taken a request, and unparks another one if it was the last idle one. If none is parked,
    /// it calls `start`, which returns whether it has started a new reader.
    pub(super) fn begin_request(&self, start: impl FnOnce() -> bool) {
        let is_saturated = || self.active.load(Ordering::Relaxed) >= self.limits.max;
        if self.idle.fetch_sub(1, Ordering::AcqRel) > 1 || is_saturated() {
            return;
        }
        let mut state = self.state();
        if state.is_stopped || is_saturated() {
            return;
        }
        // Count the new reader as idle before starting it, because it may take a request at once.
        self.idle.fetch_add(1, Ordering::AcqRel);
        if state.count > self.active.load(Ordering::Relaxed) {
            state.wakeups += 1;
            self.changed.notify_one();
        } else if OF_PROCESS.load(Ordering::Relaxed) < self.limits.of_process && start() {
            state.count += 1;
            OF_PROCESS.fetch_add(1, Ordering::Relaxed);
        } else {
            self.idle.fetch_sub(1, Ordering::AcqRel);
            return;
        }
        self.active.fetch_add(1, Ordering::Relaxed);
        debug_assert!(self.active.load(Ordering::Relaxed) <= state.count, "every active reader has a thread");
    }

    /// Notes that a reader is done with its request, and parks it if enough others are idle. Returns `false` if the
    /// reader has to exit.
    pub(super) fn end_request(&self) -> bool {
        let idle_max = IDLE_MAX.max(self.limits.min);
        let one_more = |idle| (idle < idle_max).then_some(idle + 1);
        if self.idle.fetch_update(Ordering::AcqRel, Ordering::Acquire, one_more).is_ok() {
            return true;
        }
        let mut state = self.state();
        self.active.fetch_sub(1, Ordering::Relaxed);
        let is_unneeded = |state: &mut State| state.wakeups == 0 && !state.is_stopped;
        self.changed.wait_while_for(&mut state, is_unneeded, self.parked_for);
        if state.wakeups > 0 {
            state.wakeups -= 1;
            return true;
        }
        state.count -= 1;
        OF_PROCESS.fetch_sub(1, Ordering::Relaxed);
        false
    }

    /// Makes the parked readers exit, and adds no more.
    pub(super) fn stop(&self) {
        self.state().is_stopped = true;
        self.changed.notify_all();
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        OF_PROCESS.fetch_sub(self.state().count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use super::{IDLE_MAX, ReaderLimits, Readers};

    const LIMITS: ReaderLimits = ReaderLimits { min: 2, max: 8, of_process: usize::MAX };

    /// Gives every idle reader a request until none is left, and returns how many readers were started.
    fn saturate(readers: &Readers, can_start: bool) -> usize {
        let mut started = 0;
        while readers.idle.load(Ordering::Acquire) > 0 {
            readers.begin_request(|| {
                started += usize::from(can_start);
                can_start
            });
        }
        started
    }

    #[test]
    fn readers_are_added_only_while_all_are_busy_and_within_the_limits() {
        let readers = Readers::new(LIMITS);
        readers.begin_request(|| panic!("another reader is idle"));
        assert!(readers.end_request());
        assert_eq!(saturate(&readers, true), 6);
        assert_eq!(saturate(&Readers::new(2.into()), true), 0);
        assert_eq!(saturate(&Readers::new(ReaderLimits { of_process: 2, ..LIMITS }), true), 0);
        let readers = Readers::new(LIMITS);
        saturate(&readers, false);
        assert_eq!(readers.state().count, 2, "a failed start is not counted");
    }

    #[test]
    fn surplus_readers_exit_and_are_started_again() {
        let mut readers = Readers::new(LIMITS);
        readers.parked_for = Duration::ZERO;
        saturate(&readers, true);
        assert_eq!((0..8).filter(|_| readers.end_request()).count(), IDLE_MAX);
        assert_eq!(saturate(&readers, true), 8 - IDLE_MAX);
    }

    #[test]
    fn a_parked_reader_is_reused_and_exits_when_the_mount_ends() {
        let mut readers = Readers::new(LIMITS);
        readers.parked_for = Duration::from_secs(3_600);
        saturate(&readers, true);
        for is_stopped in [false, true] {
            (0..IDLE_MAX).for_each(|_| assert!(readers.end_request()));
            std::thread::scope(|scope| {
                let parked = scope.spawn(|| readers.end_request());
                while readers.active.load(Ordering::Relaxed) == 8 {
                    std::thread::yield_now();
                }
                if is_stopped {
                    readers.stop();
                }
                assert_eq!(saturate(&readers, true), 0);
                assert_eq!(parked.join().expect("no panic"), !is_stopped);
            });
        }
    }
}
