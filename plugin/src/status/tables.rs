//! The tables of `holdfast status`.

use status::admin::{NodeReport, NodeState};
use status::{DataReport, DiskState, MountReport, ReplicaReport, Report};
use types::ByteSize;

use crate::job::job_table;
use crate::links::link_table;
use crate::node::node_table;
use crate::table::Table;
use crate::text::span;

/// The tables that apply to this server, each after an empty line.
pub(super) fn tables(report: &Report) -> String {
    let mut text = String::new();
    let placement = report.placement.clone().unwrap_or_default();
    let replicas = report.metadata.as_ref().map_or(&[][..], |service| &service.replicas);
    let network = report.network.clone().unwrap_or_default();
    // The table of disks says everything about the other nodes.
    let is_notable = |node: &NodeReport| node.state != NodeState::Active || !node.zone.is_empty();
    // In a cluster, each process has only some of these sections.
    let parts = [
        (!report.mounts.is_empty(), mount_table(report)),
        (report.mounts.iter().any(|mount| mount.file_cache_files > 0), file_cache_table(report)),
        (
            report.mounts.iter().any(|mount| !mount.owner_quotas.is_empty()),
            crate::quota::owners::summary(&report.mounts),
        ),
        (report.data.groups > 0, data_table(report)),
        (!report.disks.is_empty(), disk_table(report)),
        (report.space_by_class().len() > 1, class_table(report)),
        (placement.nodes.iter().any(is_notable), node_table(&placement.nodes)),
        (!placement.jobs.is_empty(), job_table(&placement.jobs)),
        (report.scrub.is_some(), space_table(report)),
        (report.metadata.as_ref().is_some_and(|metadata| metadata.copies > 0), metadata_table(report)),
        (!replicas.is_empty(), replica_table(replicas)),
        (!network.links.is_empty(), link_table(&network)),
        (!report.refused.is_empty(), refusal_table(report)),
    ];
    for (_, table) in parts.into_iter().filter(|(is_there, _)| *is_there) {
        text.push_str(&format!("\n{table}"));
    }
    text.push_str(&super::activity::tables(report.read_cache.as_ref(), &report.volumes));
    if let Some(partitions) = report.metadata.as_ref().and_then(|metadata| metadata.partitions.as_ref()) {
        text.push_str(&format!("\n{}", crate::partitions::table(partitions)));
        if let Some(servers) = &partitions.servers {
            text.push_str(&format!("\n{}", crate::servers::table(servers)));
        }
    }
    if let Some(sites) = report.replication.as_ref().filter(|sites| !sites.replications.is_empty()) {
        text.push_str(&format!("\n{}", crate::replication::listing(&sites.replications)));
    }
    text
}

/// The size and usage of each mounted volume.
fn mount_table(report: &Report) -> Table {
    let mut table = Table::new(&["VOLUME", "MOUNT", "SIZE", "USED", "INODES", "UNFLUSHED"]);
    for mount in &report.mounts {
        // Only the metadata service knows the size and the usage, and it may be unreachable.
        let is_known = mount.inodes > 0;
        table.row([
            mount.volume.clone(),
            format!("{}{}", mount.dir.display(), note_on(mount)),
            known(is_known, ByteSize(mount.limit_bytes)),
            known(is_known, ByteSize(mount.used_bytes)),
            known(is_known, mount.inodes),
            ByteSize(mount.dirty_bytes).to_string(),
        ]);
    }
    table
}

/// What is special about a mount.
fn note_on(mount: &status::MountReport) -> &'static str {
    match mount.sync_method.as_str() {
        _ if mount.block => " (block)",
        "close" => " (waits at close)",
        _ => "",
    }
}

/// The mounts that have files in the file cache.
fn file_cache_table(report: &Report) -> Table {
    let mut table = Table::new(&["FILE CACHE OF", "FILES", "SIZE", "OPENS"]);
    for mount in report.mounts.iter().filter(|mount| mount.file_cache_files > 0) {
        table.row([
            mount.volume.clone(),
            mount.file_cache_files.to_string(),
            ByteSize(mount.file_cache_bytes).to_string(),
            mount.file_cache_opens.to_string(),
        ]);
    }
    table
}

/// The copies of file data, and the progress of rebuilds and repairs.
fn data_table(report: &Report) -> Table {
    let DataReport { copies_now, groups, slots_filling, bad_copies, repaired, .. } = &report.data;
    // Only the process that places the data rebuilds and repairs it.
    let repairs = report.scrub.is_some();
    let mut table =
        Table::new(&["DATA", "MIN COPIES", "GROUPS", "FILLING", "COPIED", "BAD COPIES", "REPLACED"]);
    table.row([
        wanted_copies(&report.data),
        copies_now.to_string(),
        groups.to_string(),
        slots_filling.to_string(),
        match slots_filling {
            _ if !repairs => "-".to_string(),
            0 => "-".to_string(),
            _ => format!(
                "{} of {}",
                ByteSize(report.data.fill_done_bytes),
                ByteSize(report.data.fill_total_bytes)
            ),
        },
        known(repairs, bad_copies),
        known(repairs, repaired),
    ]);
    table
}

/// The progress of compaction, reclaim and the scrub.
fn space_table(report: &Report) -> Table {
    let scrub = report.scrub.clone().unwrap_or_default();
    let mut table = Table::new(&["COMPACTED", "PENDING RECLAIM", "SCRUB PASSES", "THIS PASS", "BAD IN PASS"]);
    let sum = |of: fn(&MountReport) -> u64| {
        known(!report.mounts.is_empty(), ByteSize(report.mounts.iter().map(of).sum()))
    };
    table.row([
        sum(|mount| mount.compacted_bytes),
        sum(|mount| mount.to_reclaim_bytes),
        scrub.passes.to_string(),
        ByteSize(scrub.bytes).to_string(),
        scrub.bad.to_string(),
    ]);
    table
}

/// The copies, the last backup and the log of the metadata.
fn metadata_table(report: &Report) -> Table {
    let mut table = Table::new(&["METADATA", "LAST BACKUP", "APPLIED", "SYNCED", "LOG USED", "LOG SIZE"]);
    if let Some(service) = &report.metadata {
        table.row([
            copies_text(service.copies),
            service.backup_age_seconds.map_or("never".to_string(), |age| format!("{} ago", span(age))),
            service.applied.to_string(),
            service.synced.to_string(),
            ByteSize(service.log_used_bytes).to_string(),
            ByteSize(service.log_bytes).to_string(),
        ]);
    }
    table
}

/// The refused requests, counted by reason.
fn refusal_table(report: &Report) -> Table {
    let mut table = Table::new(&["REFUSED", "TIMES"]);
    for (why, times) in &report.refused {
        table.row([why.clone(), times.to_string()]);
    }
    table
}

/// Formats disks as a table, with their nodes in a cluster and their paths otherwise.
pub fn disk_table(report: &Report) -> Table {
    let disks = &report.disks;
    let drain = |disk: &status::DiskReport| match &report.placement {
        Some(placement) if placement.draining_disks.contains(&disk.uuid) => ",draining",
        Some(placement) if placement.drained_disks.contains(&disk.uuid) => ",drained",
        Some(placement) if disk.node.as_ref().is_some_and(|node| placement.avoids(node)) => ",avoided",
        _ => "",
    };
    let has_nodes = disks.iter().any(|disk| disk.node.is_some());
    let place: &[&str] = if has_nodes { &["NODE", "PATH"] } else { &["PATH"] };
    let has_classes = disks.iter().any(|disk| disk.class.is_some());
    let class: &[&str] = if has_classes { &["CLASS"] } else { &[] };
    let mut table =
        Table::new(&[&["DISK", "STATE", "DATA", "FREE", "WITHHELD", "FRAGMENTS"][..], place, class].concat());
    for disk in disks {
        let is_here = disk.state != DiskState::Away;
        // Agents of release 0.1 do not report their counters.
        let is_counted =
            disk.fragments > 0 || is_here && (disk.node.is_none() || disk.free_bytes >= disk.data_bytes);
        let stats = [
            disk.uuid.to_string(),
            format!("{}{}{}", disk.state, if disk.hung { " (hung)" } else { "" }, drain(disk)),
            ByteSize(disk.data_bytes).to_string(),
            known(is_here || disk.free_bytes > 0, ByteSize(disk.free_bytes)),
            known(is_counted, ByteSize(disk.withheld_bytes)),
            known(is_counted, disk.fragments),
        ];
        let node = has_nodes.then(|| disk.node.clone().unwrap_or_default());
        let path = disk.device.clone().unwrap_or_else(|| disk.path.display().to_string());
        let class = has_classes.then(|| known(disk.class.is_some(), disk.class_name()));
        table.row(stats.into_iter().chain(node).chain([known(!path.is_empty(), path)]).chain(class));
    }
    table
}

/// The space of the disks that take data, by device class.
fn class_table(report: &Report) -> Table {
    let mut table = Table::new(&["CLASS", "DISKS", "DATA", "FREE"]);
    for (class, space) in report.space_by_class() {
        let [data, free] = [space.data_bytes, space.free_bytes].map(|bytes| ByteSize(bytes).to_string());
        table.row([class.to_owned(), space.disks.to_string(), data, free]);
    }
    table
}

/// Formats metadata replicas as a table.
pub fn replica_table(replicas: &[ReplicaReport]) -> Table {
    let mut table = Table::new(&["REPLICA", "ADDRESS", "STATE", "BEHIND"]);
    for replica in replicas {
        let behind = replica.behind.map_or("-".to_string(), |entries| format!("{entries} entries"));
        let behind = match replica.lag {
            Some(lag) if replica.behind.is_some() => format!("{behind}, {lag}"),
            Some(lag) => lag.to_string(),
            None => behind,
        };
        table.row([replica.id.clone(), replica.address.clone(), replica.state.to_string(), behind]);
    }
    table
}

/// A value, or a dash if this process does not know it.
fn known(is_known: bool, value: impl ToString) -> String {
    if is_known { value.to_string() } else { "-".to_string() }
}

/// The copies that files should have, as a range if volumes differ.
fn wanted_copies(DataReport { copies, copies_max, .. }: &DataReport) -> String {
    if copies_max > copies { format!("{copies} to {copies_max} copies") } else { copies_text(*copies) }
}

fn copies_text(copies: u64) -> String {
    if copies == 1 { "1 copy".to_string() } else { format!("{copies} copies") }
}

#[cfg(test)]
mod tests {
    use super::{DataReport, wanted_copies};

    #[test]
    fn one_volume_with_one_copy_does_not_speak_for_all() {
        let text =
            |(copies, copies_max)| wanted_copies(&DataReport { copies, copies_max, ..DataReport::default() });
        // Older releases report no maximum.
        assert_eq!([(1, 3), (1, 1), (3, 0)].map(text), ["1 to 3 copies", "1 copy", "3 copies"]);
    }
}
