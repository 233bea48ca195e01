//! Compares the nodes that a redundancy needs with those that there are.

use std::collections::BTreeSet;

use status::DiskReport;
use status::overview::Claim;
use types::Redundancy;

use super::data::is_unavailable;
use super::outages::stretch;
use crate::Facts;

/// The redundancy of a claim's new data.
pub(super) fn of(claim: &Claim) -> Option<Redundancy> {
    claim.details.as_ref()?.redundancy.parse().ok()
}

/// How many copies of one file the disks that match can hold: one on each node, or on one machine one on each disk.
pub(super) fn places(facts: &Facts<'_>, matches: impl Fn(&DiskReport) -> bool) -> usize {
    let Some(report) = facts.leader() else { return 0 };
    let disks = report.disks.iter().filter(|disk| matches(disk));
    // A machine that was turned into a cluster keeps its groups until it has further nodes.
    let shares_nodes = report.placement.as_ref().is_some_and(|placement| placement.groups_colocated > 0);
    let places = disks.map(|disk| disk.node.as_deref().filter(|_| !shares_nodes).ok_or(disk.uuid));
    places.collect::<BTreeSet<_>>().len()
}

/// The titles of the claims for whose writes too few nodes work. The rule is that of `extents::min_present`.
pub(super) fn unwritable(facts: &Facts<'_>) -> BTreeSet<String> {
    let (working, is_stretched) = (places(facts, |disk| !is_unavailable(&disk)), stretch(facts).is_some());
    // An erasure code falls back to whole copies.
    let needed = |redundancy: Redundancy| match redundancy.as_copies().width() {
        copies if is_stretched || copies <= 2 => copies.div_ceil(2),
        copies => copies / 2 + 1,
    };
    BTreeSet::from_iter(facts.claims(|claim| {
        claim.details.as_ref().is_some_and(|volume| !volume.read_only)
            && of(claim).is_some_and(|redundancy| working < needed(redundancy))
    }))
}
