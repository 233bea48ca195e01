//! `holdfast status`: queries the server that runs on a data directory, or the metadata leader on Kubernetes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use daemon::data_dir::{admin_socket, check_data_dir, lock_holder};
use daemon::runtime::on_this_thread;
use daemon::{admin_client, routes, starting};
use status::admin::{NodeReport, NodeState, PlacementReport};
use status::{DataReport, DiskState, MetadataReport, MountReport, ReplicaReport, ReplicaState, Report};
use types::ByteSize;

use crate::args::StatusArgs;
use crate::job::job_table;
use crate::links::link_table;
use crate::node::node_table;
use crate::output::{print, print_line};
use crate::server::Server;
use crate::table::Table;
use crate::text::{escaped, span};

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// Prints the status of the server. Fails if none is running, or if it is still starting.
pub fn run(args: &StatusArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let status = match server.data() {
        Some(data) => runtime.block_on(ask_text(data))?,
        None => Status::Serving(runtime.block_on(server.get(routes::STATUS))?),
    };
    let (text, code) = match status {
        Status::Serving(text) => (text, ExitCode::SUCCESS),
        Status::Starting(text) => (text, ExitCode::FAILURE),
    };
    if args.json {
        // The response is not parsed: a newer server may report fields that this binary does not know.
        print_line(admin_api::exact::add(&text))?;
    } else {
        let report = admin_client::read_report(&text)?;
        print(for_people(&report))?;
        if report.data.readability.is_some_and(|all| !all.volumes.is_empty()) {
            for file in runtime.block_on(crate::check::known_files(&server)) {
                print_line(crate::damage::line(&file, crate::damage::by_volume))?;
            }
        }
    }
    Ok(code)
}

/// The status of the server that runs on a data directory. Fails if it is still starting.
pub async fn ask(data: &Path) -> anyhow::Result<Report> {
    match ask_text(data).await? {
        Status::Serving(text) => admin_client::read_report(&text),
        Status::Starting(_) => bail!(not_serving(data).await),
    }
}

/// A status document, by the socket that it came from.
enum Status {
    Serving(String),
    Starting(String),
}

async fn ask_text(data: &Path) -> anyhow::Result<Status> {
    check_data_dir(data)?;
    let socket = admin_socket(data);
    let asking = async {
        if let Some(text) = starting::ask(data).await {
            return Ok(Status::Starting(text));
        }
        match admin_client::ask(&socket, routes::STATUS).await {
            Err(error) if !admin_client::is_served(&socket).await => {
                Err(error.context(not_serving(data).await))
            }
            answer => answer.map(Status::Serving),
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap_or_else(|_| {
        bail!(
            "the process on {} is running, but did not answer within {PATIENCE:?}; check its log",
            data.display()
        )
    })
}

/// Explains why the admin socket of a data directory is not served.
pub async fn not_serving(data: &Path) -> String {
    let starting = starting::ask(data).await.and_then(|text| admin_client::read_report(&text).ok()?.why);
    let dir = data.display();
    match (starting, lock_holder(data)) {
        (Some(step), _) => format!("the process on {dir} is still starting: {step}"),
        (None, Some(pid)) => format!(
            "process {pid} is using {dir}, but is not serving: it is starting or stopping, or is an offline command such \
             as `holdfast fsck`; check its log"
        ),
        (None, None) => {
            format!("no `holdfast up`, `agent` or `metadata serve` is running on {dir}; start it first")
        }
    }
}

/// Formats disks as a table, with their nodes in a cluster and their paths otherwise.
pub fn disk_table(report: &Report) -> Table {
    let disks = &report.disks;
    let drain = |disk| match &report.placement {
        Some(placement) if placement.draining_disks.contains(disk) => ",draining",
        Some(placement) if placement.drained_disks.contains(disk) => ",drained",
        _ => "",
    };
    let has_nodes = disks.iter().any(|disk| disk.node.is_some());
    let place: &[&str] = if has_nodes { &["NODE", "PATH"] } else { &["PATH"] };
    let mut table =
        Table::new(&[&["DISK", "STATE", "DATA", "FREE", "WITHHELD", "FRAGMENTS"][..], place].concat());
    for disk in disks {
        let is_here = disk.state != DiskState::Away;
        // Agents of release 0.1 do not report their counters.
        let is_counted =
            disk.fragments > 0 || is_here && (disk.node.is_none() || disk.free_bytes >= disk.data_bytes);
        let stats = [
            disk.uuid.to_string(),
            format!("{}{}", disk.state, drain(&disk.uuid)),
            ByteSize(disk.data_bytes).to_string(),
            known(is_here || disk.free_bytes > 0, ByteSize(disk.free_bytes)),
            known(is_counted, ByteSize(disk.withheld_bytes)),
            known(is_counted, disk.fragments),
        ];
        let node = has_nodes.then(|| disk.node.clone().unwrap_or_default());
        let path = disk.device.clone().unwrap_or_else(|| disk.path.display().to_string());
        table.row(stats.into_iter().chain(node).chain([known(!path.is_empty(), path)]));
    }
    table
}

/// Formats metadata replicas as a table.
pub fn replica_table(replicas: &[ReplicaReport]) -> Table {
    let mut table = Table::new(&["REPLICA", "ADDRESS", "STATE", "BEHIND"]);
    for replica in replicas {
        let behind = replica.behind.map_or("-".to_string(), |entries| format!("{entries} entries"));
        table.row([replica.id.clone(), replica.address.clone(), replica.state.to_string(), behind]);
    }
    table
}

/// A value, or a dash if this process does not know it.
fn known(is_known: bool, value: impl ToString) -> String {
    if is_known { value.to_string() } else { "-".to_string() }
}

fn copies_text(copies: u64) -> String {
    if copies == 1 { "1 copy".to_string() } else { format!("{copies} copies") }
}

/// What a metadata replica that is not the leader cannot tell, and where to ask instead.
pub fn follower_notice(report: &Report) -> Option<String> {
    // Only the leader runs the scrub.
    let replicas = &report.metadata.as_ref().filter(|_| report.scrub.is_none())?.replicas;
    let leader = replicas.iter().find(|replica| replica.state == ReplicaState::Leads);
    let at = leader.map_or(String::new(), |leader| format!(" at {}", leader.address));
    Some(format!("this replica does not know the state of disks or jobs; run the command on the leader{at}"))
}

/// The zones, and whether the loss of one is survived. `None` with fewer than two zones.
fn zones(placement: &PlacementReport) -> Option<String> {
    let zones: BTreeSet<&str> =
        placement.nodes.iter().map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    let verdict = match placement.survives_zone_loss? {
        true => "all data survives the loss of any one zone",
        false => "some data has all its copies in one zone and would not survive its loss",
    };
    Some(format!("zones {}: {verdict}", zones.into_iter().collect::<Vec<_>>().join(", ")))
}

/// Says why a cluster is below the feature level that its process supports. One machine raises its level on demand.
fn level_text(metadata: &MetadataReport) -> Option<String> {
    let MetadataReport { feature_level, supported_level, level_blockers, replicas, .. } = metadata;
    let why = match level_blockers.is_empty() {
        true => "the leader raises it once all metadata replicas and agents support it".to_string(),
        false => level_blockers.join("; "),
    };
    (feature_level < supported_level && !replicas.is_empty())
        .then(|| format!("feature level {feature_level} of {supported_level}: {why}\n"))
}

/// The files of shared volumes that wait for the replay of a lost mount's intents.
fn blocked_text(metadata: &MetadataReport) -> Option<String> {
    let files = metadata.leases.blocked_files;
    let advice =
        "a shared mount of release 0.3 or later must replay them, and needs working disks with free space";
    (files > 0).then(|| {
        format!(
            "{} blocked by the synced writes of a lost mount: {advice}\n",
            crate::text::count(files, "file")
        )
    })
}

/// The files and snapshots that cannot be read, and what the leader has not checked.
fn readability_text(all: &status::damage::Readability) -> String {
    let damaged = all.volumes.iter().map(|volume| format!("{volume}; `holdfast fsck` lists the files"));
    let reasons = all.may_return.iter().map(|why| format!("missing data may return: {why}"));
    let backups = status::damage::DamagedBackup::summaries(&all.backups).map(|(_, summary)| summary);
    let has_damage = !all.volumes.is_empty() || !all.backups.is_empty();
    let checked = all.checked_at.filter(|_| has_damage).map(crate::text::time);
    let age = checked.map(|time| format!("this damage is as of {time}; `holdfast fsck` checks it now"));
    let gap = all.gap().map(|what| format!("not checked: {what}"));
    damaged.chain(backups).chain(reasons).chain(age).chain(gap).map(|line| escaped(&line) + "\n").collect()
}

/// The space that snapshots and the trash hold, and the schedules that fail.
fn kept_text(summary: &status::snapshot::SnapshotSummary) -> String {
    let mut text = String::new();
    if summary.snapshots > 0 || summary.held_bytes > 0 {
        let (held, snapshots) =
            (ByteSize(summary.held_bytes), crate::text::count(summary.snapshots, "snapshot"));
        text.push_str(&format!("{held} held only by {snapshots}; see `holdfast snapshot list`\n"));
    }
    if summary.trashed_volumes > 0 {
        let (bytes, volumes) =
            (ByteSize(summary.trashed_bytes), crate::text::count(summary.trashed_volumes, "volume"));
        text.push_str(&format!("{bytes} in the trash, in {volumes}; see `holdfast volume list --deleted`\n"));
    }
    text.extend(
        summary
            .failing_schedules
            .iter()
            .map(|why| format!("a scheduled snapshot failed: {}\n", escaped(why))),
    );
    text
}

fn for_people(report: &Report) -> String {
    let mut text = format!(
        "holdfast {} (process {}), {}, up for {} s, start number {}\n",
        report.version, report.pid, report.state, report.uptime_seconds, report.starts
    );
    let placement = report.placement.clone().unwrap_or_default();
    let paused = report.scrub.as_ref().filter(|scrub| scrub.paused);
    let paused = paused.map(|_| "the scrub is paused; `holdfast scrub resume` continues it".to_string());
    let no_disks = (report.placement.is_some() && report.disks.is_empty())
        .then(|| "the cluster has no disks yet; start `holdfast agent` on each storage node".to_string());
    for line in [report.why.clone(), follower_notice(report), no_disks, zones(&placement), paused]
        .into_iter()
        .flatten()
    {
        text.push_str(&format!("{}\n", escaped(&line)));
    }
    text.extend(report.data.readability.as_ref().map(readability_text));
    text.extend(report.metadata.as_ref().and_then(level_text));
    text.extend(report.metadata.as_ref().and_then(blocked_text));
    let protection = report.metadata.as_ref().and_then(|metadata| metadata.backup_protection);
    text.extend(protection.and_then(crate::backup::protection::summary).map(|line| line + "\n"));
    let size =
        report.metadata.as_ref().and_then(|metadata| metadata.data_size).filter(|size| size.stored_bytes > 0);
    text.extend(size.map(|size| {
        format!(
            "{} of file data takes {} on the disks\n",
            ByteSize(size.logical_bytes),
            ByteSize(size.stored_bytes)
        )
    }));
    text.extend(report.metadata.as_ref().map(|metadata| kept_text(&metadata.snapshots)));
    text.extend(report.bucket.as_ref().map(crate::bucket::status_text));
    text.extend(report.sizing.map(|sizing| {
        let (budget, resident) = (ByteSize(sizing.memory_budget_bytes), ByteSize(sizing.resident_bytes));
        format!("{} threads, memory budget {budget}, resident {resident}\n", sizing.threads)
    }));
    if let Some(certificate) = &report.certificate {
        // Warnings are part of `why`.
        if certificate.warnings.is_empty() {
            text.push_str(&format!("certificate valid until {}\n", crate::text::time(certificate.expires)));
        }
        for failure in &certificate.handshake_failures {
            text.push_str(&format!("a connection failed in the last minute: {}\n", escaped(failure)));
        }
    }
    if !report.held {
        text.push_str(
            "the holder process is not running, so the mounts would not survive an engine failure; run \
             the same `holdfast up` command again\n",
        );
    }
    let mut mounts = Table::new(&["VOLUME", "MOUNT", "SIZE", "USED", "INODES", "UNFLUSHED"]);
    for mount in &report.mounts {
        // Only the metadata service knows the size and the usage, and it may be unreachable.
        let is_known = mount.inodes > 0;
        mounts.row([
            mount.volume.clone(),
            mount.dir.display().to_string(),
            known(is_known, ByteSize(mount.limit_bytes)),
            known(is_known, ByteSize(mount.used_bytes)),
            known(is_known, mount.inodes),
            ByteSize(mount.dirty_bytes).to_string(),
        ]);
    }
    let mut cached = Table::new(&["FILE CACHE OF", "FILES", "SIZE", "OPENS"]);
    for mount in report.mounts.iter().filter(|mount| mount.file_cache_files > 0) {
        cached.row([
            mount.volume.clone(),
            mount.file_cache_files.to_string(),
            ByteSize(mount.file_cache_bytes).to_string(),
            mount.file_cache_opens.to_string(),
        ]);
    }
    let DataReport { copies, copies_now, groups, slots_filling, bad_copies, repaired, .. } = &report.data;
    // Only the process that places the data rebuilds and repairs it.
    let repairs = report.scrub.is_some();
    let mut data =
        Table::new(&["DATA", "MIN COPIES", "GROUPS", "FILLING", "COPIED", "BAD COPIES", "REPLACED"]);
    data.row([
        copies_text(*copies),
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
    let disks = disk_table(report);
    let scrub = report.scrub.clone().unwrap_or_default();
    let mut space = Table::new(&["COMPACTED", "PENDING RECLAIM", "SCRUB PASSES", "THIS PASS", "BAD IN PASS"]);
    let sum = |of: fn(&MountReport) -> u64| {
        known(!report.mounts.is_empty(), ByteSize(report.mounts.iter().map(of).sum()))
    };
    space.row([
        sum(|mount| mount.compacted_bytes),
        sum(|mount| mount.to_reclaim_bytes),
        scrub.passes.to_string(),
        ByteSize(scrub.bytes).to_string(),
        scrub.bad.to_string(),
    ]);
    let mut metadata = Table::new(&["METADATA", "LAST BACKUP", "APPLIED", "SYNCED", "LOG USED", "LOG SIZE"]);
    if let Some(service) = &report.metadata {
        metadata.row([
            copies_text(service.copies),
            service.backup_age_seconds.map_or("never".to_string(), |age| format!("{} ago", span(age))),
            service.applied.to_string(),
            service.synced.to_string(),
            ByteSize(service.log_used_bytes).to_string(),
            ByteSize(service.log_bytes).to_string(),
        ]);
    }
    let replicas = report.metadata.as_ref().map_or(&[][..], |service| &service.replicas);
    let network = report.network.clone().unwrap_or_default();
    let mut refused = Table::new(&["REFUSED", "TIMES"]);
    for (why, times) in &report.refused {
        refused.row([why.clone(), times.to_string()]);
    }
    // The table of disks says everything about the other nodes.
    let is_notable = |node: &NodeReport| node.state != NodeState::Active || !node.zone.is_empty();
    // In a cluster, each process has only some of these sections.
    let parts = [
        (!report.mounts.is_empty(), mounts),
        (report.mounts.iter().any(|mount| mount.file_cache_files > 0), cached),
        (
            report.mounts.iter().any(|mount| !mount.owner_quotas.is_empty()),
            crate::quota::owners::summary(&report.mounts),
        ),
        (report.data.groups > 0, data),
        (!report.disks.is_empty(), disks),
        (placement.nodes.iter().any(is_notable), node_table(&placement.nodes)),
        (!placement.jobs.is_empty(), job_table(&placement.jobs)),
        (report.scrub.is_some(), space),
        (report.metadata.is_some(), metadata),
        (!replicas.is_empty(), replica_table(replicas)),
        (!network.links.is_empty(), link_table(&network)),
        (!report.refused.is_empty(), refused),
    ];
    for (_, table) in parts.into_iter().filter(|(is_there, _)| *is_there) {
        text.push_str(&format!("\n{table}"));
    }
    if let Some(partitions) = report.metadata.as_ref().and_then(|metadata| metadata.partitions.as_ref()) {
        text.push_str(&format!("\n{}", crate::partitions::table(partitions)));
    }
    if let Some(sites) = report.replication.as_ref().filter(|sites| !sites.replications.is_empty()) {
        text.push_str(&format!("\n{}", crate::replication::listing(&sites.replications)));
    }
    text
}
