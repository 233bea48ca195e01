//! Raises the feature level of one machine that was upgraded. (A cluster's leader does this in `server/level.rs`.)
//!
//! The raise ends the possibility of a rollback, so it waits for an hour. Level 1 comes earlier if the clock was far ahead, because
//! the stored time cannot step back at level 0.

use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::Clock;
use meta_client::MetaService;
use namespace::{Answer, FEATURE_LEVEL, Query, is_far_ahead};
use placement::Driver;
use types::Feature;

use crate::Service;

const POLL: Duration = Duration::from_secs(2);

/// How long an engine runs before it raises the level.
pub(super) const ROLLBACK_WINDOW: Duration = Duration::from_secs(3600);

/// Raises the level after `window`, or if the stored time is far ahead of `clock`. Ends at this release's level, or
/// with the service.
pub(super) async fn watch(
    service: Weak<Service>,
    driver: Weak<Driver>,
    clock: Arc<dyn Clock>,
    window: Duration,
) {
    let began = clock.elapsed();
    while let Some((service, driver)) = service.upgrade().zip(driver.upgrade()) {
        if driver.level() >= FEATURE_LEVEL {
            return;
        }
        if clock.elapsed().saturating_sub(began) >= window && driver.raise_level(FEATURE_LEVEL).await.is_ok()
        {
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
