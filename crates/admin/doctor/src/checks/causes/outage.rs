//! The finding of an outage: what is down, and the safest step. No step gives up data before its node is removed.

use status::DiskState;
use status::finding::Severity::Warning;
use status::members::MemberRole;
use status::problem::Code;
use status::text::{count, listed, shell_word, span};

use super::impact::Impact;
use super::{Cause, maintenance};
use crate::Facts;
use crate::checks::data::name_of;
use crate::checks::outages::{Outage, Scope, is_missing};
use crate::checks::{Draft, Observation};

pub(super) const PAGE: &str = "docs/operate/nodes-and-disks.md";

/// `None` if no check has noticed the outage.
pub(super) fn describe(facts: &Facts<'_>, outage: &Outage<'_>, observed: &[Observation]) -> Option<Cause> {
    let impact = Impact::of(facts, outage);
    let explained: Vec<usize> = (0..observed.len()).filter(|at| impact.explains(&observed[*at])).collect();
    let own = || explained.iter().map(|at| &observed[*at]);
    let with = |code: Code| own().map(|one| &one.draft).find(|draft| draft.code == code);
    let first = own().next()?;
    let mut effects = impact.effects(with(Code::DataUnavailable).or(with(Code::DataAtRisk)));
    let (check, mut draft) = match (outage.scope, with(Code::ZoneDown)) {
        (Scope::Zone(zone), Some(stretch)) => {
            effects.insert(0, stretch.cause.clone());
            ("stretch", Draft { cause: of_zone(facts, outage, zone).cause, ..stretch.clone() })
        }
        (Scope::Zone(zone), None) => ("nodes", of_zone(facts, outage, zone)),
        (Scope::Node(node) | Scope::Processes(node), _) => {
            let check = own().map(|one| one.check).find(|check| *check == "nodes").unwrap_or(first.check);
            (check, of_node(facts, outage, node))
        }
        (Scope::Replica, _) => {
            let addresses = listed(outage.replicas.iter().map(|replica| &replica.address));
            let summary = format!("the metadata replica at {addresses} is down");
            let cause = "it does not answer the leader: it has stopped, or its node is off or cut off".into();
            (first.check, Draft { summary, cause, ..first.draft.clone() })
        }
        (Scope::Disks, _) => {
            let disk = with(Code::DiskFailed).or(with(Code::DiskAway))?;
            ("disks", of_disks(facts, outage, disk, impact.has_waiting_claims()))
        }
    };
    maintenance::note_drain(facts, outage, &mut draft);
    // Kubernetes knows why the process does not run.
    if let Some(pod) = with(Code::PodNotRunning) {
        draft.cause = format!("{}: {}", pod.summary, pod.cause);
        (draft.advice, draft.command) = (pod.advice.clone(), pod.command.clone());
    }
    let has_only_copy = with(Code::DataUnavailable).or(with(Code::TrashUnavailable)).is_some();
    maintenance::note_removal(facts, outage, &impact, has_only_copy, &mut draft);
    draft.claims = impact.claims();
    let symptoms = explained.iter().map(|at| (*at, is_described(outage, observed[*at].draft.code))).collect();
    Some(Cause { check, draft, effects, symptoms })
}

/// Whether the finding of an outage says all that a symptom would.
fn is_described(outage: &Outage<'_>, code: Code) -> bool {
    match code {
        Code::NodeSilent | Code::NodeNotReady | Code::PodNotRunning | Code::ResourceNotReady => true,
        Code::DiskAway | Code::DiskFailed | Code::DiskSlow => true,
        Code::DataAtRisk | Code::DataUnavailable | Code::DataUnreadable | Code::MountStalled => true,
        Code::ZoneDown => matches!(outage.scope, Scope::Zone(_)),
        _ => false,
    }
}

fn silence(outage: &Outage<'_>) -> String {
    outage.seconds.map(|seconds| format!(" (no answer for {})", span(seconds))).unwrap_or_default()
}

fn of_zone(facts: &Facts<'_>, outage: &Outage<'_>, zone: &str) -> Draft {
    Draft {
        code: Code::NodeSilent,
        severity: Warning,
        summary: format!("zone {zone} is down{}", silence(outage)),
        cause: format!("these nodes are off or cut off: {}", listed(&outage.nodes)),
        advice: "restore its power or its network; its nodes catch up by themselves".into(),
        command: facts.holdfast("node list"),
        claims: Vec::new(),
    }
}

fn of_node(facts: &Facts<'_>, outage: &Outage<'_>, node: &str) -> Draft {
    let name = |role: &MemberRole| match role {
        MemberRole::Metadata => "metadata replica".to_owned(),
        role => role.to_string(),
    };
    let mut names: Vec<String> = outage.roles.iter().map(name).collect();
    let last = names.pop().unwrap_or_default();
    let (processes, is, does, it) = match names.is_empty() {
        true => (last, "is", "does", "that process has"),
        false => (format!("{} and {last}", names.join(", ")), "are", "do", "those processes have"),
    };
    let is_not_ready = facts.kubernetes.is_some_and(|kubernetes| kubernetes.is_down(node));
    let silence = silence(outage);
    let (summary, cause) = match outage.scope {
        _ if is_not_ready => (
            format!("node {node} is {}{silence}", if outage.roles.is_empty() { "NotReady" } else { "down" }),
            "Kubernetes reports it as NotReady: it is off or cut off, or its kubelet has stopped".to_owned(),
        ),
        Scope::Processes(_) => (
            format!("the {processes} on node {node} {is} down{silence}"),
            format!("the node still answers, so {it} stopped or cannot reach the leader"),
        ),
        _ => (
            format!("node {node} is down{silence}"),
            format!("its {processes} {does} not answer: the node is off or cut off, or {it} stopped"),
        ),
    };
    let has_disks = facts.node_state(node).is_some() || !outage.disks.is_empty();
    let section = match has_disks || !outage.replicas.is_empty() {
        true => "replace-or-remove-a-node",
        false => "remove-a-node-without-disks",
    };
    let advice = match (outage.scope, names.is_empty()) {
        (Scope::Processes(_), true) => "restart it, and it catches up by itself".to_owned(),
        (Scope::Processes(_), false) => "start them, and they catch up by themselves".to_owned(),
        _ => format!(
            "bring the node back, and it catches up by itself; only if it is gone for good, see {PAGE}#{section}"
        ),
    };
    let command = match (outage.roles.as_slice(), facts.kubernetes) {
        _ if is_not_ready => facts.on_node(node, "systemctl restart kubelet"),
        ([role], _) if outage.scope == Scope::Processes(node) => facts.restart(&role.to_string(), node),
        (_, Some(_)) => format!("kubectl describe node {}", shell_word(node)),
        // Unlike a restart, this does no harm if the node is only cut off.
        (roles, None) => {
            let units: Vec<String> = roles.iter().map(|role| format!("holdfast-{role}")).collect();
            facts.on_node(node, &format!("systemctl start {}", units.join(" ")))
        }
    };
    let code = match outage.roles.as_slice() {
        _ if is_not_ready => Code::NodeNotReady,
        [MemberRole::Metadata] => Code::ReplicaAway,
        _ => Code::NodeSilent,
    };
    Draft { code, severity: Warning, summary, cause, advice, command, claims: Vec::new() }
}

/// `first` is the finding of the first disk.
fn of_disks(facts: &Facts<'_>, outage: &Outage<'_>, first: &Draft, has_only_copy: bool) -> Draft {
    let mut draft = first.clone();
    let Some(disk) = outage.disks.first() else { return draft };
    let node = disk.node.as_deref().unwrap_or("NODE");
    if is_missing(disk) {
        draft.cause =
            "the device was removed or cannot be opened, or its process has only just stopped".into();
        if outage.disks.len() > 1 {
            let on_node = disk.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
            draft.summary = format!("{}{on_node} are away", count(outage.disks.len() as u64, "disk"));
            draft.cause = format!("{}: {}", draft.cause, listed(outage.disks.iter().copied().map(name_of)));
        }
        draft.advice = format!(
            "connect what is missing, and restart the process; only if a disk is gone for good, see {PAGE}#when-a-disk-fails"
        );
    } else if disk.state == DiskState::Failed && has_only_copy {
        draft.advice = format!(
            "keep the disk, because some data has no other copy; find the cause in the kernel log, and see \
             {PAGE}#when-the-last-copy-is-lost"
        );
        draft.command = facts.on_node(node, "dmesg");
    }
    draft
}
