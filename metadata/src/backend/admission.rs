//! Admission control for the intent log, which all volumes share.
//!
//! While the service is busy or short of space, mounts are told to write synced data to the disks directly. These limits never
//! refuse an intent that is already on its way.
//!
//! Each leader keeps its volumes within the rate, and pauses only those above an equal share. The limits here pause all volumes of a
//! set of servers, through the same advice. Once that is every set, the cluster map says so, which older clients follow too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::{Duration, Instant};

use placement::Driver;

use crate::{Service, ServiceStats};

/// The burst that pauses all volumes, in seconds of the rate. It leaves room for what a flood sends until its mounts ask for advice.
const BURST_SECONDS: u64 = 8;

const POLL: Duration = Duration::from_millis(250);

/// A leaky bucket that holds [`BURST_SECONDS`] of intents.
struct Bucket {
    rate: u64,
    filled: u64,
    /// The service's count of intent bytes at the last poll.
    counted: u64,
}

impl Bucket {
    /// Takes the service's figures, `elapsed` after the last ones. Returns whether it has room for more intents.
    fn admits(&mut self, stats: &ServiceStats, elapsed: Duration) -> bool {
        self.holds(stats.intent_bytes, elapsed) && !stats.is_log_full() && stats.read_only.is_none()
    }

    /// Takes a count of intent bytes. Returns whether the burst is not used up.
    fn holds(&mut self, count: u64, elapsed: Duration) -> bool {
        let added = count - std::mem::replace(&mut self.counted, count);
        let leaked = (self.rate as f64 * elapsed.as_secs_f64()) as u64;
        self.filled = (self.filled + added).saturating_sub(leaked);
        self.filled < self.rate.saturating_mul(BURST_SECONDS)
    }
}

/// A bucket for each set of servers other than 0.
#[derive(Default)]
struct OtherSets(BTreeMap<u8, Bucket>);

impl OtherSets {
    /// Takes the counts of all sets. Returns those that have used up their burst.
    fn flooded(&mut self, rate: u64, counts: BTreeMap<u8, u64>, elapsed: Duration) -> BTreeSet<u8> {
        let mut flooded = BTreeSet::new();
        for (set, counted) in counts {
            if !self.0.entry(set).or_insert(Bucket { rate, filled: 0, counted }).holds(counted, elapsed) {
                flooded.insert(set);
            }
        }
        flooded
    }
}

/// The sets that take no intents, given the set of each partition and whether it has room. `None` if no set takes any.
fn paused_sets(rooms: &[(u8, bool)], flooded: &BTreeSet<u8>) -> Option<BTreeSet<u8>> {
    let lacking = rooms.iter().filter(|(set, has_room)| !has_room || flooded.contains(set));
    let paused: BTreeSet<u8> = lacking.map(|(set, _)| *set).collect();
    rooms.iter().any(|(set, _)| !paused.contains(set)).then_some(paused)
}

/// Keeps the driver informed, which passes the decision on to the mounts. Ends with the service.
pub(super) async fn watch(service: Weak<Service>, driver: Weak<Driver>, rate: u64) {
    let Some(counted) = service.upgrade().map(|service| service.stats().intent_bytes) else { return };
    let (mut bucket, mut last) = (Bucket { rate, filled: 0, counted }, Instant::now());
    let mut others = OtherSets::default();
    while let Some((service, driver)) = service.upgrade().zip(driver.upgrade()) {
        let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
        let flooded = others.flooded(rate, service.loads().intent_bytes(), elapsed);
        let mut rooms = service.loads().rooms();
        rooms.push((0, bucket.admits(&service.stats(), elapsed)));
        let paused = paused_sets(&rooms, &flooded);
        driver.admit_intents(paused.is_some());
        service.loads().pause(paused.unwrap_or_default());
        drop((service, driver));
        clock::sleep_aligned(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BTreeSet, Bucket, OtherSets, ServiceStats, paused_sets};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn intents_pause_after_a_burst_until_the_average_is_within_the_rate() {
        let mut bucket = Bucket { rate: 100, filled: 0, counted: 0 };
        let admitted = [100, 990, 1300, 1300, 1300, 1300].map(|intent_bytes| {
            bucket.admits(&ServiceStats { intent_bytes, ..ServiceStats::default() }, SECOND)
        });
        assert_eq!(admitted, [true, true, false, false, false, true]);
        assert!(!Bucket { rate: 0, filled: 0, counted: 0 }.admits(&ServiceStats::default(), SECOND));
    }

    #[test]
    fn each_set_has_the_whole_rate() {
        let mut sets = OtherSets::default();
        let mut flooded = |first, second| sets.flooded(100, [(1, first), (2, second)].into(), SECOND);
        assert!((0..20).all(|seconds| flooded(seconds * 100, seconds * 100).is_empty()));
        assert_eq!(flooded(2_000, 3_000), BTreeSet::from([2]));
    }

    #[test]
    fn a_set_without_room_pauses_only_itself() {
        let paused = |rooms: &[(u8, bool)], flooded: &[u8]| {
            paused_sets(rooms, &flooded.iter().copied().collect()).map(Vec::from_iter)
        };
        assert_eq!(paused(&[(0, true), (1, true), (1, false), (2, true)], &[]), Some(vec![1]));
        assert_eq!(paused(&[(0, false), (1, true), (2, true)], &[2]), Some(vec![0, 2]));
        assert_eq!(paused(&[(0, true)], &[1]), Some(vec![]), "a set that was removed");
        assert_eq!(paused(&[(0, true), (0, false)], &[]), None);
        assert_eq!(paused(&[(0, false), (1, true)], &[1]), None);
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
