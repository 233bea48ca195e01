//! Counts and limits the bytes in one direction of a link.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// An idle link saves up credit for at most this long.
const BURST: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct Throttle {
    /// 0 for no limit.
    bytes_per_second: AtomicU64,
    passed: AtomicU64,
    /// The time up to which the bandwidth is used. Messages queue for the lock, so they keep their order.
    used_until: Mutex<Option<Instant>>,
}

impl Throttle {
    pub(crate) fn set_limit(&self, bytes_per_second: Option<u64>) {
        self.bytes_per_second.store(bytes_per_second.unwrap_or(0), Ordering::Relaxed);
    }

    /// Waits until a message may pass. One that is canceled uses no bandwidth.
    pub(crate) async fn pass(&self, bytes: usize) {
        let mut used_until = self.used_until.lock().await;
        let rate = self.bytes_per_second.load(Ordering::Relaxed);
        if let Some(micros) = (bytes as u64 * 1_000_000).checked_div(rate) {
            let earliest = Instant::now() - BURST;
            let until = used_until.unwrap_or(earliest).max(earliest) + Duration::from_micros(micros);
            tokio::time::sleep_until(until).await;
            *used_until = Some(until);
        }
        self.passed.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }
}
