//! Metrics of snapshots, clones and the trash.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use status::Report;
use status::snapshot::SnapshotSummary;

use super::Labels;

/// A gauge's name, its help text and its value.
type Figure = (&'static str, &'static str, fn(&SnapshotSummary) -> u64);

const GAUGES: [Figure; 6] = [
    ("snapshots", "Number of snapshots", |summary| summary.snapshots),
    ("snapshots_held_bytes", "File data that only snapshots hold, before replication", |summary| {
        summary.held_bytes
    }),
    ("snapshot_schedules_failing", "Volumes whose last scheduled snapshot failed", |summary| {
        summary.failing_schedules.len() as u64
    }),
    ("clones", "Clones that read their source", |summary| summary.clones),
    ("trash_volumes", "Deleted volumes that can still be recovered", |summary| summary.trashed_volumes),
    ("trash_bytes", "File data of the volumes in the trash, before replication", |summary| {
        summary.trashed_bytes
    }),
];

/// Registers them. They have samples only in a process that runs the metadata service.
pub(super) fn register(registry: &mut Registry, report: &Report) {
    let summary = report.metadata.as_ref().map(|metadata| &metadata.snapshots);
    let partition: Labels = vec![("partition".to_string(), "0".to_string())];
    for (name, help, value) in GAUGES {
        let gauge = Family::<Labels, Gauge>::default();
        summary.inspect(|summary| _ = gauge.get_or_create(&partition).set(value(summary) as i64));
        registry.register(name, help, gauge);
    }
    let purged = Family::<Labels, Counter>::default();
    summary.inspect(|summary| _ = purged.get_or_create(&partition).inc_by(summary.purged_early));
    registry.register(
        "trash_purged_early",
        "Volumes that left the trash early because space was short",
        purged,
    );
}
