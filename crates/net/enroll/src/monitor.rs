//! Reloads a process's certificate files and logs the warnings about them, whether or not the process enrolls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use identity::Credentials;

/// How often the certificate is checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How often an unchanged warning is repeated.
const REPEAT_EVERY: Duration = Duration::from_secs(60 * 60);

/// Logs each warning when it appears, and then once an hour. Never returns.
pub async fn monitor(credentials: Arc<Credentials>) {
    let (mut logged, mut logged_at) = (Vec::new(), Instant::now());
    loop {
        let warnings = credentials.health().warnings;
        if warnings != logged || (!warnings.is_empty() && logged_at.elapsed() >= REPEAT_EVERY) {
            for warning in &warnings {
                tracing::warn!("{}", warning.message);
            }
            if warnings.is_empty() {
                tracing::info!("the certificate no longer needs attention");
            }
            (logged, logged_at) = (warnings, Instant::now());
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
