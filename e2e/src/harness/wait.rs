//! Polls a condition until it holds or a deadline passes.

use std::time::{Duration, Instant};

use anyhow::ensure;

const LOOK: Duration = Duration::from_millis(5);

/// Waits until something is so; an error if it is not `within` so long: "never `what` within …".
pub fn until(
    within: Duration,
    what: &str,
    mut is: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    until_some(within, what, || Ok(is()?.then_some(())))
}

/// As [`until`], and answers what there is then.
pub fn until_some<T>(
    within: Duration,
    what: &str,
    mut look: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        if let Some(found) = look()? {
            return Ok(found);
        }
        ensure!(began.elapsed() < within, "never {what} within {within:?}");
        std::thread::sleep(LOOK);
    }
}
