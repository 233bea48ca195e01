//! The words for an outage that an administrator has caused: its storage nodes are drained, or removed.

use status::admin::NodeState;
use status::overview::Claim;
use status::text::{listed, shell_word};

use super::impact::Impact;
use super::outage::PAGE;
use crate::Facts;
use crate::checks::Draft;
use crate::checks::outages::{Outage, Scope, stretch};

/// The storage nodes of an outage, if all of them are in this state. Otherwise it is empty.
pub(super) fn nodes_in<'a>(facts: &Facts<'_>, outage: &Outage<'a>, state: NodeState) -> Vec<&'a str> {
    let nodes = Vec::from_iter(outage.nodes.iter().copied().filter(|node| facts.node_state(node).is_some()));
    let is_meant = !outage.disks.is_empty() && nodes.iter().all(|node| facts.node_state(node) == Some(state));
    if is_meant { nodes } else { Vec::new() }
}

/// Rewords the finding if the nodes are drained.
pub(super) fn note_drain(facts: &Facts<'_>, outage: &Outage<'_>, draft: &mut Draft) {
    let nodes = nodes_in(facts, outage, NodeState::Drained);
    if nodes.is_empty() || stretch(facts).is_some_and(|stretch| stretch.is_link_cut) {
        return;
    }
    let (what, them) = match outage.scope {
        Scope::Zone(zone) => (format!("zone {zone}"), "its nodes"),
        _ => (format!("node {}", listed(&nodes)), "the node"),
    };
    let (undrain, gone) = match facts.kubernetes {
        Some(_) => ("kubectl uncordon", "kubectl delete node"),
        None => ("holdfast node undrain", "holdfast node remove"),
    };
    draft.summary = format!("{what} is down for maintenance");
    draft.cause = format!("drained, and then stopped: {}", listed(&nodes));
    draft.advice = format!(
        "after the work, start {them} and run `{undrain}`; for a node that is gone for good, run `{gone}`"
    );
    draft.command = facts.holdfast("node list");
}

/// Rewords the finding if the nodes are removed. `has_only_copy` tells that some data is nowhere else.
pub(super) fn note_removal(
    facts: &Facts<'_>,
    outage: &Outage<'_>,
    impact: &Impact<'_>,
    has_only_copy: bool,
    draft: &mut Draft,
) {
    let nodes = nodes_in(facts, outage, NodeState::Removed);
    let (Some(report), false) = (facts.leader(), nodes.is_empty()) else { return };
    let lost = facts.overview.claims.iter().filter(|claim| impact.has_lost(claim));
    let (strict, partly): (Vec<&Claim>, Vec<&Claim>) = lost.partition(|claim| claim.has_strict_locality());
    let titles = |claims: &[&Claim]| listed(claims.iter().map(|claim| claim.title()));
    let (mut steps, mut command) = (Vec::new(), None);
    if !partly.is_empty() {
        steps.push(format!(
            "give up the lost files of {} ({PAGE}#when-the-last-copy-is-lost)",
            titles(&partly)
        ));
        command = Some("fsck".to_owned());
    }
    if let Some(first) = strict.first() {
        let is_mounted = facts.kubernetes.is_none() && strict.iter().any(|claim| !claim.mounts.is_empty());
        let names = titles(&strict);
        steps.push(match facts.kubernetes {
            Some(_) => format!("delete and purge {names} (docs/use/databases.md#replace-a-lost-member)"),
            None if is_mounted => format!("evict the sessions of {names}, then delete and purge {names}"),
            None => format!("delete and purge {names}"),
        });
        let describe = format!("volume describe {}", shell_word(&first.title()));
        command = Some(if is_mounted { "session list".to_owned() } else { describe });
    }
    if has_only_copy && steps.is_empty() && !facts.overview.claims.iter().any(Claim::waits_for_disks) {
        steps.push("purge the deleted volumes whose data is lost".to_owned());
        command = Some("volume list --deleted".to_owned());
    }
    if impact.has_degraded_claims() && report.data.slots_stuck > 0 {
        steps.push(format!("add a node for the missing copies ({PAGE}#add-a-node-or-a-disk)"));
    } else if steps.is_empty() || report.data.slots_filling > 0 {
        steps.push("stop no other node until the rebuild has finished".to_owned());
    }
    if !outage.replicas.is_empty() {
        steps.push(format!("replace each lost metadata replica ({PAGE}#metadata-replicas)"));
    }
    draft.summary = match nodes.as_slice() {
        [node] => format!("node {node} was removed"),
        _ => format!("nodes {} were removed", listed(&nodes)),
    };
    draft.cause =
        "an administrator has given up the disks there; if they return after all, so does their data".into();
    draft.advice = steps.join("; ");
    draft.command = facts.holdfast(command.as_deref().unwrap_or("node list"));
}
