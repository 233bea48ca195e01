//! The check of other sites and the replications to them.

use status::finding::Severity::{Failure, Warning};
use status::problem::Code;
use status::replication::{ReplicationReport, ReplicationRole, ReplicationState, SiteReport};
use status::text::{count, span};

use super::Draft;
use super::gateways::not_ready;
use crate::Facts;
use crate::kubernetes::Unready;

/// The reasons for which a resource only repeats what the leader reports.
const FROM_LEADER: [&str; 4] = ["Unreachable", "SplitBrain", "Stalled", "Degraded"];

const SKIPS: &str = "skips files";
const SKIPS_ADVICE: &str = "fix the cause, and the files are sent again; before you delete a damaged file, look for its \
                            earlier version at the other site";

pub(super) fn replication(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    let report = facts.leader().and_then(|leader| leader.replication.as_ref());
    let sites = report.iter().flat_map(|report| &report.sites);
    let sites = sites.filter_map(|site| Some((site.spec.name.as_str(), of_site(facts, site)?)));
    let unready = facts.kubernetes.map_or(&[][..], |all| &all.unready_sites);
    found.extend(merged(facts, sites.collect(), "Site", unready));

    let all = || report.iter().flat_map(|report| &report.replications);
    let behind = all().filter_map(|one| Some((one.spec.name.as_str(), progress(facts, one)?)));
    let unready = facts.kubernetes.map_or(&[][..], |all| &all.unready_replications);
    found.extend(merged(facts, behind.collect(), "Replication", unready));
    found.extend(all().filter_map(|one| skipped(facts, one)));
    found.extend(all().filter_map(|one| conflicts(facts, one)));
    found.extend(all().filter_map(|one| warning(facts, one)));
}

/// Combines the leader's problems, by name, with the resources of `kind` that are not ready.
///
/// A resource replaces the leader's warning if it knows more. For example, the operator pauses a replication whose claim has
/// lost its label, and the advice to resume it would not help.
fn merged(
    facts: &Facts<'_>,
    mut of_leader: Vec<(&str, Draft)>,
    kind: &str,
    unready: &[Unready],
) -> Vec<Draft> {
    let mut found = Vec::new();
    for one in unready {
        if !FROM_LEADER.contains(&one.reason.as_str()) || of_leader.iter().all(|(name, _)| *name != one.name)
        {
            of_leader.retain(|(name, problem)| *name != one.name || problem.severity == Failure);
            found.extend(facts.kubernetes.map(|kubernetes| not_ready(kubernetes, kind, one)));
        }
    }
    found.extend(of_leader.into_iter().map(|(_, problem)| problem));
    found
}

fn of_site(facts: &Facts<'_>, SiteReport { spec, link }: &SiteReport) -> Option<Draft> {
    let (summary, advice) = match link.connected {
        true => ("needs attention", "fix the cause, and check the link again"),
        false => ("is unreachable", "check that both replicators run and can reach each other's port"),
    };
    Some(Draft {
        code: Code::SiteLink,
        severity: Warning,
        summary: format!("site {} {summary}", spec.name),
        cause: link.message.clone()?,
        advice: advice.into(),
        command: facts.holdfast("site list"),
        claims: Vec::new(),
    })
}

fn progress(facts: &Facts<'_>, one: &ReplicationReport) -> Option<Draft> {
    let behind = match one.lag_seconds {
        Some(lag) => format!("is {} behind, and its objective is {}", span(lag), span(one.spec.rpo_seconds)),
        None => "has not completed its first transfer".to_owned(),
    };
    let (severity, summary, advice, command) = match one.state {
        ReplicationState::SplitBrain
            if matches!(one.role, ReplicationRole::Arbiter | ReplicationRole::Member) =>
        {
            (
                Failure,
                "has diverged",
                "if a site was restored, first delete the files that its fsck lists; then resync both sites",
                "resync",
            )
        }
        // The suggested command must not choose which site gives way.
        ReplicationState::SplitBrain => (
            Failure,
            "has diverged",
            "decide which site's data to keep; promote it with --force if it is the secondary, and resync the other site",
            "status",
        ),
        ReplicationState::Degraded => (Warning, SKIPS, SKIPS_ADVICE, "status"),
        ReplicationState::Stalled if one.rpo_met => {
            (Warning, "is stalled", "fix the cause; the transfer then resumes", "status")
        }
        _ if one.rpo_met => return None,
        ReplicationState::Paused => (Warning, behind.as_str(), "resume it", "resume"),
        _ if one.message.is_some() => {
            (Warning, behind.as_str(), "fix the cause; the transfer then resumes", "status")
        }
        _ => (Warning, behind.as_str(), "wait, or raise the bandwidth or the objective", "status"),
    };
    let is_split = one.state == ReplicationState::SplitBrain;
    Some(Draft {
        code: if is_split { Code::SplitBrain } else { Code::ReplicationBehind },
        severity,
        summary: format!("replication {} {summary}", one.spec.name),
        cause: one.message.clone().unwrap_or_else(|| "the changes are still being transferred".into()),
        advice: advice.into(),
        command: facts.holdfast(&format!("replication {command} {}", one.spec.name)),
        claims: claims(facts, one),
    })
}

/// The skipped files of a replication whose state is about something else.
fn skipped(facts: &Facts<'_>, one: &ReplicationReport) -> Option<Draft> {
    Some(Draft {
        code: Code::ReplicationBehind,
        severity: Warning,
        summary: format!("replication {} {SKIPS}", one.spec.name),
        cause: one.skipped.clone().filter(|_| one.state != ReplicationState::Degraded)?,
        advice: SKIPS_ADVICE.into(),
        command: facts.holdfast(&format!("replication status {}", one.spec.name)),
        claims: claims(facts, one),
    })
}

fn conflicts(facts: &Facts<'_>, one: &ReplicationReport) -> Option<Draft> {
    (one.conflicts > 0).then(|| Draft {
        code: Code::Conflicts,
        severity: Warning,
        summary: format!("replication {} has {}", one.spec.name, count(one.conflicts, "unresolved conflict")),
        cause: "both sites changed the same files; the later versions won, and the others were kept".into(),
        advice: "review and resolve each conflict".into(),
        command: facts.holdfast("conflict list"),
        claims: claims(facts, one),
    })
}

fn warning(facts: &Facts<'_>, one: &ReplicationReport) -> Option<Draft> {
    Some(Draft {
        code: Code::SecondaryTooSmall,
        severity: Warning,
        summary: format!("a failover of replication {} would land on a smaller volume", one.spec.name),
        cause: one.warning.clone()?,
        advice: "resize the volume at the secondary".into(),
        command: facts.holdfast(&format!("replication status {}", one.spec.name)),
        claims: claims(facts, one),
    })
}

fn claims(facts: &Facts<'_>, one: &ReplicationReport) -> Vec<String> {
    facts.claims(|claim| one.spec.volumes.contains(&claim.volume))
}
