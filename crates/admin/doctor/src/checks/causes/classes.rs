//! Why the data of volumes is in another class: theirs is full, has no disks, or is on too few nodes.

use std::collections::{BTreeMap, BTreeSet};

use status::admin::NodeState;
use status::overview::Claim;
use status::problem::Code;
use status::text::listed;
use status::{DiskReport, Report};
use types::VolumeOptions;

use super::Cause;
use super::resources::names_only;
use crate::Facts;
use crate::checks::{Observation, redundancy};

pub(super) fn all(facts: &Facts<'_>, observed: &[Observation]) -> Vec<Cause> {
    let Some(report) = facts.leader() else { return Vec::new() };
    let misplaced = || facts.overview.claims.iter().filter(|claim| is_in_wrong_class(claim));
    let mut by_class = BTreeMap::<&str, Vec<&Claim>>::new();
    for claim in misplaced() {
        if let Some(class) = claim.option(VolumeOptions::DEVICE_CLASS) {
            by_class.entry(class).or_default().push(claim);
        }
    }
    let mut causes = Vec::from_iter(
        by_class.iter().filter_map(|(class, claims)| too_few_nodes(facts, report, observed, class, claims)),
    );
    // If all disks are full, that is the cause.
    if observed.iter().all(|found| found.draft.code != Code::LowSpace) {
        let titles: BTreeSet<String> = misplaced().map(Claim::title).collect();
        for at in (0..observed.len()).filter(|at| observed[*at].draft.code == Code::ClassFull) {
            let own: BTreeSet<String> =
                observed[at].draft.claims.iter().filter(|claim| titles.contains(*claim)).cloned().collect();
            let cause = Cause::at(observed, at, |found| follows(found, &own));
            causes.extend((cause.symptoms.len() > 1).then_some(cause));
        }
    }
    causes
}

fn is_in_wrong_class(claim: &Claim) -> bool {
    let location = claim.policy.as_ref().and_then(|policy| policy.stored.as_ref()?.location.as_ref());
    location.is_some_and(|location| location.is_stuck() && location.wrong_class_bytes > 0)
}

fn follows(found: &Observation, claims: &BTreeSet<String>) -> bool {
    matches!(found.draft.code, Code::Misplaced | Code::JobStalled) && names_only(found, claims)
}

/// Disks that are unavailable count, because their outage is a cause of its own.
fn too_few_nodes(
    facts: &Facts<'_>,
    report: &Report,
    observed: &[Observation],
    class: &str,
    claims: &[&Claim],
) -> Option<Cause> {
    let drained = report.placement.as_ref().map_or(&[][..], |placement| &placement.drained_disks);
    let is_of_class = |disk: &DiskReport| disk.class_name() == class && !drained.contains(&disk.uuid);
    let present = redundancy::places(facts, is_of_class);
    let width = |claim: &Claim| redundancy::of(claim).map_or(0, |redundancy| redundancy.width());
    // The check itself reports a class without disks.
    let short = || claims.iter().filter(|claim| present > 0 && width(claim) > present);
    let needed = short().map(|claim| width(claim)).max()?;
    let titles: BTreeSet<String> = short().map(|claim| claim.title()).collect();
    let at = observed
        .iter()
        .position(|found| found.draft.code == Code::Misplaced && names_only(found, &titles))?;
    let mut cause = Cause::at(observed, at, |found| follows(found, &titles));
    for (at, is_described) in &mut cause.symptoms {
        *is_described = observed[*at].draft.code == Code::Misplaced;
    }
    let nodes_with = |matches: &dyn Fn(&DiskReport) -> bool| -> BTreeSet<&str> {
        report.disks.iter().filter(|disk| matches(disk)).filter_map(|disk| disk.node.as_deref()).collect()
    };
    let without = &nodes_with(&|disk| !facts.is_on(disk, NodeState::Removed)) - &nodes_with(&is_of_class);
    let place = if facts.is_standalone() { "disk" } else { "node" };
    let lacking = match without.len() {
        0 => String::new(),
        1 => format!("; {} has none", listed(&without)),
        _ => format!("; {} have none", listed(&without)),
    };
    cause.draft.summary = format!("{class} is on {present} of the {needed} {place}s needed{lacking}");
    cause.draft.cause = format!(
        "each copy needs a {place} of its own; a disk of class {class} was lost, retired or drained, or has changed its class"
    );
    let target = if facts.is_standalone() { "" } else { " to a node that has none" };
    cause.draft.advice = format!(
        "add a disk of class {class}{target}, and the data moves by itself; or give the volumes another class"
    );
    cause.draft.command = facts.holdfast("disk list");
    cause.effects.push(format!("some data of {} is on disks of another class", listed(&titles)));
    cause.draft.claims = titles.into_iter().collect();
    Some(cause)
}
