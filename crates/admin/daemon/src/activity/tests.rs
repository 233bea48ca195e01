use std::time::{Duration, Instant};

use budget::ThrottleStats;
use extent_cache::{CacheStats, VolumeStats};
use status::activity::CacheState;
use status::members::{MemberStats, MountStats, QueuedVolume};
use status::problem::Code;
use types::VolumeId;
use types::limits::Limits;

use super::{Activity, ActivityMeter, MountedVolume};
use crate::fixtures::blank_report;

/// A mount of volume 1, with a share of 100 of 500 IOPS.
fn mount(throttled_ms: u64) -> MountedVolume {
    let iops = |iops| Limits { iops: Some(iops), ..Limits::default() };
    let throttled = [0, throttled_ms, 0].map(Duration::from_millis);
    let throttle =
        ThrottleStats { limits: iops(500), share: iops(100), throttled, ..ThrottleStats::default() };
    MountedVolume { id: VolumeId(1), name: "data".into(), throttle }
}

fn cache(hit_bytes: u64) -> CacheStats {
    let volume = VolumeStats { cached_bytes: 7, hit_bytes, ..VolumeStats::default() };
    CacheStats { volumes: [(VolumeId(1), volume)].into(), ..CacheStats::default() }
}

#[test]
fn two_mounts_add_their_shares_and_waits_but_count_the_cache_and_the_queues_once() {
    let activity = Activity::of(Some(&cache(30)), [mount(1), mount(2)], [(VolumeId(1), 9)]);
    let [volume] = &activity.volumes[..] else { panic!("{activity:?}") };
    assert_eq!((volume.limits.iops, volume.share.iops), (Some(500), Some(200)));
    assert_eq!(volume.throttled_microseconds.into_array(), [0, 3_000, 0]);
    assert_eq!((volume.cached_bytes, volume.cache_hit_bytes, volume.queued_microseconds), (7, 30, 9));
}

#[test]
fn only_a_cache_that_fails_or_hangs_is_a_problem() {
    let full = CacheStats { size: 2, capacity: 2, is_full: true, ..CacheStats::default() };
    let loading = CacheStats { is_loading: true, ..CacheStats::default() };
    for (stats, state, is_problem) in [
        (CacheStats::default(), CacheState::Ready, false),
        (CacheStats { capacity: 1, ..full.clone() }, CacheState::DiskFull, false),
        (full, CacheState::Full, false),
        (CacheStats { is_stalled: true, ..loading.clone() }, CacheState::Hung, true),
        (CacheStats { error: Some("EIO".into()), ..loading.clone() }, CacheState::Failed, true),
        (loading, CacheState::Loading, false),
    ] {
        let report = Activity::of(Some(&stats), [], []).add_to(blank_report());
        assert_eq!(report.problems.iter().any(|problem| problem.code == Code::ReadCacheFailed), is_problem);
        assert!(report.is_serving());
        assert_eq!(report.read_cache.map(|cache| cache.state), Some(state));
    }
}

#[test]
fn rates_follow_the_counters_and_end_when_these_stop_or_start_again() {
    let (mut meter, start) = (ActivityMeter::default(), Instant::now());
    let mut measure = |second, count: u64| {
        let activity = Activity::of(Some(&cache(count)), [mount(count)], [(VolumeId(2), count)]);
        let mounts = vec![MountStats { volume: "data".into(), ..MountStats::default() }];
        meter.measure_at(
            start + Duration::from_secs(second),
            activity,
            MemberStats { mounts, ..MemberStats::default() },
        )
    };
    let is_idle = |stats: &MemberStats| {
        let mount = &stats.mounts[0];
        mount.traffic == status::members::Traffic::default()
            && mount.at_limits.is_empty()
            && stats.queued.is_empty()
    };
    assert!(is_idle(&measure(0, 1_000)));
    let busy = measure(2, 2_000);
    let MountStats { traffic, at_limits, cached_bytes, .. } = &busy.mounts[0];
    assert_eq!(
        (traffic.cache_hit_bytes_per_second, traffic.throttled_microseconds_per_second),
        (500, 500_000)
    );
    assert_eq!((&at_limits[..], *cached_bytes), (&["maxIops".to_owned()][..], 7));
    assert_eq!(busy.queued, [QueuedVolume { id: 2, microseconds_per_second: 500 }]);
    let later = [4, 6, 8, 10, 12].map(|second| is_idle(&measure(second, 2_000)));
    assert_eq!(later, [false, false, false, false, true]);
    assert!(is_idle(&measure(14, 1)));
}
