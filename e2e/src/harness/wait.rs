//! Polls a condition until it holds or a deadline passes.
//!
//! [`until`] and [`until_some`] suit checks that cost next to nothing. A check that starts a process or loads
//! a server chooses its interval with [`every`] or [`pausing`].

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;

/// The schedule of cheap checks.
pub const OFTEN: Schedule = every(Duration::from_millis(5));

/// When a condition is checked.
#[derive(Clone, Copy)]
pub struct Schedule {
    first_pause: Duration,
    interval: Duration,
}

/// Checks at once, and then with this interval between checks.
pub const fn every(interval: Duration) -> Schedule {
    Schedule { first_pause: Duration::ZERO, interval }
}

/// Pauses for this long before each check, including the first.
pub const fn pausing(interval: Duration) -> Schedule {
    Schedule { first_pause: interval, interval }
}

/// [`Schedule::until`] for a cheap check.
pub fn until(within: Duration, what: &str, is: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    OFTEN.until(within, what, is)
}

/// [`Schedule::until_some`] for a cheap check.
pub fn until_some<T>(
    within: Duration,
    what: &str,
    check: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    OFTEN.until_some(within, what, check)
}

impl Schedule {
    /// Waits until a condition holds. Fails with "never `what` within …" after the deadline, and at once if
    /// the check fails.
    pub fn until(
        self,
        within: Duration,
        what: &str,
        mut is: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        self.until_some(within, what, || Ok(is()?.then_some(())))
    }

    /// Like [`Schedule::until`], but waits for a value and returns it.
    pub fn until_some<T>(
        self,
        within: Duration,
        what: &str,
        mut check: impl FnMut() -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        sleep(self.first_pause);
        loop {
            if let Some(found) = check()? {
                return Ok(found);
            }
            ensure!(began.elapsed() < within, "never {what} within {within:?}");
            sleep(self.interval);
        }
    }

    /// Repeats an attempt until it succeeds. After the deadline, returns the error of the last attempt.
    pub fn until_ok<T>(
        self,
        within: Duration,
        mut attempt: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut last = None;
        let waited =
            self.until_some(within, "succeeded", || Ok(attempt().map_err(|error| last = Some(error)).ok()));
        waited.map_err(|timeout| last.unwrap_or(timeout).context(format!("after {within:?}")))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use anyhow::{bail, ensure};

    use super::{OFTEN, every, pausing};

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn only_a_pausing_schedule_waits_before_its_first_check() -> anyhow::Result<()> {
        every(HOUR).until(HOUR, "true", || Ok(true))?;
        let (began, pause) = (Instant::now(), Duration::from_millis(20));
        assert!(pausing(pause).until_some(HOUR, "checked", || Ok(Some(began.elapsed())))? >= pause);
        Ok(())
    }

    #[test]
    fn a_wait_ends_at_its_deadline_or_with_a_failed_check() {
        let error = OFTEN.until(Duration::ZERO, "ready", || Ok(false)).expect_err("the deadline");
        assert_eq!(error.to_string(), "never ready within 0ns");
        assert_eq!(OFTEN.until(HOUR, "ready", || bail!("gone")).expect_err("the check").to_string(), "gone");
    }

    #[test]
    fn a_failed_attempt_is_repeated_and_its_error_is_kept() {
        let mut attempts = 0;
        let mut attempt = || {
            attempts += 1;
            ensure!(attempts == 3, "attempt {attempts}");
            Ok(attempts)
        };
        assert_eq!(OFTEN.until_ok(HOUR, &mut attempt).expect("the third"), 3);
        let error = OFTEN.until_ok(Duration::ZERO, attempt).expect_err("the fourth");
        assert_eq!(format!("{error:#}"), "after 0ns: attempt 4");
    }
}
