//! Checks of the metadata service: whether it has answered, its quorum, its backups, and snapshot schedules.

use std::collections::BTreeSet;

use status::backup::BackupProtection;
use status::disk_copies::DiskCopies;
use status::finding::Severity::{Failure, Warning};
use status::partitions::{PartitionReport, PartitionState};
use status::problem::{Code, Problem};
use status::text::{count, listed, shell_word, span};
use status::{ReplicaReport, ReplicaState, UpState, released};

use super::{Draft, Part, failure_if, metadata_sets};
use crate::Facts;
use crate::commands::selector;
use crate::kubernetes::Pod;

/// A scheduled backup is overdue after two intervals and this many seconds.
const BACKUP_GRACE: u64 = 600;

/// The only copy of the metadata should be backed up at least this often, in seconds.
const UNSCHEDULED_AGE_MAX: u64 = 7 * 86_400;

pub(super) fn api(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let (report, mut errors) = (facts.overview.report.as_ref(), facts.overview.errors.clone());
    errors.extend(facts.kubernetes.iter().flat_map(|kubernetes| kubernetes.errors.clone()));
    let has_leader = facts.leader().is_some();
    if has_leader && errors.is_empty() {
        return;
    }
    let own_words = report.filter(|_| !has_leader).and_then(|report| report.why.clone());
    errors.extend(own_words.filter(|why| !errors.iter().any(|error| error.contains(why))));
    let (advice, command) = match facts.kubernetes {
        _ if has_leader => ("remove the cause, and check again", facts.holdfast("doctor")),
        Some(kubernetes) if kubernetes.pods.is_none() => {
            ("check the kubeconfig and its permissions", kubernetes.kubectl("auth can-i --list"))
        }
        Some(kubernetes) if kubernetes.is_empty() => (
            "Holdfast is not installed in this namespace; find the right one, and give it with --namespace",
            "kubectl get clusters.holdfast.io --all-namespaces".into(),
        ),
        Some(kubernetes) if kubernetes.lacks("operator") => {
            ("start the operator; mounted volumes work without it", kubernetes.scale_up("operator"))
        }
        Some(kubernetes) => (
            "fix the other findings first; otherwise read the operator's log",
            kubernetes.kubectl(&format!("logs --tail=50 {}", selector("operator"))),
        ),
        None if report.is_some() => (
            "run `holdfast doctor` on the metadata leader; the status of any replica names it",
            facts.holdfast("status"),
        ),
        None => (
            "start the process if it has stopped; its log says why it does not answer",
            "journalctl --unit 'holdfast*' --lines 50".into(),
        ),
    };
    let summary = match has_leader {
        true => "some facts are missing, so the checks may have overlooked a problem",
        false => "the state of the data is unknown, because there is no report from the metadata leader",
    };
    found.push(Draft {
        code: Code::Incomplete,
        severity: failure_if(!has_leader && report.is_none_or(|report| report.state != UpState::Ready)),
        summary: summary.into(),
        cause: if errors.is_empty() { "the leader was not reached".into() } else { errors.join("; ") },
        advice: advice.into(),
        command,
        claims: Vec::new(),
    });
}

pub(super) fn away_replicas(facts: &Facts<'_>) -> Vec<(Part, Draft)> {
    let mut found = Vec::new();
    let Some(metadata) = facts.metadata() else { return found };
    let away = || metadata.replicas.iter().filter(|replica| replica.state == ReplicaState::Away);
    let voters = metadata.replicas.iter().filter(|replica| replica.state != ReplicaState::Learns).count();
    for replica in away() {
        let node = node_of(facts, replica);
        let command = match (node, facts.kubernetes) {
            (Some(node), _) => facts.restart("metadata", node),
            (None, Some(kubernetes)) => {
                kubernetes.kubectl(&format!("describe pods {}", selector("metadata")))
            }
            (None, None) => facts.restart("metadata", host_of(replica)),
        };
        let cause = format!("the replica on {} does not answer the leader", node.unwrap_or(&replica.address));
        let mut draft = missing_votes(facts, voters - away().count(), voters, cause, command);
        if replica.has_hung_disk() {
            draft.advice = metadata_sets::REPAIR_DISK.into();
            draft.command = facts.holdfast("doctor --check metadata-disks");
        } else if metadata_sets::has_unavailable_partition(metadata, 0) {
            draft.advice = RESTORE_MAJORITY.into();
        }
        found.push((Part::Replica(replica.id.clone()), draft));
    }
    found
}

pub(super) fn quorum(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let Some(metadata) = facts.metadata() else {
        found.extend(by_pods(facts).or_else(|| leaderless(facts)));
        return;
    };
    let is_one_away = metadata.replicas.iter().any(|replica| replica.state == ReplicaState::Away);
    let lacking = || metadata.further_sets().filter(|set| set.servers.iter().any(|server| !server.up));
    found.extend(lacking().map(|set| metadata_sets::away(facts, metadata, set)));
    found.extend(crowded_zone(facts));
    found.extend(metadata_sets::paused(facts, metadata));
    found.extend(metadata_sets::uneven(facts, metadata).or_else(|| metadata_sets::waiting(facts, metadata)));
    // A server that is away is missing from every partition of its set.
    let is_explained = |one: &&PartitionReport| {
        one.state == PartitionState::Serving
            && (one.set == 0 && is_one_away || lacking().any(|set| set.number == one.set))
    };
    let partitions = metadata.partitions.iter().flat_map(|all| &all.partitions);
    found.extend(partitions.filter(|one| !is_explained(one)).filter_map(|one| of_partition(facts, one)));
}

/// With two zones, one of them has to have the majority. Stretch mode has a check of its own.
fn crowded_zone(facts: &Facts<'_>) -> Option<Draft> {
    let placement = facts.leader()?.placement.as_ref().filter(|placement| placement.stretch.is_none())?;
    let crowded = placement.survival.as_ref()?.crowded_zone.as_ref()?;
    let zones = placement.nodes.iter().map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty());
    let zones = BTreeSet::from_iter(zones);
    let advice = match crowded.name.is_empty() {
        true => "set the zones of the nodes that have metadata replicas",
        false => {
            "place three or five replicas so that no zone has a majority of them; see \
                  docs/operate/nodes-and-disks.md#metadata-replicas"
        }
    };
    (zones.len() >= 3).then(|| Draft {
        code: Code::PoorSpread,
        severity: Warning,
        summary: crowded.to_string(),
        cause: format!("the metadata replicas are not spread over the zones {}", listed(&zones)),
        advice: advice.into(),
        command: facts.holdfast("metadata replicas"),
        claims: facts.all_claims(),
    })
}

fn of_partition(facts: &Facts<'_>, partition: &PartitionReport) -> Option<Draft> {
    let problem = partition.to_problem()?;
    let is_down = partition.state == PartitionState::Unavailable;
    let effect = match partition.state {
        PartitionState::Unavailable => "is unavailable; file operations on its volumes wait",
        PartitionState::Starting => "cannot be added yet",
        _ => "lacks a replica",
    };
    Some(Draft {
        code: problem.code,
        severity: failure_if(is_down),
        summary: format!("metadata partition {} {effect}", partition.number),
        cause: problem.message,
        advice: "the log of each replica says why it cannot run the partition; see \
                 docs/operate/partitions.md#when-a-partition-fails"
            .into(),
        command: facts.holdfast("metadata partitions"),
        claims: Vec::new(),
    })
}

fn missing_votes(facts: &Facts<'_>, up: usize, voters: usize, cause: String, command: String) -> Draft {
    let spare = up.checked_sub(voters / 2 + 1);
    let effect = match spare {
        None => "all file operations wait",
        Some(0) => "one more failure stops all file operations",
        Some(_) => "the metadata tolerates one more failure",
    };
    Draft {
        code: if spare.is_none() { Code::NoQuorum } else { Code::ReplicaAway },
        severity: failure_if(spare.is_none()),
        summary: format!("{up} of {voters} metadata replicas are serving; {effect}"),
        cause,
        advice: match spare {
            None => RESTORE_MAJORITY.into(),
            Some(_) => {
                "restart the replica; to replace it, see docs/operate/nodes-and-disks.md#metadata-replicas"
                    .into()
            }
        },
        command,
        claims: facts.all_claims(),
    }
}

const RESTORE_MAJORITY: &str = "start the replicas that are down, and nothing is lost; only if their data is gone, see \
                                docs/troubleshooting.md#lost-metadata-quorum";

/// The quorum as the readiness of the metadata pods shows it.
fn by_pods(facts: &Facts<'_>) -> Option<Draft> {
    let kubernetes = facts.kubernetes.filter(|kubernetes| kubernetes.pods.is_some())?;
    let voters = kubernetes.clusters.iter().flatten().map(|cluster| cluster.voters).max()?;
    let (up, down): (Vec<&Pod>, Vec<&Pod>) = kubernetes
        .pods_of("metadata")
        .filter(|pod| {
            !kubernetes.clusters.iter().flatten().any(|one| one.further_servers.contains(&pod.name))
        })
        .partition(|pod| pod.ready_seconds.is_some() && !kubernetes.is_down(&pod.node));
    let lost: Vec<&str> =
        down.iter().map(|pod| pod.node.as_str()).filter(|node| kubernetes.is_down(node)).collect();
    let describe = kubernetes.kubectl(&format!("describe statefulsets,pods {}", selector("metadata")));
    let (cause, command) = match lost.first() {
        Some(node) => {
            (format!("nodes with a replica are NotReady: {}", listed(&lost)), facts.restart("metadata", node))
        }
        None if down.is_empty() => ("metadata pods are missing".into(), describe),
        None => (format!("pods are not ready: {}", listed(down.iter().map(|pod| &pod.name))), describe),
    };
    (up.len() < voters).then(|| missing_votes(facts, up.len(), voters, cause, command))
}

/// The quorum as a replica without a leader sees it. It does not know which of the others are down.
fn leaderless(facts: &Facts<'_>) -> Option<Draft> {
    let report = facts.overview.report.as_ref().filter(|report| report.state == UpState::Failed)?;
    // With a hung disk it hears no leader, even if there is one.
    let metadata =
        report.metadata.as_ref().filter(|own| !own.disk.as_ref().is_some_and(|disk| disk.is_hung()))?;
    let hosts = listed(metadata.replicas.iter().map(host_of));
    Some(Draft {
        code: Code::NoLeader,
        severity: Failure,
        summary: "this metadata replica has no leader; without one, all file operations wait".into(),
        cause: report.why.clone()?,
        advice: match metadata.replicas.iter().any(ReplicaReport::has_hung_disk) {
            true => format!(
                "repair the metadata disks that hang, and run the command where one of {hosts} is stopped"
            ),
            false => format!("{RESTORE_MAJORITY}; run the command on each of {hosts}"),
        },
        command: "systemctl start holdfast-metadata".into(),
        claims: facts.all_claims(),
    })
}

/// The node of a replica, if the leader knows it.
pub(super) fn node_of<'a>(facts: &Facts<'a>, replica: &ReplicaReport) -> Option<&'a str> {
    let mut nodes = facts.overview.nodes.iter();
    nodes
        .find(|node| node.replica.as_ref().is_some_and(|own| own.id == replica.id))
        .map(|node| node.name.as_str())
}

/// The node of a replica, or else its host.
pub(super) fn place_of<'a>(facts: &Facts<'a>, replica: &'a ReplicaReport) -> &'a str {
    node_of(facts, replica).or(replica.node.as_deref()).unwrap_or(host_of(replica))
}

/// The address of a replica without the port.
pub(super) fn host_of(replica: &ReplicaReport) -> &str {
    replica.address.rsplit_once(':').map_or(&replica.address, |(host, _)| host.trim_matches(['[', ']']))
}

pub(super) fn backup(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let (Some(report), Some(metadata)) = (facts.leader(), facts.metadata()) else { return };
    let schedules = released::schedule_problems(&metadata.snapshots);
    found.extend(schedules.into_iter().map(|problem| failing_schedule(facts, problem)));
    let protection = metadata.backup_protection.filter(|protection| protection.rewrites_paused);
    found.extend(protection.map(|protection| paused_rewrites(facts, protection)));
    let overdue = metadata.disk_copies.as_ref().filter(|copies| copies.is_overdue());
    found.extend(overdue.map(|copies| copies_behind(facts, copies)));
    let (age, back_up) =
        (metadata.backup_age_seconds, facts.holdfast("metadata backup holdfast-metadata.backup"));
    let is_only_copy = report.survival().map_or(metadata.copies, |survival| survival.metadata_copies) <= 1
        && metadata.disk_copies.is_none()
        && report.bucket.is_none()
        && facts.overview.totals.used_bytes > 0
        && !all_volumes_are_backed_up(facts);
    let repair = "make the backup directory writable and give it room; until then, take backups by hand";
    let (cause, advice, command) = match (&metadata.backup_error, metadata.backup_interval_seconds) {
        (Some(error), _) => (format!("the last scheduled backup failed: {error}"), repair, back_up),
        (None, Some(interval)) if age.unwrap_or(report.uptime_seconds) > 2 * interval + BACKUP_GRACE => {
            (format!("a backup is due every {}, but none has finished", span(interval)), repair, back_up)
        }
        (None, None) if is_only_copy && age.is_none_or(|age| age > UNSCHEDULED_AGE_MAX) => (
            "the metadata has one copy, no bucket and no backup schedule; without it, no file can be read"
                .into(),
            "back it up regularly, and keep the backups on another disk",
            facts
                .kubernetes
                .map_or(back_up, |on| on.helm_set("cluster.metadata.backup.hostPath=/var/backups/holdfast")),
        ),
        _ => return,
    };
    found.push(Draft {
        code: Code::BackupAtRisk,
        severity: Warning,
        summary: match age {
            Some(age) => format!("the last backup of the metadata is {} old", span(age)),
            None => "the metadata has no backup".into(),
        },
        cause,
        advice: advice.into(),
        command,
        claims: facts.all_claims(),
    });
}

fn copies_behind(facts: &Facts<'_>, copies: &DiskCopies) -> Draft {
    Draft {
        code: Code::MetadataCopyBehind,
        severity: Warning,
        summary: format!("{}, so it survives fewer lost disks than the data", copies.summary()),
        cause: copies.cause.clone().unwrap_or_default(),
        advice: "bring back, replace or free the disks, and the copies follow; until then, back the metadata up to another disk"
            .into(),
        command: facts.holdfast("metadata backup holdfast-metadata.backup"),
        claims: facts.all_claims(),
    }
}

fn paused_rewrites(facts: &Facts<'_>, protection: BackupProtection) -> Draft {
    Draft {
        code: Code::CompactionPaused,
        severity: Warning,
        summary: "compaction and repacking are paused for the data that metadata backups need".into(),
        cause: format!(
            "they would keep the old copies for {}, and the disks have no room for more of those",
            count(protection.backups, "protected backup")
        ),
        advice:
            "add disks, delete files, or end the protection of old backups with `holdfast metadata release`"
                .into(),
        command: facts.holdfast("metadata backups --protected"),
        claims: Vec::new(),
    }
}

fn failing_schedule(facts: &Facts<'_>, problem: Problem) -> Draft {
    let claim = problem.subject.as_deref().and_then(|volume| facts.overview.claim(volume));
    let title = claim.map(|claim| shell_word(&claim.title())).unwrap_or_default();
    let volume = claim.and_then(|claim| claim.details.as_ref());
    let (advice, words) = match volume
        .filter(|volume| volume.snapshot_limit_bytes.is_some_and(|limit| volume.held_bytes > limit))
    {
        Some(volume) => (
            "delete snapshots, or raise their limit",
            format!("volume set {title} --snapshot-limit {}MiB", volume.held_bytes.div_ceil(1 << 20) * 2),
        ),
        None => ("remove the cause; the schedule continues by itself", format!("snapshot list {title}")),
    };
    Draft {
        code: Code::SnapshotScheduleFailing,
        severity: Warning,
        summary: "a scheduled snapshot was not taken".into(),
        cause: problem.message,
        advice: advice.into(),
        command: facts.holdfast(words.trim_end()),
        claims: claim.iter().map(|claim| claim.title()).collect(),
    }
}

/// Whether each volume with data has a recent volume backup, which needs none of the cluster's metadata.
fn all_volumes_are_backed_up(facts: &Facts<'_>) -> bool {
    let is_recent = |taken| facts.overview.at.saturating_sub(taken) <= UNSCHEDULED_AGE_MAX;
    let mut with_data = facts.overview.claims.iter().filter(|claim| claim.used_bytes > 0).peekable();
    with_data.peek().is_some()
        && with_data.all(|claim| {
            let backups = claim.details.as_ref().and_then(|volume| volume.backups.as_ref());
            backups.and_then(|backups| backups.last_complete).is_some_and(is_recent)
        })
}
