//! Recovers one machine from a clock that was far ahead.
//!
//! The stored time can step back only at feature level 1. A cluster reaches that level by itself, but one machine raises it only
//! when something needs it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::Clock;
use meta_client::MetaService;
use namespace::{Answer, Query, is_far_ahead};
use placement::Driver;

use crate::Service;

const POLL: Duration = Duration::from_secs(2);

/// Raises the level if the stored time is far ahead of `clock`. Ends at level 1, or with the service.
pub(super) async fn watch(service: Weak<Service>, driver: Weak<Driver>, clock: Arc<dyn Clock>) {
    while let Some((service, driver)) = service.upgrade().zip(driver.upgrade()) {
        if driver.level() > 0 {
            return;
        }
        if let Ok(Answer::Time(stored)) = service.read(Query::Time).await
            && is_far_ahead(stored, clock.now())
            && driver.require_level().await.is_ok()
        {
            tracing::warn!(
                seconds = stored.0.saturating_sub(clock.now().0) / 1_000_000_000,
                "the clock was set back; raised the feature level so that file times follow it"
            );
        }
        drop((service, driver));
        tokio::time::sleep(POLL).await;
    }
}
