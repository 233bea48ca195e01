//! `/metrics`: the figures of the status document and the histograms of the mount, in the OpenMetrics text format.
//!
//! Names are `holdfast_<part>_<what>_<unit>`; docs/reference/metrics.md lists them, and a test compares it with a scrape.

mod bucket;
mod data_size;
mod health;
mod leases;
mod network;
mod owner_quotas;
mod placement;
mod reads;
mod replication;
mod sizing;
mod snapshots;
mod volumes;

use std::collections::BTreeMap;

use fuse::{LATENCY_BOUNDS_US, OpStats};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use status::{DiskState, MetadataReport, MountReport, QuotaReport, Report, UpState};

pub use self::volumes::VolumeUsage;

type Labels = Vec<(String, String)>;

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
        let help = "Latency of FUSE requests, from arrival to reply";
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
    let mut text = String::new();
    match encode(&mut text, &registry) {
        Ok(()) => text,
        // Writing to a string does not fail; an encoder that does is told about, and the scrape is empty.
        Err(error) => {
            tracing::error!(%error, "cannot encode the metrics");
            "# EOF\n".to_string()
        }
    }
}

fn registry(report: &Report) -> Registry {
    let mut registry = Registry::with_prefix("holdfast");
    let bytes = || Some(Unit::Bytes);
    let mut gauges = Gauges { registry: &mut registry };
    let mounts = &report.mounts;
    gauges.each("volume_limit", "Size limit of the volume", bytes(), "volume", mounts, |m| {
        (m.volume.clone(), m.limit_bytes)
    });
    gauges.each("volume_used", "File data stored in the volume", bytes(), "volume", mounts, |m| {
        (m.volume.clone(), m.used_bytes)
    });
    gauges.each("volume_inodes", "Inodes in the volume", None, "volume", mounts, |m| {
        (m.volume.clone(), m.inodes)
    });
    gauges.each("volume_inodes_limit", "Inode limit of the volume", None, "volume", mounts, |m| {
        (m.volume.clone(), m.limit_inodes)
    });
    let help = "Extended attributes, symlink targets and hard links in the volume";
    gauges
        .each("volume_attribute", help, bytes(), "volume", mounts, |m| (m.volume.clone(), m.attribute_bytes));
    let help = "Limit on the attribute bytes of the volume";
    gauges.each("volume_attribute_limit", help, bytes(), "volume", mounts, |m| {
        (m.volume.clone(), m.limit_attribute_bytes)
    });
    gauges.each("client_dirty", "Written bytes not yet flushed to disk", bytes(), "volume", mounts, |m| {
        (m.volume.clone(), m.dirty_bytes)
    });
    gauges.each(
        "client_pending",
        "Metadata changes applied locally but not yet sent",
        None,
        "volume",
        mounts,
        |m| (m.volume.clone(), m.pending_commands),
    );
    let help = "Synced bytes that are in the intent log and not in extents yet";
    gauges.each("client_intent", help, Some(Unit::Bytes), "volume", mounts, |m| {
        (m.volume.clone(), m.intent_bytes)
    });
    gauges.each("client_nodes", "Inodes cached by the client", None, "volume", mounts, |m| {
        (m.volume.clone(), m.nodes)
    });
    let help = "Size of the volume's files in the node's file cache";
    gauges.each("client_file_cache", help, bytes(), "volume", mounts, |m| {
        (m.volume.clone(), m.file_cache_bytes)
    });
    // Metrics are summed over all mounts of a volume.
    let mut locks = BTreeMap::<&str, (u64, u64)>::new();
    for mount in mounts {
        let sums = locks.entry(&mount.volume).or_default();
        *sums = (sums.0 + mount.locks, sums.1 + mount.lock_waits);
    }
    let locks: Vec<_> = locks.into_iter().collect();
    let help = "Lock owners on a shared volume, counted once per file";
    gauges.each("client_locks", help, None, "volume", &locks, |(volume, (held, _))| {
        (volume.to_string(), *held)
    });
    gauges.each("client_lock_waits", "Requests waiting for a lock", None, "volume", &locks, |lock| {
        (lock.0.to_string(), lock.1.1)
    });
    gauges.each(
        "client_flush_failures",
        "Same as holdfast_client_failed_flushes_total",
        None,
        "volume",
        mounts,
        |m| (m.volume.clone(), m.flush_failures),
    );
    gauges.each(
        "client_files_lost",
        "Same as holdfast_client_lost_files_total",
        None,
        "volume",
        mounts,
        |m| (m.volume.clone(), m.lost),
    );
    let quotas: Vec<(Labels, &QuotaReport)> = mounts
        .iter()
        .flat_map(|mount| mount.quotas.iter().map(|quota| (&mount.volume, quota)))
        .map(|(volume, quota)| {
            (vec![("dir".into(), quota.dir.clone()), ("volume".into(), volume.clone())], quota)
        })
        .collect();
    let mut quota = |name: &str, help: &str, unit, value: fn(&QuotaReport) -> Option<u64>| {
        let known: Vec<_> =
            quotas.iter().filter_map(|(labels, quota)| Some((labels.clone(), value(quota)?))).collect();
        gauges.each_labelled(name, help, unit, &known, Clone::clone);
    };
    quota("quota_used", "Bytes used under a directory with a quota", bytes(), |q| Some(q.used_bytes));
    quota("quota_inodes", "Inodes used under a directory with a quota", None, |q| Some(q.inodes));
    quota("quota_limit", "Byte limit of the quota", bytes(), |q| q.limit_bytes);
    quota("quota_inodes_limit", "Inode limit of the quota", None, |q| q.limit_inodes);
    owner_quotas::register(&mut gauges, mounts);
    gauges.each(
        "compaction",
        "Same as holdfast_client_compacted_bytes_total",
        bytes(),
        "volume",
        mounts,
        |m| (m.volume.clone(), m.compacted_bytes),
    );
    gauges.each(
        "reclaim_waiting",
        "Unreferenced bytes waiting to be freed",
        bytes(),
        "volume",
        mounts,
        |m| (m.volume.clone(), m.to_reclaim_bytes),
    );
    let scrub: Vec<_> = report.scrub.iter().collect();
    let node = |value: u64| ("0".to_string(), value);
    gauges.each("scrub_bad", "Bad copies found by the latest scrub", None, "node", &scrub, |s| node(s.bad));
    gauges.each("scrub_passes", "Same as holdfast_scrub_finished_passes_total", None, "node", &scrub, |s| {
        node(s.passes)
    });
    gauges.each("scrub_read", "Bytes read by the current scrub", bytes(), "node", &scrub, |s| node(s.bytes));
    let disks = &report.disks;
    gauges.each("disk_data", "Capacity of the disk for file data", bytes(), "device", disks, |d| {
        (d.uuid.to_string(), d.data_bytes)
    });
    gauges.each("disk_free", "Free space on the disk for file data", bytes(), "device", disks, |d| {
        (d.uuid.to_string(), d.free_bytes)
    });
    gauges.each("disk_fragments", "Fragments on the disk", None, "device", disks, |d| {
        (d.uuid.to_string(), d.fragments)
    });
    gauges.each("disk_failed", "1 if the disk failed or is away", None, "device", disks, |d| {
        (d.uuid.to_string(), u64::from(matches!(d.state, DiskState::Failed | DiskState::Away)))
    });
    let data = [&report.data];
    let all = |value: u64| ("all".to_string(), value);
    gauges.each("data_copies", "Lowest number of copies of any file", None, "groups", &data, |d| {
        all(d.copies_now)
    });
    let checked = report.data.readability.as_ref().filter(|all| all.checked_at.is_some());
    let unreadable = checked.iter().flat_map(|all| {
        [("lost", all.lost_files), ("missing", all.missing_files), ("unavailable", all.unavailable_files)]
    });
    let unreadable: Vec<_> = unreadable.collect();
    gauges.each(
        "data_unreadable_files",
        "Files that cannot be read in full",
        None,
        "fault",
        &unreadable,
        |one| (one.0.to_string(), one.1),
    );
    let (help, checked) = ("Snapshots with files that cannot be read in full", Vec::from_iter(checked));
    gauges.each("data_damaged_snapshots", help, None, "groups", &checked, |one| all(one.damaged_snapshots));
    gauges.each(
        "data_at_risk",
        "1 if files lack copies or have two copies on one node",
        None,
        "groups",
        &data,
        |d| all(u64::from(d.at_risk)),
    );
    gauges.each(
        "data_slots_absent",
        "Placement group slots whose disk is away",
        None,
        "groups",
        &data,
        |d| all(d.slots_absent),
    );
    gauges.each("data_slots_filling", "Placement group slots being rebuilt", None, "groups", &data, |d| {
        all(d.slots_filling)
    });
    gauges.each("data_fill_done", "Bytes copied to the slots being rebuilt", bytes(), "groups", &data, |d| {
        all(d.fill_done_bytes)
    });
    gauges.each(
        "data_fill_total",
        "Bytes that those slots lacked when their rebuilds began",
        bytes(),
        "groups",
        &data,
        |d| all(d.fill_total_bytes),
    );
    gauges.each(
        "data_bad_copies",
        "Same as holdfast_data_found_bad_copies_total",
        None,
        "groups",
        &data,
        |d| all(d.bad_copies),
    );
    gauges.each("data_reclaimed", "Same as holdfast_data_freed_extents_total", None, "groups", &data, |d| {
        all(d.reclaimed)
    });
    gauges.each(
        "data_repaired",
        "Same as holdfast_data_replaced_bad_copies_total",
        None,
        "groups",
        &data,
        |d| all(d.repaired),
    );
    let raft: Vec<_> = report.metadata.iter().collect();
    let voter = |value: u64| ("0".to_string(), value);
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
    gauges.each("raft_log_used", "Used space in the Raft log", bytes(), "partition", &raft, |m| {
        voter(m.log_used_bytes)
    });
    gauges.each("raft_log_size", "Size of the Raft log", bytes(), "partition", &raft, |m| voter(m.log_bytes));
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
    placement::register(&mut gauges, report);
    health::register(&mut gauges, report);
    volumes::register_mounts(&mut gauges, mounts);
    let ages: Vec<u64> = raft.iter().filter_map(|m| m.backup_age_seconds).collect();
    let help = "Age of the last metadata backup of this process; absent before the first";
    gauges.each("metadata_backup_age", help, Some(Unit::Seconds), "partition", &ages, |age| voter(*age));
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
        registry.register("certificate_warning", help, warning);
    }
    report.sizing.iter().for_each(|report| sizing::register(&mut registry, report));
    counters(&mut registry, report);
    registry.register(
        "starts",
        "Number of starts with this data directory",
        ConstCounter::new(report.starts),
    );
    let ready = Gauge::<i64>::default();
    ready.set(i64::from(report.state == UpState::Ready));
    registry.register("ready", "1 if the process is ready for reads and writes", ready);
    registry
}

/// Registers the counters. Most also exist as gauges under another name, for older dashboards.
fn counters(registry: &mut Registry, report: &Report) {
    leases::register(registry, report);
    report.network.iter().for_each(|report| network::register(registry, report));
    reads::register(registry);
    snapshots::register(registry, report);
    data_size::register(registry, report);
    report.bucket.iter().for_each(|report| bucket::register(registry, report));
    report.replication.iter().for_each(|report| replication::register(registry, report));
    let mut counter =
        |name: &str, help: &str, unit: Option<Unit>, label: &str, counts: Vec<(String, u64)>| {
            let family = Family::<Labels, Counter>::default();
            for (value, count) in counts {
                family.get_or_create(&vec![(label.to_string(), value)]).inc_by(count);
            }
            match unit {
                Some(unit) => registry.register_with_unit(name, help, unit, family),
                None => registry.register(name, help, family),
            }
        };
    let refused = report.refused.iter().map(|(why, count)| (why.clone(), *count)).collect();
    let help = "Connections and calls from other nodes that were refused";
    counter("rpc_refused", help, None, "reason", refused);
    let mounts = |count: fn(&MountReport) -> u64| {
        report.mounts.iter().map(|mount| (mount.volume.clone(), count(mount))).collect()
    };
    let help = "Bytes read from the mounts, without those that the kernel had cached";
    counter("volume_read", help, Some(Unit::Bytes), "volume", mounts(|m| m.read_bytes));
    counter(
        "volume_written",
        "Bytes written to the mounts",
        Some(Unit::Bytes),
        "volume",
        mounts(|m| m.written_bytes),
    );
    counter(
        "volume_operations",
        "Requests that the mounts have answered",
        None,
        "volume",
        mounts(|m| m.operations),
    );
    counter("client_failed_flushes", "Failed flushes", None, "volume", mounts(|m| m.flush_failures));
    counter("client_intents", "Syncs served by the intent log", None, "volume", mounts(|m| m.intents));
    let help = "Lookups of a file's map that waited for the metadata service";
    counter("client_map_misses", help, None, "volume", mounts(|m| m.map_misses));
    let help = "Bytes fetched by read-ahead";
    counter("client_read_ahead", help, Some(Unit::Bytes), "volume", mounts(|m| m.read_ahead_bytes));
    let help = "Bytes fetched by read-ahead and discarded without being read";
    counter(
        "client_read_ahead_unused",
        help,
        Some(Unit::Bytes),
        "volume",
        mounts(|m| m.read_ahead_unused_bytes),
    );
    let help = "Opens served by the node's file cache";
    counter("client_file_cache_opens", help, None, "volume", mounts(|m| m.file_cache_opens));
    let help = "Files that lost unflushed writes";
    counter("client_lost_files", help, None, "volume", mounts(|m| m.lost));
    let help = "Times that a fenced shared mount has resumed in a new session";
    counter("client_resumes", help, None, "volume", mounts(|m| m.resumes));
    let help = "Bytes rewritten by compaction";
    counter("client_compacted", help, Some(Unit::Bytes), "volume", mounts(|m| m.compacted_bytes));
    let passes = report.scrub.iter().map(|scrub| ("0".to_string(), scrub.passes)).collect();
    counter("scrub_finished_passes", "Completed scrub passes", None, "node", passes);
    let data = |count: u64| vec![("all".to_string(), count)];
    counter(
        "data_found_bad_copies",
        "Bad copies found since startup",
        None,
        "groups",
        data(report.data.bad_copies),
    );
    counter(
        "data_replaced_bad_copies",
        "Bad copies repaired since startup",
        None,
        "groups",
        data(report.data.repaired),
    );
    counter(
        "data_freed_extents",
        "Unreferenced extents freed since startup",
        None,
        "groups",
        data(report.data.reclaimed),
    );
    let raft = |count: fn(&MetadataReport) -> u64| {
        report.metadata.iter().map(|metadata| ("0".to_string(), count(metadata))).collect()
    };
    counter(
        "raft_applied_entries",
        "Log entries applied to the metadata",
        None,
        "partition",
        raft(|m| m.applied),
    );
    counter(
        "raft_synced_entries",
        "Applied log entries synced to disk",
        None,
        "partition",
        raft(|m| m.synced),
    );
    let help = "Sessions fenced after a node failure or evicted manually";
    counter("sessions_fenced", help, None, "partition", raft(|m| m.fenced_sessions));
    let help = "Scheduled metadata backups that failed since startup";
    counter("metadata_backup_failures", help, None, "partition", raft(|m| m.backup_failures));
}

#[cfg(test)]
mod tests;
