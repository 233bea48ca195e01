//! Repeats a request after a transient failure, with exponential backoff and jitter.
//!
//! Retries absorb single failures and short throttling. They end after a few seconds, so that the caller notices an outage.

use std::time::Duration;

use tokio::time::Instant;
use types::Backoff;

use crate::Inner;
use crate::errors::{Cause, Failure};

/// If one request in twenty fails, all attempts fail for one in 25 billion.
pub(crate) const ATTEMPTS: u32 = 8;

/// The longest pause after the first failure. It doubles with each attempt, so all pauses add up to 1.6 to 3.2 s.
const FIRST_PAUSE: Duration = Duration::from_millis(25);

/// Which transient failures are repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Repeat {
    Always,
    /// Only those after which the attempt can no longer take effect.
    IfRefused,
}

impl Repeat {
    /// No attempt begins later than this after the trouble has begun.
    fn window(self) -> Duration {
        match self {
            Repeat::Always => Duration::from_secs(15),
            // The caller's check that the object may be replaced gets old. GCS and R2 allow one write to a name per second.
            Repeat::IfRefused => Duration::from_secs(3),
        }
    }
}

/// A random time in the upper half of `limit`, so that requests that failed together spread out.
fn jitter(limit: Duration) -> Duration {
    let random = f64::from(getrandom::u32().unwrap_or(u32::MAX)) / f64::from(u32::MAX);
    limit.mul_f64(0.5 + random / 2.0)
}

impl Inner {
    /// Makes attempts, each with valid credentials, until one succeeds or no other is allowed.
    pub(crate) async fn retrying<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        repeat: Repeat,
        attempt: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let (mut number, mut first_failure) = (0, None);
        let mut backoff = Backoff::new(FIRST_PAUSE, Duration::MAX);
        loop {
            number += 1;
            let (outcome, began) = (self.keys.prepare().await, Instant::now());
            let failure = match outcome {
                Ok(()) => match attempt().await {
                    Ok(done) => return Ok(done),
                    Err(failure) => failure,
                },
                Err(failure) => failure,
            };
            let may_repeat = match failure.cause {
                Cause::Lasting => false,
                Cause::Refused | Cause::WrongChecksum => true,
                Cause::Uncertain => repeat == Repeat::Always,
                Cause::Credentials => self.keys.discard(began),
            };
            // Time in which bytes have moved does not count, so a long upload that is cut off is repeated too.
            let (failed, silence) = *first_failure.get_or_insert((Instant::now(), failure.silence));
            let pause = jitter(backoff.next_pause()).max(failure.retry_after);
            if !may_repeat || number == ATTEMPTS || silence + failed.elapsed() + pause > repeat.window() {
                return Err(failure);
            }
            tracing::debug!(error = %failure.error, attempt = number, ?pause, "repeating a request to the bucket");
            tokio::time::sleep(pause).await;
        }
    }
}
