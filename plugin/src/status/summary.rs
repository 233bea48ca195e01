//! The sentences that open the output of `holdfast status`.

use std::collections::BTreeSet;

use status::admin::PlacementReport;
use status::node_access::NodeAccessReport;
use status::{MetadataReport, ReplicaState, Report};
use types::ByteSize;

use crate::text::{count, escaped, time};

/// The summary, with `causes` and other problems before statistics. Each line ends with a newline.
pub(super) fn summary(report: &Report, causes: &str) -> String {
    let Report { version, pid, state, uptime_seconds, starts, .. } = report;
    let mut text = format!(
        "holdfast {version} (process {pid}), {state}, up for {uptime_seconds} s, start number {starts}\n"
    );
    text.push_str(causes);
    text.push_str(&notices(report));
    text.extend(report.data.readability.as_ref().map(readability_text));
    text.extend(report.metadata.as_ref().map(metadata_text));
    text.extend(
        report.metadata.as_ref().and_then(|metadata| metadata.node_access.as_deref()).map(access_text),
    );
    text.extend(report.bucket.as_ref().map(crate::bucket::status_text));
    text.extend(report.volume_backups.as_ref().map(crate::volume_backup::summary::status_text));
    text.push_str(&process_text(report));
    text
}

/// Why the server is not ready, and what else an administrator should know first.
fn notices(report: &Report) -> String {
    let mut text = String::new();
    let placement = report.placement.clone().unwrap_or_default();
    let paused = report.scrub.as_ref().filter(|scrub| scrub.paused);
    let paused = paused.map(|_| "the scrub is paused; `holdfast scrub resume` continues it".to_string());
    let no_disks = (report.placement.is_some() && report.disks.is_empty())
        .then(|| "the cluster has no disks yet; start `holdfast agent` on each storage node".to_string());
    let old = Some(&report.data.repacking_waits_for).filter(|nodes| !nodes.is_empty());
    let old = old.map(|nodes| {
        format!("repacking waits for the upgrade of the clients on {}", status::text::listed(nodes))
    });
    let tolerance = report.survival().map(|survival| format!("fault tolerance: {survival}"));
    for line in
        [report.why.clone(), follower_notice(report), no_disks, tolerance, zones(&placement), paused, old]
            .into_iter()
            .flatten()
    {
        text.push_str(&format!("{}\n", escaped(&line)));
    }
    text
}

/// The feature level, blocked files, and the space that backups, files and snapshots use.
fn metadata_text(metadata: &MetadataReport) -> String {
    let protection =
        metadata.backup_protection.and_then(crate::backup::protection::summary).map(|line| line + "\n");
    let size = metadata.data_size.filter(|size| size.stored_bytes > 0).map(|size| {
        let (logical, stored) = (ByteSize(size.logical_bytes), ByteSize(size.stored_bytes));
        let parts = Some(size.parts).filter(|parts| parts.total() > 0);
        let parts = parts.map(|parts| format!("used space: {parts}\n")).unwrap_or_default();
        format!("{logical} of file data takes {stored} on the disks\n{parts}")
    });
    let kept = Some(kept_text(&metadata.snapshots));
    let copies = metadata.disk_copies.as_ref().map(|copies| match &copies.cause {
        Some(cause) => format!("{}: {}\n", copies.summary(), escaped(cause)),
        None => format!("{}\n", copies.summary()),
    });
    let (level, slow) = (level_text(metadata), Some(slow_disks_text(metadata)));
    [level, slow, blocked_text(metadata), copies, protection, size, kept].into_iter().flatten().collect()
}

/// How nodes are limited to their volumes, and which have lately asked for others.
fn access_text(access: &NodeAccessReport) -> String {
    let mut text = match access.mode {
        None => format!("node access: join tokens limit {}", count(access.limited.len() as u64, "node")),
        Some(_) if access.is_audit() => "node access: only audited".to_owned(),
        Some(_) => "node access: enforced".to_owned(),
    };
    if let Some(wait) = access.enforcement_waits_for {
        text.push_str(&format!(" until {}", wait.until()));
    }
    if !access.exempt.is_empty() {
        text.push_str(&format!(", except on {}", escaped(&status::text::listed(&access.exempt))));
    }
    text.push('\n');
    let outcome = if access.is_audit() { "would refuse" } else { "refused" };
    for refusal in &access.refusals {
        let age = status::text::span(refusal.age_seconds);
        text.push_str(&format!("{outcome} {age} ago: {}\n", escaped(&refusal.to_string())));
    }
    text
}

/// The threads, memory, certificate and holder of the process.
fn process_text(report: &Report) -> String {
    let mut text = String::new();
    text.extend(report.sizing.map(|sizing| {
        let (budget, resident) = (ByteSize(sizing.memory_budget_bytes), ByteSize(sizing.resident_bytes));
        format!("{} threads, memory budget {budget}, resident {resident}\n", sizing.threads)
    }));
    if let Some(certificate) = &report.certificate {
        // Warnings are part of `why`.
        if certificate.warnings.is_empty() {
            text.push_str(&format!("certificate valid until {}\n", time(certificate.expires)));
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
    text
}

/// If the report comes from a follower, a sentence that refers the user to the leader.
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
    let survival = placement.survival.as_deref();
    let crowded = survival.and_then(|survival| survival.crowded_zone.as_ref()).map(ToString::to_string);
    let verdict = match (placement.survives_zone_loss?, survival.and_then(|survival| survival.zone)) {
        (false, _) => "some data has all its copies in one zone and would not survive its loss",
        (true, Some(true)) => "all data survives the loss of any one zone",
        (true, Some(false)) => {
            crowded.as_deref().unwrap_or("the loss of a zone could cost the metadata its quorum now")
        }
        (true, None) => {
            "the file data survives the loss of any one zone, but it is not known whether the metadata does"
        }
    };
    let verdict = match &placement.stretch {
        Some(stretch) => {
            format!("stretch mode, with the witness in zone {}; {verdict}", stretch.witness.name)
        }
        None => verdict.to_owned(),
    };
    Some(format!("zones {}: {verdict}", zones.into_iter().collect::<Vec<_>>().join(", ")))
}

/// Says why an installation is below the feature level that its process supports. Servers outside set 0 do not know why.
fn level_text(metadata: &MetadataReport) -> Option<String> {
    let MetadataReport { feature_level, supported_level, level_blockers, replicas, .. } = metadata;
    let why = match metadata.rollback_seconds {
        Some(left) => format!("a rollback stays possible for {}", ::status::text::span(left)),
        None if level_blockers.is_empty() => {
            "the leader raises it once all metadata replicas and agents support it".to_string()
        }
        None => level_blockers.join("; "),
    };
    (feature_level < supported_level && (!replicas.is_empty() || metadata.rollback_seconds.is_some()))
        .then(|| format!("feature level {feature_level} of {supported_level}: {why}\n"))
}

/// The slow disks under the metadata. Those that hang are among the problems of the report.
fn slow_disks_text(metadata: &MetadataReport) -> String {
    let slow =
        metadata.disks().into_iter().filter(|disk| !disk.is_hung()).filter_map(|disk| disk.to_problem());
    slow.map(|problem| crate::text::escaped(&problem.message) + "\n").collect()
}

/// The files of shared volumes that wait for the replay of a lost mount's intents, or for a mount to store its writes.
fn blocked_text(metadata: &MetadataReport) -> Option<String> {
    let files = metadata.leases.blocked_files;
    let advice =
        "a shared mount of release 0.3 or later must replay them, and needs working disks with free space";
    let lost = (files > 0)
        .then(|| format!("{} blocked by the synced writes of a lost mount: {advice}", count(files, "file")));
    let stalled = metadata
        .leases
        .late_holders
        .iter()
        .filter(|holder| holder.outcome.is_none() && holder.stalled_files > 0);
    let stalled = stalled.map(|holder| {
        let (files, volume, node) = (count(holder.stalled_files, "file"), &holder.volume, &holder.node);
        format!("{files} of {volume} blocked until {node} has stored its writes; `holdfast doctor` says more")
    });
    lost.into_iter().chain(stalled).map(|line| escaped(&line) + "\n").reduce(|all, line| all + &line)
}

/// The files and snapshots that cannot be read, misplaced data, and what the leader has not checked.
fn readability_text(all: &status::damage::Readability) -> String {
    let damaged = all.volumes.iter().map(|volume| format!("{volume}; `holdfast fsck` lists the files"));
    let reasons = all.may_return.iter().map(|why| format!("missing data may return: {why}"));
    let backups = status::damage::DamagedBackup::summaries(&all.backups).map(|(_, summary)| summary);
    let has_damage = !all.volumes.is_empty() || !all.backups.is_empty();
    let checked = all.checked_at.filter(|_| has_damage).map(time);
    let age = checked.map(|time| format!("this damage is as of {time}; `holdfast fsck` checks it now"));
    let gap = all.gap().map(|what| format!("not checked: {what}"));
    let misplaced = (all.misplaced_volumes > 0).then(|| {
        let (volumes, names) = (count(all.misplaced_volumes, "volume"), status::text::listed(&all.misplaced));
        format!("some data of {volumes} ({names}) is on the wrong node or class; `holdfast doctor` says why")
    });
    damaged
        .chain(backups)
        .chain(reasons)
        .chain(age)
        .chain(misplaced)
        .chain(gap)
        .map(|line| escaped(&line) + "\n")
        .collect()
}

/// The space that snapshots and the trash hold, and the schedules that fail.
fn kept_text(summary: &status::snapshot::SnapshotSummary) -> String {
    let mut text = String::new();
    if summary.snapshots > 0 || summary.held_bytes > 0 {
        let (held, snapshots) = (ByteSize(summary.held_bytes), count(summary.snapshots, "snapshot"));
        text.push_str(&format!("{held} held only by {snapshots}; see `holdfast snapshot list`\n"));
    }
    if summary.trashed_volumes > 0 {
        let (bytes, volumes) = (ByteSize(summary.trashed_bytes), count(summary.trashed_volumes, "volume"));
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
