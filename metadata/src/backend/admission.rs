//! Admission control for the intent log, which all volumes share.
//!
//! While the service is busy or short of space, mounts are told to write synced data to the disks directly. These limits never
//! refuse an intent that is already on its way.

use std::sync::Weak;
use std::time::{Duration, Instant};

use placement::Driver;

use crate::{Service, ServiceStats};

/// Bytes of intents per second for each thread of the service, for all volumes together.
pub(super) const RATE_PER_THREAD: u64 = 16 << 20;

const POLL: Duration = Duration::from_millis(200);

/// A leaky bucket that holds one second of intents.
struct Bucket {
    rate: u64,
    filled: u64,
    /// The service's count of intent bytes at the last poll.
    counted: u64,
}

impl Bucket {
    /// Takes the service's figures, `elapsed` after the last ones. Returns whether it has room for more intents.
    fn admits(&mut self, stats: &ServiceStats, elapsed: Duration) -> bool {
        let added = stats.intent_bytes - std::mem::replace(&mut self.counted, stats.intent_bytes);
        let leaked = (self.rate as f64 * elapsed.as_secs_f64()) as u64;
        self.filled = (self.filled + added).saturating_sub(leaked);
        self.filled < self.rate && has_room(stats)
    }
}

fn has_room(stats: &ServiceStats) -> bool {
    stats.partition.log_used <= stats.partition.log_capacity / 2 && stats.read_only.is_none()
}

/// Keeps the driver informed, which passes the decision on to the mounts. Ends with the service.
pub(super) async fn watch(service: Weak<Service>, driver: Weak<Driver>, rate: u64) {
    let Some(counted) = service.upgrade().map(|service| service.stats().intent_bytes) else { return };
    let (mut bucket, mut last) = (Bucket { rate, filled: 0, counted }, Instant::now());
    while let Some((service, driver)) = service.upgrade().zip(driver.upgrade()) {
        let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
        driver.admit_intents(
            bucket.admits(&service.stats(), elapsed) && service.other_stats().iter().all(has_room),
        );
        drop((service, driver));
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Bucket, ServiceStats};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn intents_pause_after_a_burst_until_the_average_is_within_the_rate() {
        let mut bucket = Bucket { rate: 100, filled: 0, counted: 0 };
        let admitted = [100, 290, 600, 600, 600, 600].map(|intent_bytes| {
            bucket.admits(&ServiceStats { intent_bytes, ..ServiceStats::default() }, SECOND)
        });
        assert_eq!(admitted, [true, true, false, false, false, true]);
        assert!(!Bucket { rate: 0, filled: 0, counted: 0 }.admits(&ServiceStats::default(), SECOND));
    }

    #[test]
    fn intents_pause_while_the_service_is_short_of_space() {
        let mut bucket = Bucket { rate: 100, filled: 0, counted: 0 };
        assert!(
            !bucket
                .admits(&ServiceStats { read_only: Some("full".into()), ..ServiceStats::default() }, SECOND)
        );
        let mut stats = ServiceStats::default();
        (stats.partition.log_used, stats.partition.log_capacity) = (6, 10);
        assert!(!bucket.admits(&stats, SECOND));
        stats.partition.log_used = 5;
        assert!(bucket.admits(&stats, SECOND));
    }
}
