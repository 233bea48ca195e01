//! Checks of file data: its copies, the disks, their space, and corruption.

use std::collections::BTreeSet;

use status::admin::NodeState;
use status::finding::Severity::{Failure, Warning};
use status::overview::Claim;
use status::problem::Code;
use status::text::{count, listed, shell_word};
use status::{DiskReport, DiskState, Report, UpState, released};
use types::ByteSize;

use super::metadata::place_of;
use super::metadata_sets::claims_of_server;
use super::{Draft, Part, failure_if, percent, redundancy};
use crate::Facts;

/// Free space thresholds in percent. Below the first, space is low; below the second, writes are about to fail.
const FREE_PERCENT_LOW: u128 = 20;
const FREE_PERCENT_LEAST: u128 = 5;

pub(super) fn is_unavailable(disk: &&DiskReport) -> bool {
    matches!(disk.state, DiskState::Away | DiskState::Failed)
}

pub(super) fn name_of(disk: &DiskReport) -> String {
    match &disk.node {
        Some(node) => {
            let device = disk.device.as_ref().map(|device| format!(" ({device})")).unwrap_or_default();
            format!("disk {}{device} on {node}", disk.uuid)
        }
        None if disk.path.as_os_str().is_empty() => format!("disk {}", disk.uuid),
        None => format!("disk {}", disk.path.display()),
    }
}

/// The advice and the command for an unavailable disk. Retiring cannot be undone, so it is suggested only for a broken disk.
fn remedy(facts: &Facts<'_>, disk: &DiskReport) -> (String, String) {
    if facts.is_on(disk, NodeState::Removed) {
        let advice =
            "its node was removed; add a node if too few are left, and give up the data that only it had";
        return (advice.into(), facts.holdfast("doctor"));
    }
    let retire = facts.holdfast(&format!("disk fail {}", disk.uuid));
    if disk.hung {
        let advice = "find the cause in the kernel log; the disk returns by itself five minutes after the last hang, or at once if writes need it";
        return (advice.into(), facts.on_node(disk.node.as_deref().unwrap_or("NODE"), "dmesg"));
    }
    if disk.state == DiskState::Failed {
        // Agents of release 0.3 report a hung disk as failed.
        let advice = "read the kernel log of its node: a disk that only hangs returns by itself; retire a broken one, which \
                      rebuilds its data on the others, and replace it";
        return (advice.into(), retire);
    }
    let advice = format!(
        "bring back every disk that is away; if this one is gone for good, retire it with `{retire}`"
    );
    (advice, facts.restart("agent", disk.node.as_deref().unwrap_or("NODE")))
}

fn unavailable_trash(facts: &Facts<'_>, report: &Report) -> Option<Draft> {
    let problem = report.problems.iter().find(|problem| problem.code == Code::TrashUnavailable)?;
    Some(Draft {
        code: problem.code,
        severity: Warning,
        summary: format!(
            "deleted volumes ({}) cannot be restored from the trash",
            problem.subject.as_deref()?
        ),
        cause: "some of their data is only on disks that do not answer; no volume in use needs it".into(),
        advice: "bring those disks back; if they are gone for good, purge these volumes".into(),
        command: facts.holdfast("volume list --deleted"),
        claims: Vec::new(),
    })
}

pub(super) fn copies(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(report) = facts.leader() else { return };
    let data = &report.data;
    found.extend(unavailable_trash(facts, report));
    // The node of a strict volume leaves the state as it is.
    let is_named = report.problems.iter().any(|problem| problem.code == Code::DataUnavailable);
    let is_lost = (report.state == UpState::Failed || is_named) && data.copies_now == 0;
    let placement = report.placement.clone().unwrap_or_default();
    let unavailable = || report.disks.iter().filter(is_unavailable);
    if !is_lost && data.slots_absent + data.slots_filling == 0 && unavailable().next().is_none() {
        let place = match (placement.groups_colocated, placement.survives_zone_loss) {
            (1.., _) => Some("two copies on one node"),
            (0, Some(false)) if data.copies > 1 => Some("all their copies in one zone"),
            _ => None,
        };
        if let Some(place) = place {
            found.push(Draft {
                code: Code::PoorSpread,
                severity: Warning,
                summary: format!("some files have {place}"),
                cause:
                    "disks or zones have changed since the files were written, or there is no room elsewhere"
                        .into(),
                advice: "move the copies apart; add a node if the job makes no progress".into(),
                command: facts.holdfast("disk rebalance --wait"),
                claims: facts.claims(|claim| !has_one_copy(claim)),
            });
            return;
        }
    }
    // A partition that cannot be read and a damaged copy have findings of their own.
    let has_other_cause =
        !data.unread_partitions.is_empty() || data.damaged_copies > 0 && unavailable().next().is_none();
    let is_explained = has_other_cause && data.slots_absent + data.slots_filling == 0;
    if !is_lost && (!data.at_risk || is_explained) {
        return;
    }
    let mut causes = Vec::new();
    if unavailable().next().is_some() {
        causes.push(listed(unavailable().map(|disk| format!("{} is {}", name_of(disk), disk.state))));
    }
    if data.slots_filling > 0 {
        let (done, total) = (ByteSize(data.fill_done_bytes), ByteSize(data.fill_total_bytes));
        causes.push(format!("the rebuild has copied {done} of {total}"));
    }
    if data.slots_stuck > 0 || causes.is_empty() {
        causes.push("there are too few other nodes or disks to hold the missing copies".into());
    }
    let (advice, command) = match unavailable().next() {
        Some(disk) => remedy(facts, disk),
        None if is_lost || (data.slots_filling > 0 && data.unfillable > 0) => (
            "list the files without a good copy; to verify checksums too on one machine, stop `holdfast up` first".into(),
            facts.holdfast("fsck"),
        ),
        None if data.slots_filling > 0 => ("stop no node until the rebuild has finished".into(), facts.holdfast("status")),
        None => ("add a node or a disk, or lower the redundancy of the claims".into(), facts.holdfast("disk list")),
    };
    let do_writes_wait = unavailable().next().is_some() && !redundancy::unwritable(facts).is_empty();
    // A drain accepts that some files have only one copy while its nodes are off.
    let is_planned = unavailable().next().is_some()
        && unavailable().all(|disk| disk.state == DiskState::Away && facts.is_on(disk, NodeState::Drained));
    let summary = match (is_lost, data.groups_on_last_copy) {
        (true, _) => "some files have no reachable copy, so their reads and writes wait",
        _ if do_writes_wait => "some files can be read, but have so few copies that their writes wait",
        (false, 1..) => "some files are down to their last copy",
        (false, 0) => "some files have fewer copies than they should",
    };
    found.push(Draft {
        code: if is_lost { Code::DataUnavailable } else { Code::DataAtRisk },
        severity: failure_if(is_lost || do_writes_wait || (data.groups_on_last_copy > 0 && !is_planned)),
        summary: summary.into(),
        cause: causes.join("; "),
        advice,
        command,
        claims: facts.claims_lacking_copies(failure_if(is_lost)),
    });
}

pub(super) fn unavailable_disks(facts: &Facts<'_>) -> Vec<(Part, Draft)> {
    let mut found = Vec::new();
    for disk in facts.overview.report.iter().flat_map(|report| &report.disks).filter(is_unavailable) {
        let (advice, command) = remedy(facts, disk);
        let (what, cause) = match disk.state {
            _ if disk.hung => ("hangs", "it does not finish its reads or writes, or recently did not"),
            DiskState::Failed => ("has failed", "a write or a flush failed"),
            _ => ("is away", "the disk was removed, or the process that serves it cannot be reached"),
        };
        let draft = Draft {
            code: if disk.state == DiskState::Failed { Code::DiskFailed } else { Code::DiskAway },
            severity: failure_if(disk.state == DiskState::Failed || disk.hung),
            summary: format!("{} {what}", name_of(disk)),
            cause: cause.into(),
            advice,
            command,
            claims: facts.claims_lacking_copies(Warning),
        };
        found.push((Part::Disk(disk.uuid.as_u128()), draft));
    }
    found
}

pub(super) fn disks(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    super::filesystems::slow_disks(facts, found);
    let Some(report) = &facts.overview.report else { return };
    for refused in released::refused_disks(&report.problems, report.why.as_deref()) {
        let node = refused.subject.as_deref().unwrap_or_default();
        found.push(Draft {
            code: Code::DiskRefused,
            severity: Warning,
            summary: format!("a disk on {node} is not used"),
            cause: refused.cause().into(),
            advice: "remove that cause, or take the device out of the configuration, and restart the agent; keep its contents, which may be a last copy".into(),
            command: facts.restart("agent", node),
            claims: Vec::new(),
        });
    }
}

/// A warning if disks with `all` bytes are nearly full, and whether writes are about to fail.
pub fn capacity_warning(free: u64, all: u64) -> Option<(String, bool)> {
    let free_percent = percent(free, all);
    (all > 0 && free_percent < FREE_PERCENT_LOW).then(|| {
        let left = ByteSize(free);
        let message =
            format!("only {free_percent}% of the disk space ({left}) is free; writes will fail when the disks are full");
        (message, free_percent < FREE_PERCENT_LEAST)
    })
}

pub(super) fn space(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(report) = facts.leader() else { return };
    metadata_space(facts, report, found);
    let usable = || report.usable_disks();
    let (free, all) =
        (usable().map(|disk| disk.free_bytes).sum(), usable().map(|disk| disk.data_bytes).sum());
    if let Some((summary, is_full)) = capacity_warning(free, all) {
        let (claims, totals) = (&facts.overview.claims, facts.overview.totals);
        let (used, held) = (ByteSize(totals.used_bytes), ByteSize(totals.reclaimable_bytes));
        let size = report.metadata.as_ref().and_then(|metadata| metadata.data_size);
        let parts = size.map(|size| size.parts).unwrap_or_default();
        let mut cause = match parts.total() {
            0 => format!("before replication, files use {used}, and snapshots and the trash {held}"),
            _ => format!("with all copies, the disks hold {parts}"),
        };
        if let Some(largest) = claims.iter().max_by_key(|claim| claim.used_bytes) {
            cause +=
                &format!("; the largest claim is {} with {}", largest.title(), ByteSize(largest.used_bytes));
        }
        let held_most = claims
            .iter()
            .filter(|claim| claim.reclaimable_bytes > 0)
            .max_by_key(|claim| claim.reclaimable_bytes);
        let words = held_most
            .map_or("volume list".into(), |claim| format!("snapshot list {}", shell_word(&claim.title())));
        let other = if facts.has_away_disks() {
            "bring back the disks that are away"
        } else {
            "choose what to delete"
        };
        let add = format!("add a disk (docs/operate/nodes-and-disks.md#add-a-node-or-a-disk), or {other}");
        let old = &report.data.repacking_waits_for;
        let (advice, command) = match super::filesystems::small_files(facts) {
            _ if !old.is_empty() && parts.dead_bytes > free => (
                format!("upgrade the clients on {}, so that repacking can free the dead bytes", listed(old)),
                facts.holdfast("status"),
            ),
            Some(enlarge) => (enlarge.advice, enlarge.command),
            None => (add, facts.holdfast(&words)),
        };
        found.push(Draft {
            code: Code::LowSpace,
            severity: failure_if(is_full),
            summary,
            cause,
            advice,
            command,
            claims: facts.all_claims(),
        });
        return;
    }
    // A rebalance cannot relieve a class or a node whose volumes may not leave it. The check `placement` reports those.
    let shortages = super::placement::shortages(facts, report);
    let full = usable().filter(|disk| capacity_warning(disk.free_bytes, disk.data_bytes).is_some());
    let full = full.filter(|disk| {
        !disk.node.as_deref().is_some_and(|node| super::filesystems::is_explained(facts, node))
    });
    for disk in full.filter(|disk| !shortages.iter().any(|shortage| shortage.covers(disk))) {
        found.push(Draft {
            code: Code::UnevenDisks,
            severity: Warning,
            summary: format!("{} has only {} free", name_of(disk), ByteSize(disk.free_bytes)),
            cause: format!("the disks are used unevenly: together, they are {}% free", percent(free, all)),
            advice: "even out the disks; if every node needs a copy, add a disk to this one".into(),
            command: facts.holdfast("disk rebalance --wait"),
            claims: facts.all_claims(),
        });
    }
}

fn metadata_space(facts: &Facts<'_>, report: &Report, found: &mut Vec<Draft>) {
    let replicas: Vec<_> = report.metadata.iter().flat_map(status::MetadataReport::all_servers).collect();
    let short = || replicas.iter().filter(|replica| replica.short_of_space);
    let nodes: Vec<&str> = short().map(|replica| place_of(facts, replica)).collect();
    let (severity, summary, cause, claims) = match (report.state, &report.why) {
        (UpState::ReadOnly, Some(why)) => {
            let (summary, claims) = read_only_extent(facts, report);
            (Failure, summary, why.clone(), claims)
        }
        _ if nodes.is_empty() => return,
        _ => (
            Warning,
            "a metadata replica is short of space".to_owned(),
            format!("its filesystem is nearly full on {}", listed(&nodes)),
            short().flat_map(|one| claims_of_server(facts, |server| server.address == one.address)).collect(),
        ),
    };
    found.push(Draft {
        code: if severity == Failure { Code::MetadataReadOnly } else { Code::ReplicaShortOfSpace },
        severity,
        summary,
        cause,
        advice: "free 192 MiB on that filesystem, and 64 MiB for each further partition on it; see \
                 docs/troubleshooting.md#full-metadata-filesystem"
            .into(),
        command: nodes.first().map_or("df -h".into(), |node| facts.on_node(node, "df -h")),
        claims,
    });
}

/// How much of the metadata is read-only, and the claims in that part.
fn read_only_extent(facts: &Facts<'_>, report: &Report) -> (String, Vec<String>) {
    let in_use = report.metadata.as_ref().and_then(|all| all.partitions.as_ref()).map_or(1, |all| all.count);
    let full: Vec<u8> = (0..in_use).filter(|partition| report.is_read_only(*partition)).collect();
    if full.len() == usize::from(in_use) {
        return ("the metadata is read-only; only deletions work".into(), facts.all_claims());
    }
    (
        format!("metadata partition {} is read-only; only deletions work on its volumes", listed(&full)),
        facts.claims(|claim| claim.details.as_ref().is_some_and(|volume| full.contains(&volume.partition))),
    )
}

fn has_one_copy(claim: &Claim) -> bool {
    claim.details.as_ref().is_some_and(|volume| types::copies(&volume.redundancy) == Some(1))
}

/// Reports the copies that are still damaged, and repaired ones until a later pass of the scrub has found none.
pub(super) fn corruption(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(report) = facts.leader() else { return };
    let (scrub, data) = (report.scrub.clone().unwrap_or_default(), &report.data);
    let recent: Vec<_> = data
        .recent_bad_copies
        .iter()
        .filter(|copy| scrub.bad + data.damaged_copies > 0 || Some(copy.at) > scrub.last_pass)
        .collect();
    if scrub.bad + data.damaged_copies == 0 && recent.is_empty() {
        return;
    }
    let volumes: BTreeSet<u32> = recent.iter().map(|copy| copy.volume).collect();
    let claims =
        facts.claims(|claim| claim.details.as_ref().is_some_and(|volume| volumes.contains(&volume.id)));
    // The scrub's count outlives the leader's counters.
    let is_unexplained = scrub.bad > data.bad_copies;
    let is_suspect = |disk: &&DiskReport| {
        recent.iter().any(|copy| copy.disk == disk.uuid) || (is_unexplained && disk.withheld_bytes > 0)
    };
    let disks: Vec<String> = report.disks.iter().filter(is_suspect).map(name_of).collect();
    let source = if disks.is_empty() { "a disk that the leader's log names".into() } else { listed(disks) };
    let fragments = count(scrub.bad.max(recent.len() as u64), "corrupt fragment");
    let verify = "verify all data; if the same disk fails again, replace it with `holdfast disk remove`";
    let (summary, advice, command) = match data.damaged_copies {
        1.. => (
            format!("{} could not be repaired yet", count(data.damaged_copies, "damaged fragment")),
            "bring back any disk that is away or was retired, free space on full disks, and restore the files that stay damaged",
            "fsck",
        ),
        0 if is_unexplained || recent.iter().any(|copy| !copy.repaired) => {
            (format!("found {fragments}; no damage is known now"), verify, "scrub start --wait")
        }
        0 => (format!("found {fragments}; all were repaired from good copies"), verify, "scrub start --wait"),
    };
    found.push(Draft {
        code: Code::Corruption,
        severity: failure_if(data.damaged_copies > 0),
        summary,
        cause: format!("wrong bytes or read errors from {source}"),
        advice: advice.into(),
        command: facts.holdfast(command),
        claims,
    });
}
