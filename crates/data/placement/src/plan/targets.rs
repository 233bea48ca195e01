//! Chooses the disk that receives a slot, and the group that receives relocated extents.
//!
//! For a slot, hard constraints filter the disks first. A candidate must work, must not be leaving, and must be allowed
//! to share a group with the other slots' disks. It also needs room for the data that it lacks, except that a rebuild
//! may try a disk when the group's size is only an estimate. A move that exists only to improve the spread must satisfy
//! the zone rule too. `DiskRank` orders the remaining candidates.
//!
//! A complete slot keeps its class if volumes ask for that class. A rebuild prefers it, but takes another class rather than leave a
//! copy missing. The slot of a pinned group stays on its node.
//!
//! One plan may assign many slots before any data is copied. `Targets` therefore counts the slots and bytes that it has
//! promised to each disk, so that they do not all go to the disk that looks emptiest.
//!
//! For extents, the candidates are the open groups that have all their copies, on distinct nodes. Groups with the
//! fewest disks out of normal use come first, then those whose fullest disk is emptiest.

use std::collections::BTreeSet;

use namespace::SlotState;
use status::admin::NodeState;
use store::DiskId;
use types::Redundancy;

use crate::jobs::HOME_FILLED_MAX_PERCENT;
use crate::presence::Successors;
use crate::view::{DiskView, GroupView, View};

/// Why a slot needs another disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A missing copy must be rebuilt on one of these disks. Even a node that is about to leave is acceptable.
    Rebuild(Successors),
    /// The slot must leave its disk or node.
    Move,
    /// The slot moves only if a better node or zone is available.
    Spread,
}

/// How well a disk suits a slot. The lowest rank wins: fields are compared in order, and `false` beats `true`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DiskRank {
    /// The group is pinned to another node.
    leaves_pinned_node: bool,
    /// The group would lose a class that volumes ask for.
    changes_class: bool,
    /// Active nodes come first.
    node_is_not_active: bool,
    /// Among the other nodes, those that are still draining come first.
    node_is_not_draining: bool,
    /// The disk is on a spot or tainted node that the cluster can do without.
    is_avoided: bool,
    /// The disk's zone would hold too many of the group's slots.
    crowds_zone: bool,
    /// The group's estimated size does not fit. Only a rebuild considers such a disk.
    lacks_room: bool,
    /// More than half of the group's bytes would have to be copied to the disk.
    lacks_most_data: bool,
    /// The slots already assigned to the disk in this plan. A rebuild is faster when spread over many disks.
    /// Always 0 for a move, which goes where the space is.
    rebuilds_assigned: usize,
    /// The rebuild also reads from this disk. Always `false` for a move.
    is_rebuild_source: bool,
    /// For the move of an only copy, the [`company`] that its volumes would have on the disk's node. Otherwise 0.
    company: u64,
    /// How full the disk would be after all planned copies, in parts per million.
    fullness_ppm: u64,
    /// The disk's current and newly assigned slots.
    slots: usize,
    /// The disk's index in the view, which breaks ties deterministically.
    disk: usize,
}

/// Chooses disks, and remembers what it has assigned to each.
pub(crate) struct Targets<'a> {
    view: &'a View,
    /// Slots and bytes for each disk.
    assigned: Vec<(usize, u64)>,
    /// Disks that a rebuild reads from.
    reading: BTreeSet<DiskId>,
}

impl<'a> Targets<'a> {
    pub(crate) fn new(view: &'a View) -> Targets<'a> {
        Targets { view, assigned: vec![(0, 0); view.disks.len()], reading: BTreeSet::new() }
    }

    /// Prefers disks that the rebuild does not read from, so that as many disks as possible share its work.
    pub(crate) fn for_rebuild(view: &'a View) -> Targets<'a> {
        let degraded = view.groups.iter().filter(|group| !view.is_whole(group));
        let reading = degraded.flat_map(|group| view.sources(group)).map(|disk| disk.id).collect();
        Targets { reading, ..Targets::new(view) }
    }

    /// Like [`Targets::find`], but also counts the slot and its bytes against the chosen disk.
    pub(crate) fn assign(&mut self, group: &GroupView, index: usize, purpose: Purpose) -> Option<usize> {
        let at = self.find(group, index, purpose)?;
        self.assigned[at].0 += 1;
        self.assigned[at].1 += self.view.disks[at].lacks(group.id, group.bytes);
        Some(at)
    }

    /// The best disk for a slot: on a node without another copy, with space, and if possible in a zone with few copies.
    pub(crate) fn find(&self, group: &GroupView, index: usize, purpose: Purpose) -> Option<usize> {
        if purpose == Purpose::Rebuild(Successors::None) {
            return None;
        }
        let view = self.view;
        let (class, pinned_node) = (view.kept_class(group), view.pinned_node(group));
        let rank = |at: usize| {
            let (disk, (slots, bytes)) = (&view.disks[at], self.assigned[at]);
            if !self.is_eligible(group, index, at, purpose) {
                return None;
            }
            let lacks = disk.lacks(group.id, group.bytes);
            let has_room = !disk.is_full && (lacks == 0 || lacks + bytes <= disk.room());
            let fits_zones = view.fits_zones(at, group.disks_except(index), group.slots.len());
            let is_rebuild = matches!(purpose, Purpose::Rebuild(_));
            // A group size that is only estimated must not prevent a rebuild.
            let may_try = is_rebuild && !group.is_measured && !disk.is_full;
            if !(has_room || may_try) || (purpose == Purpose::Spread && !fits_zones) {
                return None;
            }
            let changes_class = class.is_some() && disk.class != class;
            if changes_class && !is_rebuild && group.slots[index].state == SlotState::In {
                return None;
            }
            let (node_state, fullness) =
                (view.node_state(disk), disk.fullness(disk.incoming + bytes + lacks));
            let is_only_copy = group.slots.len() == 1 && pinned_node.is_none() && !is_rebuild;
            Some(DiskRank {
                leaves_pinned_node: pinned_node.is_some() && disk.node != pinned_node,
                changes_class,
                node_is_not_active: node_state != NodeState::Active,
                node_is_not_draining: node_state != NodeState::Draining,
                is_avoided: view.is_avoided(disk),
                crowds_zone: !fits_zones,
                lacks_room: !has_room,
                lacks_most_data: lacks > group.bytes / 2,
                rebuilds_assigned: if is_rebuild { slots } else { 0 },
                is_rebuild_source: is_rebuild && self.reading.contains(&disk.id),
                company: if is_only_copy { company(view, group, disk, fullness) } else { 0 },
                fullness_ppm: (fullness * 1e6) as u64,
                slots: disk.slots + slots,
                disk: at,
            })
        };
        (0..view.disks.len()).filter_map(rank).min().map(|best| best.disk)
    }

    fn is_eligible(&self, group: &GroupView, index: usize, at: usize, purpose: Purpose) -> bool {
        let view = self.view;
        let (disk, old) = (&view.disks[at], group.slots[index].disk);
        let is_allowed = match purpose {
            Purpose::Rebuild(Successors::None) => false,
            Purpose::Rebuild(Successors::Blank) => disk.in_slots == 0,
            Purpose::Rebuild(Successors::BlankOfNode) => disk.slots == 0 && disk.node == view.disks[old].node,
            Purpose::Rebuild(Successors::Any) => true,
            Purpose::Spread if view.is_avoided(disk) && !group.place.is_pinned => false,
            Purpose::Move | Purpose::Spread => view.may_receive(group, disk),
        };
        is_allowed
            && disk.works
            && !disk.is_leaving()
            && at != old
            && view.respects_pinning(group, at)
            && view.may_replace(group, index, at)
            && group.disks_except(index).all(|other| {
                view.may_join(at, other)
                    || (at != other && planted_bugs::is(planted_bugs::Bug::TakeoverIgnoresNodes))
            })
    }
}

/// Ranks a disk for the only copy of a group, so that volumes with one copy stay apart: first their own node, then the nodes that are
/// the home of the fewest volumes. A disk that would end too full for a home comes last.
fn company(view: &View, group: &GroupView, disk: &DiskView, fullness: f64) -> u64 {
    let homes = disk.node.map_or(0, |node| view.nodes[node].homes);
    if fullness * 100.0 > HOME_FILLED_MAX_PERCENT as f64 {
        u64::MAX
    } else if homes > 0 && group.disks().any(|own| view.disks[own].node == disk.node) {
        0
    } else {
        homes + 1
    }
}

/// The open groups of a redundancy to which extents may be relocated if they have room. They are of any class, and may be pinned.
pub(crate) fn open_groups(view: &View, scheme: Redundancy) -> impl Iterator<Item = &GroupView> {
    // With several copies, an open group has at most one on a drained node.
    let may_hold = move |group: &GroupView, disk: &DiskView| {
        !disk.is_leaving() && (scheme.width() > 1 || view.may_receive(group, disk))
    };
    let receives = move |group: &&GroupView| {
        group.redundancy() == scheme
            && !group.is_closed
            && view.is_whole(group)
            && group.disks().all(|disk| may_hold(group, &view.disks[disk]))
            && view.colocated_slot(group).is_none()
    };
    view.groups.iter().filter(receives)
}

/// The [`open_groups`] that have room, each with the bytes that it can take.
pub(crate) fn receiving_groups(view: &View, scheme: Redundancy) -> impl Iterator<Item = (&GroupView, u64)> {
    open_groups(view, scheme).map(move |group| (group, room(view, group))).filter(|(_, room)| *room > 0)
}

/// The bytes that a group can take at once, or 0 if an extent may not fit. `frees` are the disks on which the relocation
/// deletes as much as it writes. They may use their reserve, or no data could leave a full disk for a group with full partners.
pub(crate) fn room_in_exchange(view: &View, to: &GroupView, frees: impl Fn(usize) -> bool) -> u64 {
    let room = |at: usize| {
        let disk = &view.disks[at];
        let room = if frees(at) { disk.space.free.saturating_sub(disk.incoming) } else { disk.room() };
        if disk.fits_extent(room) { room } else { 0 }
    };
    to.disks().map(room).min().unwrap_or(0)
}

/// The open group with the most [`room_in_exchange`] among those on disks in normal use that are not pinned. Groups with a disk that
/// recently refused a write come last.
pub(crate) fn roomiest_group(
    view: &View,
    scheme: Redundancy,
    frees: impl Fn(usize) -> bool,
) -> Option<(&GroupView, u64)> {
    roomiest_among(view, open_groups(view, scheme).filter(|group| !group.place.is_pinned), frees)
}

/// As [`roomiest_group`], among some of the [`open_groups`].
pub(crate) fn roomiest_among<'a>(
    view: &View,
    groups: impl Iterator<Item = &'a GroupView>,
    frees: impl Fn(usize) -> bool,
) -> Option<(&'a GroupView, u64)> {
    groups
        .filter(|group| group.disks().all(|disk| view.may_receive(group, &view.disks[disk])))
        .map(|group| (group, room_in_exchange(view, group, &frees)))
        .filter(|(_, room)| *room > 0)
        .max_by_key(|(group, room)| (group.disks().all(|disk| !view.disks[disk].is_full), *room))
}

/// Chooses a group that can receive all extents of `from`, whichever volumes they belong to.
pub(crate) fn group_instead_of<'a>(view: &'a View, from: &GroupView) -> Option<(&'a GroupView, u64)> {
    let is_ample = |(to, room): &(&GroupView, u64)| {
        *room >= from.bytes || to.disks().all(|disk| view.disks[disk].fits_extent(*room))
    };
    best_substitute(view, from).filter(is_ample).or_else(|| {
        let substitutes = open_groups(view, from.redundancy()).filter(|to| view.is_substitute(from, to));
        roomiest_among(view, substitutes, |disk| from.has_disk(disk))
    })
}

/// The best of the [`receiving_groups`] that suit all extents of `from`.
pub(crate) fn best_substitute<'a>(view: &'a View, from: &GroupView) -> Option<(&'a GroupView, u64)> {
    let substitutes =
        receiving_groups(view, from.redundancy()).filter(|(to, _)| view.is_substitute(from, to));
    substitutes.min_by_key(|(group, _)| rank(view, group))
}

/// The first `most` of these groups that have room and share no disk, each with the bytes that it can take.
pub(crate) fn first_apart<'a>(
    view: &View,
    groups: &[&'a GroupView],
    most: usize,
) -> Vec<(&'a GroupView, u64)> {
    let mut busy = BTreeSet::new();
    let is_free = |(group, room): &(&GroupView, u64)| {
        let is_free = *room > 0 && group.disks().all(|disk| !busy.contains(&disk));
        busy.extend(group.disks().filter(|_| is_free));
        is_free
    };
    groups.iter().map(|group| (*group, room(view, group))).filter(is_free).take(most).collect()
}

/// The bytes that a group can take.
pub(crate) fn room(view: &View, group: &GroupView) -> u64 {
    group.disks().map(|disk| view.disks[disk].room()).min().unwrap_or(0)
}

/// Orders the groups that may receive extents: first those on nodes that stay, then those with the emptiest disks.
pub(crate) fn rank(view: &View, group: &GroupView) -> (usize, Option<u64>, u64) {
    let disks = || group.disks().map(|disk| &view.disks[disk]);
    let fullness = || disks().map(|disk| (disk.fullness(disk.incoming) * 1e6) as u64);
    (disks().filter(|disk| !view.takes_data(disk)).count(), fullness().max(), fullness().sum())
}
