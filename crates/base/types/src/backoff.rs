//! Exponential backoff. It reads no clock and adds no jitter, so simulations stay deterministic.

use core::time::Duration;

/// The pauses between retries. Each is twice as long as the one before, up to a maximum.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Starts with a pause of `first`. No later pause is longer than `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, next: first }
    }

    /// Returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        self.next_pause_within(Duration::MAX)
    }

    /// As [`Backoff::next_pause`], but returns at most `limit`. Doubling continues from the returned pause.
    pub fn next_pause_within(&mut self, limit: Duration) -> Duration {
        let pause = self.next.min(limit);
        self.next = pause.saturating_mul(2).min(self.max);
        pause
    }

    /// Starts again with the first pause.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::Backoff;

    #[test]
    fn pauses_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_pause().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.next_pause_within(Duration::from_secs(2)).as_secs(), 2);
        assert_eq!(backoff.next_pause().as_secs(), 4);
        backoff.reset();
        assert_eq!(backoff.next_pause().as_secs(), 1);
    }

    #[test]
    fn doubling_does_not_overflow() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::MAX);
        assert_eq!([(); 100].map(|()| backoff.next_pause())[99], Duration::MAX);
    }
}
