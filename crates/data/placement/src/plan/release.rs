//! Decides whether a node may be rebooted or removed.
//!
//! Without the node, each of its groups must stay readable. A group with a complete slot on the node must have all its
//! other slots complete, on working disks of distinct nodes. Nodes that were already declared drained do not count,
//! because they may go down at any time.
//!
//! In stretch mode, a data center whose nodes are all being drained counts as one node: its groups need all their slots in the other.
//!
//! Slot states alone do not prove that the data is safe. The drain also waits while:
//!
//! - the leader has not heard from all disks;
//! - a job is searching all disks for data;
//! - the node is the target of a slot move;
//! - the node may have the only good copy of a block whose other copies are damaged;
//! - the node holds stray fragments that may be the only good copies;
//! - one of its groups awaits an audit, so that a complete slot may still lack fragments.
//!
//! The only storage node of a cluster is released with a warning, because waiting could never help. For the same reason, pinned
//! groups cause only a warning.

use std::collections::BTreeSet;

use namespace::SlotState;
use status::admin::NodeState;
use store::DiskId;
use types::{ByteSize, GroupId};

use super::moves::{self, Reason};
use super::targets::{Purpose, Targets, receiving_groups};
use crate::view::{DiskView, GroupView, SlotView, View};

/// The answer to a drain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Go { warning: Option<String> },
    Wait(String),
}

/// Facts that a drain decision needs in addition to the slot states.
pub(crate) struct Doubts {
    /// Groups whose slots may lack fragments although they count as complete.
    pub(crate) unaudited: BTreeSet<GroupId>,
    /// Disks with the groups of which they are known to hold no strays.
    pub(crate) cleaned: BTreeSet<(DiskId, GroupId)>,
    /// A job that is searching all disks for data.
    pub(crate) searching: Option<u64>,
}

/// Decides the drain of a node. `need` is why damaged copies keep one of its disks.
pub(crate) fn verdict(view: &View, node: usize, doubts: &Doubts, need: Option<String>) -> Verdict {
    if !view.is_settled {
        return Verdict::Wait("the metadata leader has not heard from all disks yet".into());
    }
    let is_here = |disk: usize| view.disks[disk].node == Some(node);
    let shared = || view.groups.iter().filter(|group| !group.place.is_pinned);
    let groups = || shared().filter(|group| group.disks().any(is_here));
    let has_pinned_data =
        view.groups.iter().any(|group| view.pinned_node(group) == Some(node) && group.bytes > 0);
    let of_strict = (has_pinned_data || view.strict_nodes.contains(&node)).then(|| {
        "its volumes with strict locality stay on it: they are unavailable while it is down, and lost if it is removed".to_owned()
    });
    let is_elsewhere = |disk: &DiskView| disk.node != Some(node) && !disk.is_retired;
    let is_alone =
        !view.disks.iter().any(|disk| is_elsewhere(disk) && view.node_state(disk) != NodeState::Removed);
    if is_alone && groups().all(|group| group.disks().all(is_here)) {
        let warning = "this is the only storage node: volumes are unavailable while it is down, and lost if it is removed";
        return Verdict::Go { warning: groups().next().map(|_| warning.into()).or(of_strict) };
    }
    let exposed: Vec<&GroupView> = groups().filter(|group| !survives(view, group, node)).collect();
    if let Some(why) = waits_for(view, node, &exposed).or(need) {
        return Verdict::Wait(why);
    }
    if let Some(job) = doubts.searching {
        return Verdict::Wait(format!("job {job} is searching all disks for data"));
    }
    if shared().any(|group| group.successor.is_some_and(|successor| is_here(successor.disk))) {
        return Verdict::Wait("it is receiving data".into());
    }
    if let Some(why) = needed_strays(view, node, &doubts.cleaned) {
        return Verdict::Wait(why.into());
    }
    match groups().any(|group| doubts.unaudited.contains(&group.id)) {
        true => Verdict::Wait("the copies on restarted disks are being compared".into()),
        false => {
            let of_zone = view.is_shutting_down(view.nodes[node].zone).then(|| {
                let zone = &view.nodes[node].record.zone;
                format!("all of zone {zone} is being drained: while it is down, stop nothing in the other data center, nor the witness")
            });
            Verdict::Go {
                warning: of_zone
                    .into_iter()
                    .chain(of_strict)
                    .reduce(|first, next| format!("{first}; {next}")),
            }
        }
    }
}

/// Why fragments outside the node's slots may be the only copies.
fn needed_strays(view: &View, node: usize, cleaned: &BTreeSet<(DiskId, GroupId)>) -> Option<&'static str> {
    for (at, disk) in view.disks.iter().enumerate().filter(|(_, disk)| disk.works && disk.node == Some(node))
    {
        let stored =
            disk.usage.iter().flat_map(|usage| usage.keys()).filter(|id| !cleaned.contains(&(disk.id, **id)));
        for group in stored
            .filter_map(|id| view.find_group(*id))
            .filter(|group| !group.place.is_pinned && group.disks().all(|other| other != at))
        {
            if view.is_stranded(group) {
                return Some(
                    "it holds old copies of data that is otherwise unavailable; `holdfast status` says what to do",
                );
            }
            if group.slots.len() == 1 {
                return Some("the new copies of its data are being verified");
            }
        }
    }
    None
}

fn survives(view: &View, group: &GroupView, node: usize) -> bool {
    let is_drained = |disk: &DiskView| {
        view.node_state(disk) == NodeState::Drained
            && !planted_bugs::is(planted_bugs::Bug::DrainIgnoresDrainedNodes)
    };
    let stays = |disk: &&DiskView| disk.node != Some(node) && !is_drained(disk);
    let zone = view.nodes[node].zone;
    if view.may_lose_zone(group, zone) {
        let remains = |slot: &SlotView| {
            let disk = &view.disks[slot.disk];
            slot.state == SlotState::In && disk.works && !is_drained(disk)
        };
        if group.slots.iter().filter(|slot| view.zone(slot.disk) != zone).all(remains) {
            return true;
        }
    }
    let others: BTreeSet<Option<usize>> = view.sources(group).filter(stays).map(|disk| disk.node).collect();
    let has_copy = |slot: &SlotView| slot.state == SlotState::In && view.disks[slot.disk].node == Some(node);
    // A slot that is not complete protects nothing, so its loss needs only one other copy.
    let needed = if group.slots.iter().any(has_copy) { group.slots.len() - 1 } else { 1 };
    others.len() >= needed.max(group.needed.into())
}

/// Describes the most serious obstacle among the groups that would not survive.
fn waits_for(view: &View, node: usize, exposed: &[&GroupView]) -> Option<String> {
    let name =
        |disk: &DiskView| disk.node.map_or_else(|| disk.id.to_string(), |node| view.nodes[node].name.clone());
    let disks =
        || exposed.iter().flat_map(|group| &group.slots).map(|slot| (slot.state, &view.disks[slot.disk]));
    let must_move = |group: &&&GroupView| {
        (0..group.slots.len()).any(|index| {
            view.disks[group.slots[index].disk].node == Some(node)
                && moves::reason(view, group, index) == Some(Reason::Node)
        })
    };
    let (moving, others): (Vec<&&GroupView>, Vec<&&GroupView>) = exposed.iter().partition(must_move);
    let targets = Targets::new(view);
    let is_blocked = |group: &&&GroupView| {
        let is_here = |disk: usize| view.disks[disk].node == Some(node);
        let can_move = |index| targets.find(group, index, Purpose::Move).is_some();
        group.successor.is_none()
            && !group.disks().position(is_here).is_some_and(can_move)
            && receiving_groups(view, group.redundancy())
                .all(|(other, _)| other.disks().any(is_here) || !view.is_substitute(group, other))
    };
    if let Some(blocked) = moving.iter().copied().find(is_blocked) {
        let zone = &view.nodes[node].record.zone;
        let is_neighbor = |disk: &DiskView| view.stretch.is_some() && view.zone_name(disk) == zone;
        let drained = disks().filter(|(_, disk)| view.node_state(disk) == NodeState::Drained);
        return Some(match drained.min_by_key(|(_, disk)| is_neighbor(disk)) {
            Some((_, disk)) if is_neighbor(disk) && blocked.slots.len() > 1 => format!(
                "node {} is drained and holds other copies of the same data; return it to service, add a node with free space in \
                 zone {zone}, or drain all nodes of that zone",
                name(disk)
            ),
            Some((_, disk)) => format!(
                "node {} is drained and holds other copies of the same data; return it to service, or add a node with free space",
                name(disk)
            ),
            None => format!(
                "it holds the only copy of some data, and no other node has space for it{}; add a node or a disk",
                view.kept_class(blocked).map(|class| format!(" on {class} disks")).unwrap_or_default()
            ),
        });
    }
    // A data center that is shutting down waits only for the other one.
    let is_awaited = |disk: &DiskView| {
        !view.is_shutting_down(view.nodes[node].zone) || view.zone_name(disk) != view.nodes[node].record.zone
    };
    let away = disks().filter(|(_, disk)| !disk.works).min_by_key(|(_, disk)| !is_awaited(disk));
    if let Some((_, disk)) = away.filter(|_| !others.is_empty()) {
        return Some(match disk.is_retired || view.node_state(disk) == NodeState::Removed {
            true => format!(
                "the copies on {} are lost and not rebuilt yet; if this lasts, add a node with free space",
                name(disk)
            ),
            false if disk.node == Some(node) => {
                format!(
                    "its disk {} does not work and holds the last copy of some data; see `holdfast disk fail`",
                    disk.id
                )
            }
            false => format!(
                "a disk of node {} is unavailable and holds other copies of the same data",
                name(disk)
            ),
        });
    }
    let left = |group: &&GroupView| {
        let receiving = group.receivers().map(|(_, disk)| view.disks[disk].lacks(group.id, group.bytes));
        receiving.max().unwrap_or(group.bytes)
    };
    let bytes = ByteSize(exposed.iter().map(left).sum());
    match (moving.is_empty(), others.is_empty()) {
        (true, true) => None,
        (true, false) => Some(format!("missing copies are being rebuilt, {bytes} to go")),
        (false, _) => Some(format!("its data is being copied to other nodes, {bytes} to go")),
    }
}
