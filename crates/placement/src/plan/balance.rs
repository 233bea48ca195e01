//! Rebalancing: which extents move from which group to which.
//!
//! The load of a group is the sum of the fullness of its disks. Moving data to a group with a lower load evens out the
//! disks, whatever their sizes and whichever disks the two groups share. So the work ends when all loads are close, even if
//! the disks cannot be equally full.

use std::collections::BTreeSet;

use namespace::GROUPS_MAX;

use super::targets::{best_group, receiving_groups};
use crate::view::{DiskView, GroupView, View};

/// The difference in fullness at which rebalancing starts by itself, and the one at which it stops.
const START: f64 = 0.10;
const STOP: f64 = 0.05;

/// Closed groups with data are merged into open ones only if there are more than this many.
const CLOSED_MIN: usize = 64;

/// The most transfers at a time.
const TRANSFERS_MAX: usize = 32;

/// Extents to be relocated.
pub(crate) struct Transfer<'a> {
    pub(crate) from: &'a GroupView,
    pub(crate) to: &'a GroupView,
    /// Moving more than this at once would overshoot.
    pub(crate) bytes: u64,
}

fn balanced_disks(view: &View) -> impl Iterator<Item = &DiskView> {
    view.disks.iter().filter(|disk| disk.works && disk.slots > 0 && view.is_in_use(disk))
}

/// The difference in fullness between the fullest and the emptiest disk.
fn spread(view: &View) -> f64 {
    let fullness = || balanced_disks(view).map(|disk| disk.fullness(0));
    (fullness().fold(0.0, f64::max) - fullness().fold(1.0, f64::min)).max(0.0)
}

/// Whether the disks differ enough to start.
pub(crate) fn is_uneven(view: &View) -> bool {
    spread(view) >= START && !transfers_above(view, START, &BTreeSet::new()).is_empty()
}

/// An estimate of the bytes that have yet to be copied.
pub(crate) fn excess(view: &View) -> u64 {
    let (used, total) = balanced_disks(view)
        .fold((0, 0), |(used, total), disk| (used + disk.used(), total + disk.space.total));
    let level = used as f64 / total.max(1) as f64;
    let above = |disk: &DiskView| (disk.used() as f64 - level * disk.space.total as f64).max(0.0) as u64;
    balanced_disks(view).map(above).sum()
}

/// The next transfers, which share no disks. `exhausted` are groups from which nothing can be moved.
pub(crate) fn transfers<'a>(view: &'a View, exhausted: &BTreeSet<types::GroupId>) -> Vec<Transfer<'a>> {
    if spread(view) <= STOP { Vec::new() } else { transfers_above(view, STOP, exhausted) }
}

fn transfers_above<'a>(
    view: &'a View,
    gain_min: f64,
    exhausted: &BTreeSet<types::GroupId>,
) -> Vec<Transfer<'a>> {
    let disks = |group: &'a GroupView| group.disks().map(|disk| &view.disks[disk]);
    let load = |group: &'a GroupView| disks(group).map(|disk| disk.fullness(disk.incoming)).sum::<f64>();
    let is_steady =
        |group: &&'a GroupView| view.is_whole(group) && disks(group).all(|disk| view.is_in_use(disk));
    let (mut transfers, mut busy) = (Vec::new(), BTreeSet::new());
    for scheme in &view.schemes {
        let gives = |group: &&GroupView| {
            group.redundancy() == *scheme
                && group.bytes > 0
                && group.successor.is_none()
                && !exhausted.contains(&group.id)
        };
        let mut givers: Vec<(f64, &GroupView)> =
            view.groups.iter().filter(gives).filter(is_steady).map(|group| (load(group), group)).collect();
        let takers = receiving_groups(view, *scheme)
            .filter(|(group, _)| is_steady(group) && view.misplaced_slot(group).is_none());
        let mut takers: Vec<(f64, &GroupView, u64)> =
            takers.map(|(group, room)| (load(group), group, room)).collect();
        givers.sort_by(|a, b| b.0.total_cmp(&a.0));
        takers.sort_by(|a, b| a.0.total_cmp(&b.0));
        for (high, from) in givers {
            let is_free = |group: &GroupView| group.disks().all(|disk| !busy.contains(&disk));
            if !is_free(from) {
                continue;
            }
            let taker =
                takers.iter().find(|(_, to, _)| is_free(to)).filter(|(low, ..)| high - low > gain_min);
            let Some((low, to, room)) = taker.filter(|_| transfers.len() < TRANSFERS_MAX) else { break };
            let changed = from
                .disks()
                .chain(to.disks())
                .filter(|disk| from.disks().any(|d| d == *disk) != to.disks().any(|d| d == *disk));
            let per_byte: f64 = changed.map(|disk| 1.0 / view.disks[disk].space.total.max(1) as f64).sum();
            transfers.push(Transfer { from, to, bytes: (((high - low) / per_byte) as u64).min(*room) });
            busy.extend(from.disks().chain(to.disks()));
        }
    }
    transfers
}

fn closed_with_data(view: &View) -> impl Iterator<Item = &GroupView> {
    let is_idle = |group: &&GroupView| group.is_closed && group.successor.is_none() && group.bytes > 0;
    view.groups.iter().filter(is_idle).filter(|group| view.schemes.contains(&group.redundancy()))
}

/// How many closed groups with data are acceptable.
fn closed_max(view: &View) -> usize {
    let open = view.groups.iter().filter(|group| !group.is_closed).count();
    open.min((GROUPS_MAX * 3 / 4).saturating_sub(open)).max(CLOSED_MIN)
}

/// Whether closed groups have piled up, and can be merged.
pub(crate) fn has_too_many_closed(view: &View) -> bool {
    closed_with_data(view).count() > closed_max(view) && merge(view, &BTreeSet::new()).is_some()
}

/// The transfer that empties the smallest closed group, until half of the acceptable number is left.
pub(crate) fn merge<'a>(view: &'a View, exhausted: &BTreeSet<types::GroupId>) -> Option<Transfer<'a>> {
    if closed_with_data(view).count() <= closed_max(view) / 2 {
        return None;
    }
    let movable =
        closed_with_data(view).filter(|group| view.is_whole(group) && !exhausted.contains(&group.id));
    let from = movable.min_by_key(|group| group.bytes)?;
    best_group(view, from.redundancy()).map(|(to, bytes)| Transfer { from, to, bytes })
}
