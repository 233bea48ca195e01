//! Polls the status of a running `up` until a condition holds.

use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::Value;

use super::Served;
use crate::harness::wait;

/// Between two looks at the status.
const LOOK: Duration = Duration::from_millis(50);

/// What was deleted is free again by then.
const BACK_WITHIN: Duration = Duration::from_secs(60);

/// A number of the status.
pub fn number(status: &Value, pointer: &str) -> anyhow::Result<u64> {
    status.pointer(pointer).and_then(Value::as_u64).with_context(|| format!("status has no {pointer}"))
}

impl Served {
    /// Waits until the status is as it should be, and answers it; `what` says what it should be.
    pub fn status_until(
        &self,
        within: Duration,
        what: &str,
        is: impl Fn(&Value) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Value> {
        let mut last = Value::Null;
        let waited = wait::every(LOOK).until(within, what, || {
            last = self.status()?;
            is(&last)
        });
        waited.with_context(|| format!("the last status was {last}"))?;
        Ok(last)
    }

    /// Bytes that are free: what statfs(2) says, and no more than the first disk has.
    pub fn free(&self) -> anyhow::Result<u64> {
        let stat = rustix::fs::statvfs(self.mount()).context("ask how much is free")?;
        let disk = number(&self.status()?, "/disks/0/free_bytes")?;
        Ok((stat.f_bavail * stat.f_frsize).min(disk))
    }

    /// Waits until all but 1 % of `before` is free again; answers how long that took.
    pub fn wait_for_space(&self, before: u64) -> anyhow::Result<Duration> {
        let (began, mut free) = (Instant::now(), 0);
        let waited = wait::every(LOOK).until(BACK_WITHIN, "did the space come back", || {
            free = self.free()?;
            Ok(free >= before / 100 * 99)
        });
        waited.map(|()| began.elapsed()).with_context(|| format!("of {before} bytes only {free} are free"))
    }
}
