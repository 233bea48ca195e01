//! Keeps an unavailable bucket from starving the jobs.
//!
//! Tiering shares its task with all jobs. In a task of its own, it could write an extent with a redundancy that a conversion has
//! just replaced, after the conversion has passed that extent.
//!
//! But a read from an unavailable bucket takes seconds to fail. After such a failure, tiering therefore leaves the bucket alone for
//! a multiple of the time that it lost. That time was no load on the disks, so the task does not yield to applications for it either.

use std::time::Duration;

/// A pause lasts this many times as long as the failed reads before it.
const PAUSE_FACTOR: u32 = 9;

/// The longest pause, which bounds how late tiering notices that the bucket is back.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// The time that tiering has lost to failed reads from the bucket. Times are those of the driver's clock.
#[derive(Default)]
pub(super) struct BucketWaits {
    paused_until: Duration,
    lost: Duration,
}

impl BucketWaits {
    /// Whether tiering must not read from the bucket now.
    pub(super) fn is_paused(&self, now: Duration) -> bool {
        now < self.paused_until
    }

    /// Records reads that began at `began` and have failed.
    pub(super) fn note_failure(&mut self, began: Duration, now: Duration) {
        let took = now.saturating_sub(began);
        self.lost += took;
        self.paused_until = now + (took * PAUSE_FACTOR).min(PAUSE_MAX);
    }

    /// The time lost since the last call.
    pub(super) fn take_lost(&mut self) -> Duration {
        std::mem::take(&mut self.lost)
    }
}

#[cfg(test)]
mod tests {
    use super::{BucketWaits, Duration};

    #[test]
    fn the_pause_follows_the_lost_time_up_to_a_limit() {
        let (mut waits, at) = (BucketWaits::default(), Duration::from_secs);
        assert!(!waits.is_paused(at(0)));
        waits.note_failure(at(10), at(13));
        assert!(waits.is_paused(at(39)) && !waits.is_paused(at(40)));
        waits.note_failure(at(40), at(100));
        assert!(waits.is_paused(at(219)) && !waits.is_paused(at(220)));
        assert_eq!([waits.take_lost(), waits.take_lost()], [at(63), at(0)]);
    }
}
