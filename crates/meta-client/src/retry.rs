//! Retries with exponential backoff: a lost reply, or a service that restarts, is a pause.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use clock::Clock;

use crate::{CallError, MetaFuture};

/// Between the first two sendings; it doubles from one to the next.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The longest pause: a caller waits not much longer than the service is away.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The backoff between sendings of one thing.
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Backoff {
        Backoff(PAUSE_MIN)
    }

    pub(crate) async fn next(&mut self, clock: &dyn Clock) {
        clock.sleep(self.0).await;
        self.0 = PAUSE_MAX.min(self.0 * 2);
    }
}

/// Sends the same until there is an answer that says what became of it, or `is_over` says that it does not matter any
/// more. It may be run more than once: that must do no harm.
pub(crate) async fn until_answered<T>(
    clock: &dyn Clock,
    is_over: impl Fn() -> bool + Send,
    mut send: impl FnMut() -> MetaFuture<T> + Send,
) -> Result<T, CallError> {
    let (mut backoff, mut was_lost) = (Backoff::new(), false);
    loop {
        let error = match send().await {
            Err(error @ CallError::Lost(_)) => error,
            // Refused now, but an earlier sending may have been applied: only its reply tells.
            Err(error @ CallError::ReadOnly(_)) if was_lost => error,
            answer => return answer,
        };
        if is_over() {
            return Err(error);
        }
        if !was_lost {
            tracing::info!(%error, "no response from the metadata service; retrying");
        }
        was_lost = true;
        backoff.next(clock).await;
    }
}

/// A random number, different in each process.
pub(crate) fn draw() -> u64 {
    RandomState::new().hash_one(std::process::id())
}
