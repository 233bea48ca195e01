//! Metrics of the data before and after erasure coding, compression and deduplication.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use status::Report;

use super::Labels;

/// Registers them. They have samples only in the process that leads the metadata service.
pub(super) fn register(registry: &mut Registry, report: &Report) {
    let size = report.metadata.as_ref().and_then(|metadata| metadata.data_size);
    let partition: Labels = vec![("partition".to_string(), "0".to_string())];
    for (name, help, bytes) in [
        (
            "logical_bytes",
            "File data of all volumes, as applications see it",
            size.map(|size| size.logical_bytes),
        ),
        (
            "stored_bytes",
            "Disk space that all copies and shards of the volumes take",
            size.map(|size| size.stored_bytes),
        ),
    ] {
        let gauge = Family::<Labels, Gauge>::default();
        bytes.inspect(|bytes| _ = gauge.get_or_create(&partition).set(*bytes as i64));
        registry.register(name, help, gauge);
    }
    let parts = Family::<Labels, Gauge>::default();
    for (part, bytes) in size.iter().flat_map(|size| size.parts.named()) {
        parts.get_or_create(&vec![("part".to_string(), part.to_string())]).set(bytes as i64);
    }
    let help = "Used disk space by what it holds: files, snapshots, trash, holds, dead, overhead or pending";
    registry.register("space_bytes", help, parts);
}
