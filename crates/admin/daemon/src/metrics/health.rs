//! Metrics that the alerts read: leadership, replicas, the states of disks, and the intervals of backups and scrubs.

use prometheus_client::registry::Unit;
use status::partitions::{PartitionReport, PartitionState, PartitionsReport};
use status::{DiskState, ReplicaReport, ReplicaState, Report};

use super::Gauges;

const DISK_STATES: [DiskState; 4] = [DiskState::Ok, DiskState::Filling, DiskState::Away, DiskState::Failed];

/// Registers the gauges. A process without metadata has none of them.
pub(super) fn register(gauges: &mut Gauges<'_>, report: &Report) {
    let Some(metadata) = &report.metadata else { return };
    let is_leader = report.placement.is_some();
    let mut single = |name: &str, help: &str, unit: Option<Unit>, label: &str, value: Option<u64>| {
        gauges.each(name, help, unit, label, value.as_slice(), |value| ("0".to_string(), *value));
    };
    single(
        "raft_leader",
        "1 if this process is the metadata leader",
        None,
        "partition",
        Some(is_leader.into()),
    );
    let help = "Time between scheduled metadata backups; absent without a schedule";
    single(
        "metadata_backup_interval",
        help,
        Some(Unit::Seconds),
        "partition",
        metadata.backup_interval_seconds,
    );
    if let Some(protection) = metadata.backup_protection {
        let help = "Metadata backups whose data compaction and deduplication do not free";
        single("metadata_backups_protected", help, None, "partition", Some(protection.backups));
        let help = "Rewritten data that is kept for metadata backups, before redundancy";
        single("metadata_backup_held", help, Some(Unit::Bytes), "partition", Some(protection.held_bytes));
        let help = "The most data that may be kept for metadata backups";
        single(
            "metadata_backup_held_limit",
            help,
            Some(Unit::Bytes),
            "partition",
            Some(protection.limit_bytes),
        );
        let help = "1 while the data of metadata backups is not compacted or deduplicated, for lack of space";
        single(
            "metadata_backup_rewrites_paused",
            help,
            None,
            "partition",
            Some(protection.rewrites_paused.into()),
        );
    }
    if let Some(copies) = &metadata.disk_copies {
        let help = "Up-to-date copies of the metadata on the data disks; absent if it needs none";
        single("metadata_disk_copies", help, None, "partition", Some(copies.current));
        let help = "Copies that the metadata should have on the data disks";
        single("metadata_disk_copies_wanted", help, None, "partition", Some(copies.wanted));
    }
    let period = report.scrub.as_ref().map(|scrub| scrub.period_seconds);
    single("scrub_period", "Intended time between two scrub passes", Some(Unit::Seconds), "node", period);
    if is_leader {
        replicas(gauges, &metadata.all_servers());
        partitions(gauges, metadata.partitions.as_ref().map_or(&[], |all| &all.partitions));
        if let Some(all) = &metadata.partitions {
            servers(gauges, all);
        }
        disks(gauges, report);
    }
}

fn replicas(gauges: &mut Gauges<'_>, replicas: &[ReplicaReport]) {
    let mut gauge = |name: &str, help: &str, value: fn(&ReplicaReport) -> Option<u64>| {
        // While a replica is replaced, two IDs have the same address.
        let labels = |one: &ReplicaReport| {
            vec![("address".to_string(), one.address.clone()), ("id".to_string(), one.id.clone())]
        };
        let samples: Vec<_> = replicas.iter().filter_map(|one| Some((labels(one), value(one)?))).collect();
        gauges.each_labelled(name, help, None, &samples, Clone::clone);
    };
    gauge("raft_replica_up", "1 if the replica responds to the leader", |one| {
        Some((one.state != ReplicaState::Away).into())
    });
    gauge("raft_replica_lag_entries", "Log entries that the replica lacks", |one| one.behind);
    gauge("raft_replica_stuck", "1 if the replica responds, but does not catch up", |one| {
        Some(one.is_stuck().into())
    });
    gauge("raft_replica_short_of_space", "1 if the filesystem of the replica is nearly full", |one| {
        Some(one.short_of_space.into())
    });
}

fn partitions(gauges: &mut Gauges<'_>, partitions: &[PartitionReport]) {
    let mut gauge = |name: &str, help: &str, value: fn(&PartitionReport) -> u64| {
        gauges.each_labelled(name, help, None, partitions, |one| {
            (vec![("partition".to_string(), one.number.to_string())], value(one))
        });
    };
    gauge("metadata_partition_up", "0 while a partition that is in use has no leader", |one| {
        (one.state != PartitionState::Unavailable).into()
    });
    gauge("metadata_partition_volumes", "Volumes in the partition", |one| one.volumes);
    gauge("metadata_partition_applied_entries", "Log entries that the partition has applied", |one| {
        one.applied
    });
}

fn servers(gauges: &mut Gauges<'_>, report: &PartitionsReport) {
    let Some(servers) = &report.servers else { return };
    let all: Vec<_> =
        servers.sets.iter().flat_map(|set| set.servers.iter().map(move |one| (set.number, one))).collect();
    let help = "1 if the metadata server calls the leader of set 0";
    gauges.each_labelled("metadata_server_up", help, None, &all, |(set, one)| {
        let labels = vec![("address".to_string(), one.address.clone()), ("set".to_string(), set.to_string())];
        (labels, u64::from(one.up))
    });
    let help = "The set of servers that stores the partition";
    gauges.each_labelled("metadata_partition_set", help, None, &report.partitions, |one| {
        (vec![("partition".to_string(), one.number.to_string())], u64::from(one.set))
    });
    let help = "Moves of partitions between sets that are running or planned";
    gauges.each("metadata_moves_left", help, None, "partition", &[servers.moves_left], |left| {
        ("0".to_string(), u64::from(*left))
    });
}

fn disks(gauges: &mut Gauges<'_>, report: &Report) {
    let samples: Vec<_> =
        report.disks.iter().flat_map(|disk| DISK_STATES.map(|state| (disk, state))).collect();
    let help = "1 for the state in which the leader sees the disk: ok, filling, away or failed";
    gauges.each_labelled("disk_state", help, None, &samples, |(disk, state)| {
        let labels = vec![
            ("device".to_string(), disk.uuid.to_string()),
            // Not `node`, which many scrape configurations set to the node of the scraped pod.
            ("disk_node".to_string(), disk.node.clone().unwrap_or_default()),
            ("state".to_string(), state.to_string()),
        ];
        (labels, u64::from(disk.state == *state))
    });
}
