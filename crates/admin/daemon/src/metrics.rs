//! `/metrics`: the figures of the status document and the histograms of the mount, in the OpenMetrics text format.
//!
//! Names are `holdfast_<part>_<what>_<unit>`; docs/reference/metrics.md lists them, and a test compares it with a scrape.

mod activity;
mod bucket;
mod counters;
mod data_size;
mod health;
mod leases;
mod metadata_disks;
mod mounts;
mod network;
mod node_access;
mod owner_quotas;
mod placement;
mod raft;
mod reads;
mod replication;
mod sizing;
mod snapshots;
mod storage;
mod volume_backups;
mod volumes;

use fuse::{LATENCY_BOUNDS_US, OpStats};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use status::problem::Code;
use status::{Report, UpState};

pub use self::volumes::VolumeUsage;
use crate::activity::Activity;

type Labels = Vec<(String, String)>;

/// The last line of a scrape.
const END: &str = "# EOF\n";

/// The operations of each volume's mount, as counted up to a scrape.
#[derive(Debug)]
struct Operations(Vec<(String, Vec<OpStats>)>);

impl Collector for Operations {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let all = || self.0.iter().flat_map(|(volume, stats)| stats.iter().map(move |f| (volume, f)));
        let seen = || all().filter(|(_, f)| f.succeeded > 0 || !f.failed.is_empty());
        let labels = |volume: &String, stats: &OpStats| -> Labels {
            vec![("op".into(), stats.kind.name().into()), ("volume".into(), volume.clone())]
        };
        let help = "Latency of FUSE requests, from arrival to reply, without waits for limits";
        let mut family = encoder.encode_descriptor(
            "fuse_op_duration",
            help,
            Some(&Unit::Seconds),
            MetricType::Histogram,
        )?;
        for (volume, stats) in seen() {
            let bounds = LATENCY_BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(stats.latency).collect();
            let count = stats.latency.iter().sum();
            let labels = labels(volume, stats);
            let mut one = family.encode_family(&labels)?;
            one.encode_histogram::<Labels>(stats.total_us as f64 / 1e6, count, &buckets, None)?;
        }
        let help = "FUSE requests that returned an error";
        let mut family = encoder.encode_descriptor("fuse_op_errors", help, None, MetricType::Counter)?;
        for (volume, stats) in seen() {
            for (errno, count) in &stats.failed {
                let mut labels = labels(volume, stats);
                labels.push(("result".into(), types::Errno(*errno).to_string()));
                family.encode_family(&labels)?.encode_counter::<Labels, _, f64>(count, None)?;
            }
        }
        Ok(())
    }
}

/// Gauges of one scrape, by name.
struct Gauges<'a> {
    registry: &'a mut Registry,
}

impl Gauges<'_> {
    fn each<T>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        label: &str,
        of: &[T],
        value: impl Fn(&T) -> (String, u64),
    ) {
        self.each_labelled(name, help, unit, of, |item| {
            let (label_value, number) = value(item);
            (vec![(label.to_string(), label_value)], number)
        });
    }

    fn each_labelled<T>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        of: &[T],
        value: impl Fn(&T) -> (Labels, u64),
    ) {
        let family = Family::<Labels, Gauge>::default();
        for item in of {
            let (labels, number) = value(item);
            family.get_or_create(&labels).set(i64::try_from(number).unwrap_or(i64::MAX));
        }
        match unit {
            Some(unit) => self.registry.register_with_unit(name, help, unit, family),
            None => self.registry.register(name, help, family),
        }
    }
}

/// The OpenMetrics text of a scrape: the status document, what each volume's mount counted, and on the leader the usage
/// of all volumes.
pub fn text(report: &Report, operations: Vec<(String, Vec<OpStats>)>, usage: &[VolumeUsage]) -> String {
    let mut registry = registry(report);
    volumes::register_usage(&mut Gauges { registry: &mut registry }, usage);
    registry.register_collector(Box::new(Operations(operations)));
    encoded(&registry)
}

/// The scrape of a gateway: its `own` metrics, and those of its reads, its cache and its limits.
pub fn text_of_gateway(own: &str, activity: &Activity) -> String {
    let mut registry = Registry::with_prefix("holdfast");
    reads::register(&mut registry);
    activity::register(&mut registry, activity.read_cache.as_ref(), &activity.volumes);
    own.strip_suffix(END).unwrap_or(own).to_owned() + &encoded(&registry)
}

fn encoded(registry: &Registry) -> String {
    let mut text = String::new();
    match encode(&mut text, registry) {
        Ok(()) => text,
        // Writing to a string does not fail; an encoder that does is told about, and the scrape is empty.
        Err(error) => {
            tracing::error!(%error, "cannot encode the metrics");
            END.to_string()
        }
    }
}

fn registry(report: &Report) -> Registry {
    let mut registry = Registry::with_prefix("holdfast");
    let mut gauges = Gauges { registry: &mut registry };
    mounts::register(&mut gauges, &report.mounts);
    storage::register(&mut gauges, report);
    raft::register(&mut gauges, report);
    placement::register(&mut gauges, report);
    health::register(&mut gauges, report);
    node_access::register(&mut gauges, report);
    report.metadata.iter().for_each(|metadata| metadata_disks::register(&mut gauges, metadata));
    volumes::register_mounts(&mut gauges, &report.mounts);
    raft::register_backup_age(&mut gauges, report);
    register_certificate(&mut gauges, report);
    report.sizing.iter().for_each(|report| sizing::register(&mut registry, report));
    leases::register(&mut registry, report);
    report.network.iter().for_each(|report| network::register(&mut registry, report));
    reads::register(&mut registry);
    activity::register(&mut registry, report.read_cache.as_ref(), &report.volumes);
    snapshots::register(&mut registry, report);
    data_size::register(&mut registry, report);
    report.bucket.iter().for_each(|report| bucket::register(&mut registry, report));
    report.replication.iter().for_each(|report| replication::register(&mut registry, report));
    report.volume_backups.iter().for_each(|report| volume_backups::register(&mut registry, report));
    counters::register(&mut registry, report);
    registry.register(
        "starts",
        "Number of starts with this data directory",
        ConstCounter::new(report.starts),
    );
    let volatile = Gauge::<i64>::default();
    volatile.set(report.problems.iter().any(|problem| problem.code == Code::VolatileStorage).into());
    registry.register(
        "volatile_storage",
        "1 if the status warns that data or metadata is stored in memory",
        volatile,
    );
    let slow = Gauge::<i64>::default();
    slow.set(report.problems.iter().filter(|problem| problem.code == Code::DiskSlow).count() as i64);
    registry.register(
        "slow_disks",
        "Data disks of this process that are busy with very few operations",
        slow,
    );
    let ready = Gauge::<i64>::default();
    ready.set(i64::from(report.state == UpState::Ready));
    registry.register("ready", "1 if the process is ready for reads and writes", ready);
    registry
}

fn register_certificate(gauges: &mut Gauges<'_>, report: &Report) {
    let expiries =
        report.certificate.iter().flat_map(|one| [("process", Some(one.expires)), ("ca", one.ca_expires)]);
    let expiries: Vec<_> = expiries.filter_map(|(which, at)| Some((which.to_string(), at?))).collect();
    let help = "When the certificate of this process, or of its CA, expires";
    gauges.each(
        "certificate_expiry_timestamp",
        help,
        Some(Unit::Seconds),
        "certificate",
        &expiries,
        Clone::clone,
    );
    if let Some(certificate) = &report.certificate {
        let warning = Gauge::<i64>::default();
        warning.set(i64::from(!certificate.warnings.is_empty()));
        let help = "1 if the certificate or its CA expires soon, is invalid, or cannot be renewed";
        gauges.registry.register("certificate_warning", help, warning);
    }
}

#[cfg(test)]
mod tests;
