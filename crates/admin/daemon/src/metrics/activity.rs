//! Metrics of the read cache, and of each volume's hits, limits and waits.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use status::activity::{ByLimit, CacheState, ReadCacheReport, VolumeActivity};
use types::limits::LimitKind;

use super::{Gauges, Labels};

const STATES: [CacheState; 6] = [
    CacheState::Loading,
    CacheState::Ready,
    CacheState::Full,
    CacheState::DiskFull,
    CacheState::Hung,
    CacheState::Failed,
];

pub(super) fn register(registry: &mut Registry, cache: Option<&ReadCacheReport>, volumes: &[VolumeActivity]) {
    if let Some(cache) = cache {
        of_cache(registry, cache);
        hits(registry, volumes);
    }
    limits(registry, volumes);
    waits(registry, volumes);
}

fn labels(volume: &VolumeActivity) -> Labels {
    vec![
        ("volume".into(), volume.name.clone().unwrap_or_default()),
        ("volume_id".into(), volume.id.to_string()),
    ]
}

fn labels_of_limit(volume: &VolumeActivity, kind: LimitKind) -> Labels {
    [labels(volume), vec![("limit".into(), kind.name().into())]].concat()
}

fn of_cache(registry: &mut Registry, cache: &ReadCacheReport) {
    for (name, help, bytes) in [
        ("read_cache_size", "The most that the read cache may hold", cache.size_bytes),
        ("read_cache_used", "Data in the read cache", cache.used_bytes),
    ] {
        let gauge = ConstGauge::new(i64::try_from(bytes).unwrap_or(i64::MAX));
        registry.register_with_unit(name, help, Unit::Bytes, gauge);
    }
    for (name, help, count) in [
        ("read_cache_rejected_entries", "Entries that failed verification", cache.rejected_entries),
        ("read_cache_timeouts", "Reads that bypassed the cache because its disk was slow", cache.timeouts),
        ("read_cache_dropped_fills", "Extents that its disk was too slow to store", cache.dropped_fills),
    ] {
        registry.register(name, help, ConstCounter::new(count));
    }
    let help = "1 for the current state: `loading`, `ready`, `full`, `disk-full`, `hung` or `failed`";
    Gauges { registry }.each("read_cache_state", help, None, "state", &STATES, |state| {
        (state.to_string(), u64::from(*state == cache.state))
    });
}

fn hits(registry: &mut Registry, volumes: &[VolumeActivity]) {
    let volumes: Vec<_> =
        volumes.iter().filter(|volume| volume.name.is_some() || volume.uses_cache()).collect();
    let mut counter = |name: &str, help: &str, count: fn(&VolumeActivity) -> u64| {
        let family = Family::<Labels, Counter>::default();
        for volume in &volumes {
            family.get_or_create(&labels(volume)).inc_by(count(volume));
        }
        registry.register(name, help, family);
    };
    counter("volume_cache_hits", "Reads of extents that the read cache has served", |of| of.cache_hits);
    counter("volume_cache_misses", "Reads of extents that it could not serve", |of| of.cache_misses);
    counter("volume_cache_hit_bytes", "Stored bytes of the hits", |of| of.cache_hit_bytes);
    counter(
        "volume_cache_miss_bytes",
        "Stored bytes of the misses, and of the fills that they caused",
        |of| of.cache_miss_bytes,
    );
    let help = "Data of the volume in the read cache";
    Gauges { registry }.each_labelled("volume_cached", help, Some(Unit::Bytes), &volumes, |volume| {
        (labels(volume), volume.cached_bytes)
    });
}

fn limits(registry: &mut Registry, volumes: &[VolumeActivity]) {
    let mut gauge = |name: &str, help: &str, rates: fn(&VolumeActivity) -> ByLimit<Option<u64>>| {
        let samples = volumes.iter().flat_map(|volume| {
            let kinds = LimitKind::ALL.into_iter().zip(rates(volume).into_array());
            kinds.filter_map(move |(kind, rate)| Some((labels_of_limit(volume, kind), rate?)))
        });
        Gauges { registry }.each_labelled(name, help, None, &Vec::from_iter(samples), Clone::clone);
    };
    let help = "Limit of the volume per second, on `bytes`, `iops` or `metadata`; absent if it has none";
    gauge("volume_rate_limit", help, |of| of.limits);
    gauge("volume_rate_share", "The part of that limit which this process may use", |of| of.share);
}

fn waits(registry: &mut Registry, volumes: &[VolumeActivity]) {
    let [throttled, queued] = std::array::from_fn(|_| Family::<Labels, Counter<f64, AtomicU64>>::default());
    for volume in volumes {
        let kinds = LimitKind::ALL.into_iter().zip(volume.limits.into_array());
        for ((kind, limit), waited) in kinds.zip(volume.throttled_microseconds.into_array()) {
            if limit.is_some() || waited > 0 {
                throttled.get_or_create(&labels_of_limit(volume, kind)).inc_by(waited as f64 / 1e6);
            }
        }
        queued.get_or_create(&labels(volume)).inc_by(volume.queued_microseconds as f64 / 1e6);
    }
    let help = "Time that requests have waited for the limit, summed over the requests";
    registry.register_with_unit("volume_throttled", help, Unit::Seconds, throttled);
    let help = "Time that requests have waited in the fair queues while volumes competed, summed likewise";
    registry.register_with_unit("volume_queued", help, Unit::Seconds, queued);
}
