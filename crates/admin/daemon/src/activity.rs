//! Gathers the counters of the read cache, the throttles and the fair queues, and turns them into rates for the leader.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use budget::ThrottleStats;
use extent_cache::{CacheStats, ExtentCache};
use status::Report;
use status::activity::{ByLimit, CacheState, ReadCacheReport, VolumeActivity};
use status::members::{MemberStats, MountStats, QueuedVolume};
use types::VolumeId;
use types::limits::{LimitKind, Limits};

/// The measurements that a rate spans, as for the other traffic of mounts.
const WINDOW: usize = 5;

/// A mount is at a limit if its requests wait for it this many microseconds in each second.
const AT_LIMIT: u64 = 100_000;

/// A server reports the waits of this many volumes to the leader.
const QUEUED_MAX: usize = 32;

/// A mount or an export of this process.
pub struct MountedVolume {
    /// The volume's ID.
    pub id: VolumeId,
    /// Its name.
    pub name: String,
    /// The state of the mount's throttle.
    pub throttle: ThrottleStats,
}

/// The counters of this process at one moment.
#[derive(Clone, Default, Debug)]
pub struct Activity {
    /// Its read cache.
    pub read_cache: Option<ReadCacheReport>,
    /// Its volumes, sorted by ID.
    pub volumes: Vec<VolumeActivity>,
}

impl Activity {
    /// Reads the counters. It touches no disk, so a cache that hangs does not delay it.
    pub fn gather(cache: Option<&ExtentCache>, mounts: impl IntoIterator<Item = MountedVolume>) -> Activity {
        let queued = budget::all_queued().into_iter().map(|(id, queued)| (id, microseconds(queued)));
        Activity::of(cache.map(ExtentCache::stats).as_ref(), mounts, queued)
    }

    fn of(
        cache: Option<&CacheStats>,
        mounts: impl IntoIterator<Item = MountedVolume>,
        queued: impl IntoIterator<Item = (VolumeId, u64)>,
    ) -> Activity {
        let mut volumes = BTreeMap::<VolumeId, VolumeActivity>::new();
        for mount in mounts {
            add_mount(volumes.entry(mount.id).or_default(), mount);
        }
        for (id, stats) in cache.into_iter().flat_map(|cache| &cache.volumes) {
            let volume = volumes.entry(*id).or_default();
            volume.cached_bytes = stats.cached_bytes;
            (volume.cache_hits, volume.cache_hit_bytes) = (stats.hits, stats.hit_bytes);
            (volume.cache_misses, volume.cache_miss_bytes) = (stats.misses, stats.miss_bytes);
        }
        for (id, microseconds) in queued {
            volumes.entry(id).or_default().queued_microseconds = microseconds;
        }
        let volumes = volumes.into_iter().map(|(id, volume)| VolumeActivity { id: id.0, ..volume });
        Activity { read_cache: cache.map(describe), volumes: volumes.collect() }
    }

    /// Adds it to a status document, with a warning if the cache does not work.
    pub fn add_to(self, report: Report) -> Report {
        let problem = self.read_cache.as_ref().and_then(ReadCacheReport::problem);
        Report { read_cache: self.read_cache, volumes: self.volumes, ..report }.with_problems(problem)
    }
}

fn microseconds(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn by_limit<T>(value: impl FnMut(usize) -> T) -> ByLimit<T> {
    let [bytes_per_second, iops, metadata_ops] = std::array::from_fn(value);
    ByLimit { bytes_per_second, iops, metadata_ops }
}

/// Each mount of a volume has its own share and its own waits.
fn add_mount(volume: &mut VolumeActivity, MountedVolume { name, throttle, .. }: MountedVolume) {
    let rate = |limits: Limits, at: usize| limits.get(LimitKind::ALL[at]);
    let (shares, waits) = (volume.share.into_array(), volume.throttled_microseconds.into_array());
    volume.name = Some(name);
    volume.limits = by_limit(|at| rate(throttle.limits, at));
    volume.share = by_limit(|at| Some(rate(throttle.share, at)?.saturating_add(shares[at].unwrap_or(0))));
    volume.throttled_microseconds =
        by_limit(|at| waits[at].saturating_add(microseconds(throttle.throttled[at])));
}

fn describe(cache: &CacheStats) -> ReadCacheReport {
    // A disk that hangs or fails from the start never finishes loading.
    let state = match cache {
        CacheStats { is_stalled: true, .. } => CacheState::Hung,
        CacheStats { error: Some(_), .. } => CacheState::Failed,
        CacheStats { is_loading: true, .. } => CacheState::Loading,
        CacheStats { is_full: true, .. } if cache.capacity < cache.size => CacheState::DiskFull,
        CacheStats { is_full: true, .. } => CacheState::Full,
        _ => CacheState::Ready,
    };
    ReadCacheReport {
        dir: cache.dir.clone(),
        state,
        error: cache.error.clone(),
        size_bytes: cache.size,
        used_bytes: cache.cached_bytes,
        entries: cache.entries,
        rejected_entries: cache.totals.rejected,
        timeouts: cache.totals.timeouts,
        dropped_fills: cache.totals.dropped_fills,
    }
}

/// The latest counters of all volumes, newest first.
#[derive(Default)]
pub struct ActivityMeter(VecDeque<(Instant, Vec<VolumeActivity>)>);

impl ActivityMeter {
    /// Adds the cache and the recent rates to a report for the leader.
    pub fn measure(&mut self, activity: Activity, stats: MemberStats) -> MemberStats {
        self.measure_at(Instant::now(), activity, stats)
    }

    fn measure_at(&mut self, at: Instant, activity: Activity, mut stats: MemberStats) -> MemberStats {
        let (since, earlier) = self.0.back().map_or((at, &activity.volumes), |(at, volumes)| (*at, volumes));
        let (seconds, unseen) = ((at - since).as_secs_f64().max(0.001), VolumeActivity::default());
        let mut mounts: BTreeMap<String, &mut MountStats> =
            stats.mounts.iter_mut().map(|mount| (mount.volume.clone(), mount)).collect();
        let mut queued = Vec::new();
        for now in &activity.volumes {
            let found = earlier.binary_search_by_key(&now.id, |volume| volume.id);
            let growth = Growth { before: found.map_or(&unseen, |index| &earlier[index]), now, seconds };
            match now.name.as_ref().and_then(|name| mounts.get_mut(name)) {
                Some(mount) => growth.add_to(mount),
                None => queued.push(QueuedVolume {
                    id: now.id,
                    microseconds_per_second: growth.rate(|of| of.queued_microseconds),
                }),
            }
        }
        queued.retain(|volume| volume.microseconds_per_second > 0);
        queued.sort_by_key(|volume| Reverse(volume.microseconds_per_second));
        queued.truncate(QUEUED_MAX);
        self.0.push_front((at, activity.volumes));
        self.0.truncate(WINDOW);
        MemberStats { read_cache: activity.read_cache, queued, ..stats }
    }
}

/// The counters of a volume at two moments.
struct Growth<'a> {
    before: &'a VolumeActivity,
    now: &'a VolumeActivity,
    seconds: f64,
}

impl Growth<'_> {
    /// The growth of a counter in a second; 0 if it has started again.
    fn rate(&self, counter: impl Fn(&VolumeActivity) -> u64) -> u64 {
        (counter(self.now).saturating_sub(counter(self.before)) as f64 / self.seconds).ceil() as u64
    }

    fn add_to(&self, mount: &mut MountStats) {
        let throttled: [u64; 3] =
            std::array::from_fn(|at| self.rate(|of| of.throttled_microseconds.into_array()[at]));
        // A limit that was just removed explains nothing any more.
        let kinds = LimitKind::ALL.into_iter().zip(throttled).zip(self.now.limits.into_array());
        let reached = kinds.filter(|((_, waits), limit)| *waits >= AT_LIMIT && limit.is_some());
        mount.at_limits = reached.map(|((kind, _), _)| kind.option().to_owned()).collect();
        mount.cached_bytes = self.now.cached_bytes;
        let traffic = &mut mount.traffic;
        traffic.cache_hit_bytes_per_second = self.rate(|of| of.cache_hit_bytes);
        traffic.cache_miss_bytes_per_second = self.rate(|of| of.cache_miss_bytes);
        traffic.throttled_microseconds_per_second = throttled.into_iter().fold(0, u64::saturating_add);
        traffic.queued_microseconds_per_second = self.rate(|of| of.queued_microseconds);
    }
}

#[cfg(test)]
mod tests;
