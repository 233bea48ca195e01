//! The tables of `holdfast status` about the read cache, limits and queues.

use status::activity::{ReadCacheReport, VolumeActivity};
use types::ByteSize;

use crate::table::Table;
use crate::top::hit_rate;

/// The tables that have something to say, each after an empty line.
pub(super) fn tables(cache: Option<&ReadCacheReport>, volumes: &[VolumeActivity]) -> String {
    let cached: Vec<_> = volumes.iter().filter(|volume| volume.uses_cache()).collect();
    let slowed: Vec<_> = volumes.iter().filter(|volume| is_slowed(volume)).collect();
    let tables = [
        cache.map(cache_table),
        (!cached.is_empty()).then(|| hit_table(&cached)),
        (!slowed.is_empty()).then(|| wait_table(&slowed)),
    ];
    tables.into_iter().flatten().map(|table| format!("\n{table}")).collect()
}

/// Shorter waits are not worth a row.
const NOTABLE_MICROSECONDS: u64 = 100_000;

fn is_slowed(volume: &VolumeActivity) -> bool {
    volume.limits.into_array().iter().any(Option::is_some)
        || throttled(volume).max(volume.queued_microseconds) >= NOTABLE_MICROSECONDS
}

fn throttled(volume: &VolumeActivity) -> u64 {
    volume.throttled_microseconds.into_array().into_iter().fold(0, u64::saturating_add)
}

fn name(volume: &VolumeActivity) -> String {
    volume.name.clone().unwrap_or_else(|| format!("(ID {})", volume.id))
}

fn cache_table(cache: &ReadCacheReport) -> Table {
    let mut table =
        Table::new(&["READ CACHE", "STATE", "SIZE", "USED", "REJECTED", "TIMEOUTS", "DROPPED FILLS"]);
    table.row([
        cache.dir.display().to_string(),
        cache.state.to_string(),
        ByteSize(cache.size_bytes).to_string(),
        ByteSize(cache.used_bytes).to_string(),
        cache.rejected_entries.to_string(),
        cache.timeouts.to_string(),
        cache.dropped_fills.to_string(),
    ]);
    table
}

fn hit_table(volumes: &[&VolumeActivity]) -> Table {
    let mut table = Table::new(&["VOLUME", "CACHED", "HITS", "MISSES", "HIT RATE"]);
    for volume in volumes {
        table.row([
            name(volume),
            ByteSize(volume.cached_bytes).to_string(),
            format!("{} ({})", volume.cache_hits, ByteSize(volume.cache_hit_bytes)),
            format!("{} ({})", volume.cache_misses, ByteSize(volume.cache_miss_bytes)),
            hit_rate(volume.cache_hit_bytes, volume.cache_miss_bytes),
        ]);
    }
    table
}

fn wait_table(volumes: &[&VolumeActivity]) -> Table {
    let mut table =
        Table::new(&["VOLUME", "MAX BYTES/S", "MAX IOPS", "MAX METADATA OPS", "THROTTLED", "QUEUED"]);
    let seconds = |microseconds: u64| format!("{:.1} s", microseconds as f64 / 1e6);
    for volume in volumes {
        let VolumeActivity { limits, share, .. } = volume;
        table.row([
            name(volume),
            limit(limits.bytes_per_second.map(ByteSize), share.bytes_per_second.map(ByteSize)),
            limit(limits.iops, share.iops),
            limit(limits.metadata_ops, share.metadata_ops),
            seconds(throttled(volume)),
            seconds(volume.queued_microseconds),
        ]);
    }
    table
}

/// A limit, after the share of this process if other mounts have the rest.
fn limit<T: PartialEq + std::fmt::Display>(limit: Option<T>, share: Option<T>) -> String {
    match (limit, share) {
        (None, _) => "-".to_owned(),
        (Some(limit), Some(share)) if share != limit => format!("{share} of {limit}"),
        (Some(limit), _) => limit.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::tables;

    #[test]
    fn only_volumes_with_cached_data_limits_or_long_waits_get_a_row() {
        let volumes: Vec<_> = serde_json::from_value(json!([
            {"id": 1, "name": "quiet", "queued_microseconds": 99_999},
            {"id": 2, "cache_hits": 1, "cache_hit_bytes": 3, "cache_miss_bytes": 1},
            {"id": 3, "name": "slow", "limits": {"iops": 500}, "share": {"iops": 125}},
        ]))
        .expect("valid volumes");
        let text = tables(None, &volumes);
        assert!(["(ID 2)", "75%", "125 of 500"].iter().all(|part| text.contains(part)), "{text}");
        assert_eq!(["quiet", "slow", "(ID 2)"].map(|name| text.matches(name).count()), [0, 1, 1], "{text}");
        assert_eq!(tables(None, &volumes[..1]), "");
    }
}
