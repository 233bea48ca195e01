//! Raises the feature level of one machine that was upgraded. (A cluster's leader does this in `server/level.rs`.)
//!
//! The raise ends the possibility of a rollback, so it waits for an hour. Level 1 comes earlier if the clock was far ahead, because
//! the stored time cannot step back at level 0.

use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::Clock;
use daemon::tuning::Tuning;
use meta_client::MetaService;
use namespace::{Answer, FEATURE_LEVEL, Query, is_far_ahead};
use placement::Driver;
use types::Feature;

use super::Backend;
use crate::Service;

const POLL: Duration = Duration::from_secs(2);

/// How long an engine runs before it raises the level.
const ROLLBACK_WINDOW: Duration = Duration::from_secs(3600);

/// The time in which one machine can still be rolled back.
#[derive(Clone)]
pub(super) struct RollbackWindow {
    clock: Arc<dyn Clock>,
    /// Its end, as a value of [`Clock::elapsed`].
    ends: Duration,
}

impl RollbackWindow {
    fn left(&self) -> Duration {
        self.ends.saturating_sub(self.clock.elapsed())
    }
}

impl Backend {
    /// Begins the rollback window of one machine. Not for a cluster: the raise does not ask other replicas or agents.
    pub fn with_rollback_window(self, clock: &Arc<dyn Clock>, tuning: &Tuning) -> Backend {
        let length = tuning.rollback_ms.map_or(ROLLBACK_WINDOW, Duration::from_millis);
        let window = RollbackWindow { clock: clock.clone(), ends: clock.elapsed().saturating_add(length) };
        tokio::spawn(watch(Arc::downgrade(&self.service), Arc::downgrade(&self.driver), window.clone()));
        Backend { rollback_window: Some(window), ..self }
    }

    /// The rest of that window, unless the level has been raised.
    pub(super) fn rollback_left(&self) -> Option<Duration> {
        let window = self.rollback_window.as_ref().filter(|_| self.driver.level() < FEATURE_LEVEL)?;
        Some(window.left())
    }
}

/// Raises the level when `window` ends, or if the stored time is far ahead of its clock. Ends at this release's level, or
/// with the service.
async fn watch(service: Weak<Service>, driver: Weak<Driver>, window: RollbackWindow) {
    let clock = &window.clock;
    while let Some((service, driver)) = service.upgrade().zip(driver.upgrade()) {
        if driver.level() >= FEATURE_LEVEL {
            return;
        }
        if window.left().is_zero() && driver.raise_level(FEATURE_LEVEL).await.is_ok() {
            return;
        }
        if !driver.has(Feature::ClockSteps)
            && let Ok(Answer::Time(stored)) = service.read(Query::Time).await
            && is_far_ahead(stored, clock.now())
            && driver.require(Feature::ClockSteps).await.is_ok()
        {
            tracing::warn!(
                seconds = stored.0.saturating_sub(clock.now().0) / 1_000_000_000,
                "the clock was set back; raised the feature level so that file times follow it"
            );
        }
        drop((service, driver));
        clock::sleep_aligned(POLL).await;
    }
}
