//! The counters of mounts, stored data and the metadata service. Most also exist as gauges under another name, for older
//! dashboards.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};
use status::partitions::ReplicaCounters;
use status::{MetadataReport, MountReport, Report};
use store::{DiskId, fragments_listed};

use super::Labels;

pub(super) fn register(registry: &mut Registry, report: &Report) {
    let refused = report.refused.iter().map(|(why, count)| (why.clone(), *count)).collect();
    let help = "Connections and calls from other nodes that were refused";
    counter(registry, "rpc_refused", help, None, "reason", refused);
    of_mounts(registry, report);
    of_data(registry, report);
    of_metadata(registry, report);
}

fn counter(
    registry: &mut Registry,
    name: &str,
    help: &str,
    unit: Option<Unit>,
    label: &str,
    counts: Vec<(String, u64)>,
) {
    let family = Family::<Labels, Counter>::default();
    for (value, count) in counts {
        family.get_or_create(&vec![(label.to_string(), value)]).inc_by(count);
    }
    match unit {
        Some(unit) => registry.register_with_unit(name, help, unit, family),
        None => registry.register(name, help, family),
    }
}

fn of_mounts(registry: &mut Registry, report: &Report) {
    let mounts = |count: fn(&MountReport) -> u64| {
        report.mounts.iter().map(|mount| (mount.volume.clone(), count(mount))).collect()
    };
    let help = "Bytes read from the mounts, without those that the kernel had cached";
    counter(registry, "volume_read", help, Some(Unit::Bytes), "volume", mounts(|m| m.read_bytes));
    counter(
        registry,
        "volume_written",
        "Bytes written to the mounts",
        Some(Unit::Bytes),
        "volume",
        mounts(|m| m.written_bytes),
    );
    counter(
        registry,
        "volume_operations",
        "Requests that the mounts have answered",
        None,
        "volume",
        mounts(|m| m.operations),
    );
    counter(
        registry,
        "client_failed_flushes",
        "Failed flushes",
        None,
        "volume",
        mounts(|m| m.flush_failures),
    );
    counter(
        registry,
        "client_intents",
        "Syncs served by the intent log",
        None,
        "volume",
        mounts(|m| m.intents),
    );
    let help = "Lookups of a file's map that waited for the metadata service";
    counter(registry, "client_map_misses", help, None, "volume", mounts(|m| m.map_misses));
    let help = "Bytes fetched by read-ahead";
    counter(registry, "client_read_ahead", help, Some(Unit::Bytes), "volume", mounts(|m| m.read_ahead_bytes));
    let help = "Bytes fetched by read-ahead and discarded without being read";
    counter(
        registry,
        "client_read_ahead_unused",
        help,
        Some(Unit::Bytes),
        "volume",
        mounts(|m| m.read_ahead_unused_bytes),
    );
    let help = "Opens served by the node's file cache";
    counter(registry, "client_file_cache_opens", help, None, "volume", mounts(|m| m.file_cache_opens));
    let help = "Reads served by the memory cache of a shared mount";
    counter(registry, "client_memory_cache_hits", help, None, "volume", mounts(|m| m.memory_cache_hits));
    let help = "Reads that the memory cache could not serve entirely";
    counter(registry, "client_memory_cache_misses", help, None, "volume", mounts(|m| m.memory_cache_misses));
    let help = "Files that lost unflushed writes";
    counter(registry, "client_lost_files", help, None, "volume", mounts(|m| m.lost));
    let help = "Times that a fenced shared mount has resumed in a new session";
    counter(registry, "client_resumes", help, None, "volume", mounts(|m| m.resumes));
    let help = "Bytes rewritten by compaction";
    counter(registry, "client_compacted", help, Some(Unit::Bytes), "volume", mounts(|m| m.compacted_bytes));
}

fn of_data(registry: &mut Registry, report: &Report) {
    let passes = report.scrub.iter().map(|scrub| ("0".to_string(), scrub.passes)).collect();
    counter(registry, "scrub_finished_passes", "Completed scrub passes", None, "node", passes);
    let own = report.disks.iter().filter(|disk| disk.node.is_none());
    let listed = own.map(|disk| (disk.uuid.to_string(), fragments_listed(DiskId(disk.uuid.into_bytes()))));
    let help = "Index entries that listings of a disk of this process have returned since startup";
    counter(registry, "disk_fragments_listed", help, None, "device", listed.collect());
    let data = |count: u64| vec![("all".to_string(), count)];
    counter(
        registry,
        "data_found_bad_copies",
        "Bad copies found since startup",
        None,
        "groups",
        data(report.data.bad_copies),
    );
    counter(
        registry,
        "data_replaced_bad_copies",
        "Bad copies repaired since startup",
        None,
        "groups",
        data(report.data.repaired),
    );
    counter(
        registry,
        "data_freed_extents",
        "Unreferenced extents freed since startup",
        None,
        "groups",
        data(report.data.reclaimed),
    );
    counter(
        registry,
        "data_repacked",
        "Data that repacking has copied since startup, before redundancy",
        Some(Unit::Bytes),
        "groups",
        data(report.data.repacked_bytes),
    );
}

fn of_metadata(registry: &mut Registry, report: &Report) {
    let raft = |count: fn(&MetadataReport) -> u64| {
        report.metadata.iter().map(|metadata| ("0".to_string(), count(metadata))).collect()
    };
    counter(
        registry,
        "raft_applied_entries",
        "Log entries applied to the metadata",
        None,
        "partition",
        raft(|m| m.applied),
    );
    counter(
        registry,
        "raft_synced_entries",
        "Applied log entries synced to disk",
        None,
        "partition",
        raft(|m| m.synced),
    );
    let help = "Metadata rows looked up or scanned since startup";
    counter(registry, "metadata_rows_read", help, None, "partition", raft(|m| m.rows_read));
    let replicas = |count: fn(&ReplicaCounters) -> u64| {
        let all = report.metadata.iter().flat_map(|metadata| &metadata.counters);
        all.map(|replica| (replica.partition.to_string(), count(replica))).collect()
    };
    let help = "Commands that this process has applied to a partition since startup";
    counter(registry, "metadata_applied_commands", help, None, "partition", replicas(|r| r.applied_commands));
    let help = "Size of the applied commands in the partition's Raft log";
    let bytes = replicas(|r| r.command_bytes);
    counter(registry, "metadata_command", help, Some(Unit::Bytes), "partition", bytes);
    let help = "Sessions fenced after a node failure or evicted manually";
    counter(registry, "sessions_fenced", help, None, "partition", raft(|m| m.fenced_sessions));
    let help = "Scheduled metadata backups that failed since startup";
    counter(registry, "metadata_backup_failures", help, None, "partition", raft(|m| m.backup_failures));
}
