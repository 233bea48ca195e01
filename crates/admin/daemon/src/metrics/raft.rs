//! The gauges of a metadata replica: its log, its volumes, its feature level and its backups.

use prometheus_client::registry::Unit;
use status::Report;

use super::Gauges;

/// A value with the label of partition 0.
fn voter(value: u64) -> (String, u64) {
    ("0".to_string(), value)
}

pub(super) fn register(gauges: &mut Gauges<'_>, report: &Report) {
    let raft: Vec<_> = report.metadata.iter().collect();
    gauges.each(
        "raft_applied",
        "Same as holdfast_raft_applied_entries_total",
        None,
        "partition",
        &raft,
        |m| voter(m.applied),
    );
    gauges.each("raft_synced", "Same as holdfast_raft_synced_entries_total", None, "partition", &raft, |m| {
        voter(m.synced)
    });
    gauges.each("raft_log_used", "Used space in the Raft log", Some(Unit::Bytes), "partition", &raft, |m| {
        voter(m.log_used_bytes)
    });
    gauges.each("raft_log_size", "Size of the Raft log", Some(Unit::Bytes), "partition", &raft, |m| {
        voter(m.log_bytes)
    });
    let help = "Purged log entries that the leader keeps for replicas that lag";
    gauges.each("raft_backlog", help, Some(Unit::Bytes), "partition", &raft, |m| voter(m.backlog_bytes));
    let replicas: Vec<_> = raft.iter().flat_map(|metadata| &metadata.counters).collect();
    let help = "Rows that this process stores for a partition, including old versions until their compaction";
    gauges.each("metadata_stored_rows", help, None, "partition", &replicas, |replica| {
        (replica.partition.to_string(), replica.stored_rows)
    });
    let loads: Vec<_> = raft.iter().flat_map(|metadata| &metadata.loads).collect();
    let help =
        "Share of the last minute in which the thread of a partition's leader ran or waited for a core";
    gauges.each("metadata_leader_busy_percent", help, None, "partition", &loads, |load| {
        (load.partition.to_string(), load.busy_percent().into())
    });
    gauges
        .each("volumes", "Number of volumes, mounted or not", None, "partition", &raft, |m| voter(m.volumes));
    gauges.each("volumes_deleted", "Deleted volumes that still use space", None, "partition", &raft, |m| {
        voter(m.volumes_deleted)
    });
    gauges.each("feature_level", "Committed feature level", None, "partition", &raft, |m| {
        voter(m.feature_level.into())
    });
    let help = "Highest feature level that this process supports";
    gauges
        .each("supported_feature_level", help, None, "partition", &raft, |m| voter(m.supported_level.into()));
}

pub(super) fn register_backup_age(gauges: &mut Gauges<'_>, report: &Report) {
    let ages: Vec<u64> = report.metadata.iter().filter_map(|m| m.backup_age_seconds).collect();
    let help = "Age of the last metadata backup of this process; absent before the first";
    gauges.each("metadata_backup_age", help, Some(Unit::Seconds), "partition", &ages, |age| voter(*age));
}
