//! Metrics of the threads and the memory of a process.

use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use status::sizing::SizingReport;

pub(super) fn register(registry: &mut Registry, report: &SizingReport) {
    let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
    registry.register("worker_threads", "Number of worker threads", gauge(report.threads));
    let help = "Memory budget for buffers and caches";
    registry.register_with_unit("memory_budget", help, Unit::Bytes, gauge(report.memory_budget_bytes));
    let help = "Resident memory of the process, without accepted writes";
    registry.register_with_unit("memory_resident", help, Unit::Bytes, gauge(report.resident_bytes));
}
