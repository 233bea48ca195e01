//! Retries with exponential backoff, so that a lost reply or a restarting service only delays a call.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use clock::Clock;
use types::Backoff;

use crate::{CallError, MetaFuture};

/// The pause before the first retry. It doubles with each retry.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The longest pause. It is short, so that callers continue soon after the service is back.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// While many requests are being retried, the longest pause grows by this much for each, up to [`CROWDED_PAUSE_MAX`]. Their retries
/// then cost the service 2,000 calls a second, whether 200 or 2,000 requests wait for an unresponsive lease holder.
const PAUSE_PER_REQUEST: Duration = Duration::from_micros(500);
const CROWDED_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The backoff for one request. Take its pauses with [`next_pause`].
pub(crate) fn new_backoff() -> Backoff {
    Backoff::new(PAUSE_MIN, CROWDED_PAUSE_MAX)
}

/// The next pause for one of `requests` that are being retried over the same connection.
pub(crate) fn next_pause(backoff: &mut Backoff, requests: usize) -> Duration {
    let longest = PAUSE_PER_REQUEST.saturating_mul(requests.try_into().unwrap_or(u32::MAX));
    backoff.next_pause_within(longest.clamp(PAUSE_MAX, CROWDED_PAUSE_MAX))
}

/// Repeats `send` until the outcome is known, or until `is_over` reports that it no longer matters. The
/// request may be run more than once, so it must be idempotent.
pub(crate) async fn until_answered<T>(
    clock: &dyn Clock,
    is_over: impl Fn() -> bool + Send,
    mut send: impl FnMut() -> MetaFuture<T> + Send,
) -> Result<T, CallError> {
    let (mut backoff, mut was_lost) = (new_backoff(), false);
    loop {
        let error = match send().await {
            Err(error @ CallError::Lost(_)) => error,
            // This attempt was refused, but an earlier one may have been applied. Only a real reply can
            // settle that.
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
        clock.sleep(next_pause(&mut backoff, 1)).await;
    }
}

/// A random number, different in each process.
pub(crate) fn draw() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

#[cfg(test)]
mod tests {
    use super::{new_backoff, next_pause};

    #[test]
    fn the_longest_pause_grows_with_the_requests_that_are_retried() {
        let mut backoff = new_backoff();
        assert_eq!([(); 3].map(|()| next_pause(&mut backoff, 1_000).as_millis()), [1, 2, 4]);
        for (requests, longest) in [(1, 100), (1_000, 500), (100_000, 1_000), (200, 100)] {
            let pauses = (0..12).map(|_| next_pause(&mut backoff, requests).as_millis());
            assert_eq!(pauses.max(), Some(longest), "{requests} requests");
        }
    }
}
