//! The duration of the longest call of a test.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::Args;
use crate::system::Run;

/// Without a fault, no call takes longer.
pub const CALL_MAX: Duration = Duration::from_secs(2);

/// The limit of a run. The gate's unoptimized binary shares two cores with other tests, so there it only has to catch a lease that
/// expires, which takes 10 s.
pub fn call_max(run: &Run) -> Duration {
    if run.full { CALL_MAX } else { Duration::from_secs(6) }
}

/// The longest of all timed calls, in milliseconds.
#[derive(Default, Debug)]
pub struct Longest(AtomicU64);

impl Longest {
    /// Times a call.
    pub fn time<T>(&self, call: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = call();
        self.note(began.elapsed());
        result
    }

    /// Records a call that was timed elsewhere.
    pub fn note(&self, took: Duration) {
        self.0.fetch_max(took.as_millis() as u64, Ordering::Relaxed);
    }

    /// The longest call so far, in milliseconds.
    pub fn millis(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Adds the longest call to the run's record and returns it. Fails if it took too long and no faults are expected.
    pub fn check(&self, args: &Args) -> anyhow::Result<u64> {
        let took = Duration::from_millis(self.millis());
        args.longest.note(took);
        ensure!(
            args.patient || took < args.call_max,
            "a call took {took:?}; the limit is {:?}",
            args.call_max
        );
        Ok(self.millis())
    }
}
