//! Moves slots off working disks, to drain a disk or node or to improve the spread.
//!
//! A slot moves as a whole. Its group is closed to writes and gets a *successor*, the disk to which the backfill copies
//! the slot. A group moves one slot at a time; node drains come first, then disk drains, then improvements of the
//! spread. If no other group of the pool would stay writable, a new group with the successor in place of the old
//! disk is added first.
//!
//! The move is canceled if its reason disappears, or if the successor fails, fills up or starts to leave. Pausing the
//! job keeps the successor, but starts no new move. If no disk has room for the whole slot, the group is emptied extent
//! by extent instead; see `needs_emptying`.

use std::collections::BTreeSet;

use namespace::{Command, PlacementChange, SlotState, Successor};
use status::admin::{JobState, NodeState};

use super::groups::{add_group, is_writable};
use super::slots::cramped_slot;
use super::targets::{Purpose, Targets};
use crate::demand::Pool;
use crate::presence::Successors;
use crate::view::{GroupView, SuccessorView, View};

/// The most slots that move at a time only to improve the spread. Their groups are closed meanwhile.
const SPREADING_MAX: usize = 32;

/// Why a slot has to move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    /// The slot's node is draining, and the group would not survive the node's loss.
    Node,
    /// The slot's disk is draining.
    Disk,
    /// The slot shares a node with another slot, crowds a zone, is on an avoided node, or is being rebalanced off a full disk.
    Spread,
    /// The job that requested the move is paused.
    Paused,
}

/// Why the slot at `index` has to move, if it does.
pub(crate) fn reason(view: &View, group: &GroupView, index: usize) -> Option<Reason> {
    let slot = group.slots[index];
    let disk = &view.disks[slot.disk];
    if slot.state != SlotState::In || !disk.works {
        return None;
    }
    let leaves_too = |other: usize| {
        let zone = view.zone(slot.disk);
        let is_expected = view.zone(other) == zone && view.may_lose_zone(group, zone);
        let other = &view.disks[other];
        !is_expected && (other.node == disk.node || view.node_state(other) == NodeState::Drained)
    };
    let is_sole = group.slots.len() == 1;
    match view.node_state(disk) {
        _ if group.place.is_pinned => {}
        NodeState::Draining if is_sole || group.disks_except(index).any(leaves_too) => {
            return Some(Reason::Node);
        }
        NodeState::Drained if is_sole => return Some(Reason::Node),
        _ => {}
    }
    let unless_paused = |state: Option<JobState>, reason| match state {
        Some(JobState::Paused) => Reason::Paused,
        _ => reason,
    };
    if disk.is_draining {
        return Some(unless_paused(disk.job.map(|(_, state)| state), Reason::Disk));
    }
    // The job sets such a successor itself; see `balance::slot_move`.
    let relieves = |successor: SuccessorView| {
        let is_emptier = view.disks[successor.disk].fullness(0) < disk.fullness(0);
        successor.index == index && view.is_in_use(disk) && is_emptier
    };
    let is_spread = view.rebalance.is_some()
        && (view.misplaced_slot(group) == Some(index) || group.successor.is_some_and(relieves));
    is_spread.then(|| unless_paused(view.rebalance, Reason::Spread))
}

/// The first slot of a group that is to move now.
fn wanted(view: &View, group: &GroupView) -> Option<(usize, Reason)> {
    let reasons = (0..group.slots.len()).filter_map(|index| Some((index, reason(view, group, index)?)));
    reasons.filter(|(_, reason)| *reason != Reason::Paused).min_by_key(|(_, reason)| *reason as u8)
}

/// Sets the successors of slots that have to move, and clears those that are of no use any more.
pub(super) fn commands(view: &View) -> Vec<Command> {
    let stays_open =
        |group: &&GroupView| !group.is_closed && is_writable(view, group) && wanted(view, group).is_none();
    let mut writable: BTreeSet<Pool> =
        view.groups.iter().filter(stays_open).flat_map(|group| view.pools_of(group)).collect();
    let mut spreading = view.groups.iter().filter(|group| group.successor.is_some()).count();
    let (mut targets, mut commands) = (Targets::new(view), Vec::new());
    let close = |group: &GroupView, successor| {
        Command::Placement(PlacementChange::CloseGroup { group: group.id, successor })
    };
    for group in &view.groups {
        if let Some(successor) = group.successor {
            commands.extend((!is_useful(view, group, successor)).then(|| close(group, None)));
            continue;
        }
        let Some((index, reason)) = wanted(view, group) else { continue };
        let purpose = match reason {
            Reason::Spread if spreading >= SPREADING_MAX => continue,
            Reason::Spread => Purpose::Spread,
            _ => Purpose::Move,
        };
        let Some(target) = targets.assign(group, index, purpose) else { continue };
        spreading += 1;
        let (scheme, disk) = (group.redundancy(), view.disks[target].id.0);
        // Writers need an open group during the move.
        if view.pools_of(group).any(|pool| !writable.contains(&pool)) {
            writable.extend(view.pools_of(group));
            let mut disks: Vec<[u8; 16]> = group.disks().map(|disk| view.disks[disk].id.0).collect();
            disks[index] = disk;
            commands.extend(
                group.disks().all(|disk| !view.disks[disk].is_retired).then(|| add_group(scheme, disks)),
            );
        }
        commands.push(close(group, Some(Successor { index: index as u8, disk })));
    }
    commands
}

fn is_useful(view: &View, group: &GroupView, successor: SuccessorView) -> bool {
    let (old, new) = (&view.disks[group.slots[successor.index].disk], &view.disks[successor.disk]);
    let is_salvage = view.is_stranded(group) || old.is_failing();
    let is_wanted =
        is_salvage || (reason(view, group, successor.index).is_some() && view.may_receive(group, new));
    is_wanted
        && view.respects_pinning(group, successor.disk)
        && new.works
        && !new.is_full
        && !new.is_leaving()
        && group.slots[successor.index].disk != successor.disk
        && group.disks_except(successor.index).all(|other| view.may_join(successor.disk, other))
}

/// Whether a group has a slot that must move or be rebuilt, but for which no disk has space.
pub(crate) fn needs_emptying(view: &View, targets: &Targets<'_>, group: &GroupView) -> bool {
    if group.successor.is_some() || group.bytes == 0 {
        return false;
    }
    let has_no_target = |index: usize, purpose| targets.find(group, index, purpose).is_none();
    let is_lost = |index: &usize| {
        let slot = group.slots[*index];
        slot.state == SlotState::Absent && view.disks[slot.disk].successors == Successors::Any
    };
    let moving = wanted(view, group).filter(|(_, reason)| *reason != Reason::Spread).map(|(index, _)| index);
    let is_stuck =
        moving.into_iter().chain(cramped_slot(view, group)).any(|index| has_no_target(index, Purpose::Move))
            || (0..group.slots.len())
                .filter(is_lost)
                .any(|index| has_no_target(index, Purpose::Rebuild(Successors::Any)));
    is_stuck && !view.is_stranded(group)
}

/// The groups with a slot that could move to a better node or zone, or is moving there.
pub(crate) fn misplaced(view: &View) -> impl Iterator<Item = &GroupView> {
    let targets = Targets::new(view);
    view.groups.iter().filter(move |group| {
        let can_move =
            |index| group.successor.is_some() || targets.find(group, index, Purpose::Spread).is_some();
        view.misplaced_slot(group).is_some_and(can_move) && view.is_whole(group)
    })
}
