//! Pinned groups, which hold the data of strict volumes: one is open on each disk of a node that has such a volume.
//!
//! They stay open while their node is drained or away, because their volumes have nowhere else to go.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::moves::needs_emptying;
use super::targets::Targets;
use crate::presence::Successors;
use crate::view::{GroupView, View};

fn groups(view: &View) -> impl Iterator<Item = &GroupView> {
    view.groups.iter().filter(|group| group.place.is_pinned)
}

/// The pinned groups to reopen, and the disks that need a new one.
pub(super) fn missing(view: &View) -> (Vec<&GroupView>, Vec<usize>) {
    let mut by_disk: BTreeMap<usize, Vec<&GroupView>> = BTreeMap::new();
    for group in groups(view) {
        group.disks().for_each(|disk| by_disk.entry(disk).or_default().push(group));
    }
    let (mut reopened, mut bare_disks) = (Vec::new(), Vec::new());
    for (at, disk) in view.disks.iter().enumerate() {
        if !disk.works
            || disk.is_leaving()
            || !disk.node.is_some_and(|node| view.strict_nodes.contains(&node))
        {
            continue;
        }
        match by_disk.get(&at) {
            None => bare_disks.push(at),
            Some(own) if own.iter().any(|group| !group.is_closed) => {}
            Some(own) => reopened.extend(own.iter().copied().find(|group| group.successor.is_none())),
        }
    }
    (reopened, bare_disks)
}

/// The pinned groups to close: those of nodes without strict volumes, duplicates, and those whose disk is lost or being emptied.
/// The last kind stays open unless another group of the node can take its writes.
pub(super) fn unwanted<'a>(view: &'a View, targets: &Targets<'_>) -> Vec<&'a GroupView> {
    let mut open: Vec<&GroupView> = groups(view).filter(|group| !group.is_closed).collect();
    open.sort_by_key(|group| Reverse(group.bytes));
    let mut disks = BTreeSet::new();
    let is_wanted =
        |group: &GroupView| view.pinned_node(group).is_some_and(|node| view.strict_nodes.contains(&node));
    let mut closing: Vec<&GroupView> =
        open.extract_if(.., |group| !is_wanted(group) || !disks.insert(group.set())).collect();
    let is_bad = |group: &&GroupView| {
        let mut disks = group.disks().map(|disk| &view.disks[disk]);
        disks.any(|disk| disk.is_draining || disk.successors == Successors::Any)
            || needs_emptying(view, targets, group)
    };
    let (bad, good): (Vec<&GroupView>, Vec<&GroupView>) = open.into_iter().partition(is_bad);
    let has_substitute =
        |bad: &&GroupView| good.iter().any(|good| view.is_whole(good) && view.is_substitute(bad, good));
    closing.extend(bad.into_iter().filter(has_substitute));
    closing
}
