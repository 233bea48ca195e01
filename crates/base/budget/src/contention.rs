//! Whether volumes compete for a resource, and how long their requests have waited meanwhile.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use types::VolumeId;

use crate::NO_VOLUME;

/// The most volumes whose waits are known.
const VOLUMES_MAX: usize = 1024;

static WAITS: Waits = Waits::new();

/// The time that a volume's requests have spent in the queues of this process while other volumes used the same resource. It is
/// the sum over all requests, so it can grow faster than the clock.
pub fn queued(volume: VolumeId) -> Duration {
    WAITS.volumes.read().get(&volume).map(Counters::read).unwrap_or_default()
}

/// As [`queued`], for the 1,024 volumes that have waited most recently, in the order of their IDs.
pub fn all_queued() -> Vec<(VolumeId, Duration)> {
    WAITS.volumes.read().iter().map(|(volume, counters)| (*volume, counters.read())).collect()
}

/// Tells whether several volumes use a resource. Times are those of any monotonic clock.
///
/// It needs only the last volume, and the last time that it saw a different one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Contention {
    last: Option<(VolumeId, Duration)>,
    other: Option<Duration>,
}

impl Contention {
    /// A volume counts as a user for this long after its last request. A mount that makes only small syncs reaches the disks
    /// about once a second, and each disk less often.
    pub const RECENT: Duration = Duration::from_secs(5);

    /// A resource that nobody has used.
    pub const fn new() -> Contention {
        Contention { last: None, other: None }
    }

    /// Notes a request.
    pub fn note(&mut self, volume: VolumeId, now: Duration) {
        if volume != NO_VOLUME
            && let Some((before, at)) = self.last.replace((volume, now))
            && before != volume
        {
            self.other = Some(at);
        }
    }

    /// Whether a volume other than this one is using the resource.
    pub fn has_others(&self, volume: VolumeId, now: Duration) -> bool {
        let seen = match self.last {
            Some((last, at)) if last != volume => Some(at),
            _ => self.other,
        };
        volume != NO_VOLUME && is_recent(seen, now)
    }

    /// Whether at least two volumes are using the resource.
    pub fn is_contended(&self, now: Duration) -> bool {
        is_recent(self.other, now)
    }

    /// Adds a wait that ends now to [`queued`], unless the volume has the resource to itself.
    pub fn count_wait(&self, volume: VolumeId, since: Duration, now: Duration) {
        if now > since && self.has_others(volume, now) {
            WAITS.add(volume, now - since);
        }
    }
}

fn is_recent(seen: Option<Duration>, now: Duration) -> bool {
    seen.is_some_and(|seen| now.saturating_sub(seen) < Contention::RECENT)
}

struct Waits {
    volumes: RwLock<BTreeMap<VolumeId, Counters>>,
    /// The number of volumes that were ever added. It serves as the clock for eviction.
    added: AtomicU64,
}

#[derive(Default)]
struct Counters {
    /// Nanoseconds would overflow within months under a deep backlog.
    micros: AtomicU64,
    /// The value of [`Waits::added`] at the last wait.
    used: AtomicU64,
}

impl Counters {
    fn read(&self) -> Duration {
        Duration::from_micros(self.micros.load(Ordering::Relaxed))
    }
}

impl Waits {
    const fn new() -> Waits {
        Waits { volumes: RwLock::new(BTreeMap::new()), added: AtomicU64::new(0) }
    }

    fn add(&self, volume: VolumeId, wait: Duration) {
        let add = |counters: &Counters| {
            counters.micros.fetch_add(wait.as_micros() as u64, Ordering::Relaxed);
            counters.used.store(self.added.load(Ordering::Relaxed), Ordering::Relaxed);
        };
        if let Some(counters) = self.volumes.read().get(&volume) {
            return add(counters);
        }
        let mut volumes = self.volumes.write();
        self.added.fetch_add(1, Ordering::Relaxed);
        add(volumes.entry(volume).or_default());
        if volumes.len() > VOLUMES_MAX
            && let Some((&oldest, _)) = volumes.iter().min_by_key(|(_, one)| one.used.load(Ordering::Relaxed))
        {
            volumes.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use proptest::prelude::{prop, proptest};
    use types::VolumeId;

    use super::{Contention, VOLUMES_MAX, Waits};

    #[test]
    fn a_full_table_forgets_the_volume_that_waited_longest_ago() {
        let (waits, second) = (Waits::new(), Duration::from_secs(1));
        for volume in 2..2_000 {
            waits.add(VolumeId(1), second);
            waits.add(VolumeId(volume), second);
        }
        let volumes = waits.volumes.read();
        assert_eq!((volumes.len(), volumes[&VolumeId(1)].read()), (VOLUMES_MAX, second * 1_998));
        assert!(volumes.contains_key(&VolumeId(1_999)) && !volumes.contains_key(&VolumeId(2)));
    }

    proptest! {
        #[test]
        fn it_agrees_with_the_whole_history(requests in prop::collection::vec((0_u32..4, 0_u64..4), 1..40)) {
            let (mut contention, mut history) = (Contention::new(), Vec::new());
            let mut now = Duration::ZERO;
            for (volume, pause) in requests {
                contention.note(VolumeId(volume), now);
                history.push((volume, now));
                now += Duration::from_secs(pause);
                let recent = || history.iter().filter(|(_, at)| now - *at < Contention::RECENT);
                let users: Vec<u32> = (1..4).filter(|one| recent().any(|(user, _)| user == one)).collect();
                assert_eq!(contention.is_contended(now), users.len() > 1);
                for asker in 0..4 {
                    let has_others = asker != 0 && users.iter().any(|user| *user != asker);
                    assert_eq!(contention.has_others(VolumeId(asker), now), has_others);
                }
            }
        }
    }
}
