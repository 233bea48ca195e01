//! Which groups take new data: adding and reopening them, and closing those that should not.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use namespace::{Command, GROUPS_MAX, GROUPS_MAX_AT_LEVEL_0, PlacementChange, SlotState};
use status::admin::NodeState;
use types::Redundancy;

use super::draw::{Draw, open_set, sorted};
use super::moves::needs_emptying;
use super::targets::Targets;
use crate::view::{DiskView, GroupView, View};

/// Free space below this fraction of a disk does not justify a group of its own.
const ROOMY_DIVISOR: u64 = 32;

/// Whether a group would take writes if it were open, at least once its absent disks are given up.
pub(super) fn is_writable(view: &View, group: &GroupView) -> bool {
    let present =
        group.slots.iter().filter(|slot| slot.state != SlotState::Absent && view.disks[slot.disk].works);
    present.count() >= view.min_present(group.redundancy()) && !view.is_stranded(group)
}

fn of_scheme(view: &View, scheme: Redundancy) -> impl Iterator<Item = &GroupView> {
    view.groups.iter().filter(move |group| group.redundancy() == scheme)
}

fn least_free(view: &View, disks: impl Iterator<Item = usize>) -> u64 {
    disks.map(|disk| view.disks[disk].space.free).min().unwrap_or(0)
}

/// Adds or reopens the groups that are missing, for each redundancy.
pub(super) fn add(view: &View) -> Vec<Command> {
    let most = if view.level > 0 { GROUPS_MAX } else { GROUPS_MAX_AT_LEVEL_0 };
    let (mut commands, mut count) = (Vec::new(), view.groups.len());
    for scheme in view.schemes.iter().copied().filter(|scheme| scheme.width() > 0) {
        let closed = of_scheme(view, scheme).filter(|group| group.is_closed);
        let closed: BTreeMap<Vec<usize>, &GroupView> = closed.map(|group| (group.set(), group)).collect();
        for disks in missing(view, scheme, &closed) {
            match closed.get(&sorted(&disks)) {
                Some(group) if group.successor.is_some() => {}
                Some(group) => {
                    commands.push(Command::Placement(PlacementChange::OpenGroup { group: group.id }))
                }
                None if count >= most => {}
                None => {
                    count += 1;
                    commands
                        .push(add_group(scheme, disks.iter().map(|disk| view.disks[*disk].id.0).collect()));
                }
            }
        }
    }
    commands
}

pub(super) fn add_group(scheme: Redundancy, mut disks: Vec<[u8; 16]>) -> Command {
    if !scheme.is_coded() {
        return Command::AddGroup { disks };
    }
    // Parity is rarely read, so rotate it across disks to spread the read load.
    let first = disks.iter().map(|disk| usize::from(disk[0])).sum::<usize>() % disks.len();
    disks.rotate_left(first);
    Command::Placement(PlacementChange::AddCodedGroup { disks, needed: scheme.needed() as u8 })
}

/// The sets of disks that should have an open group, but have none.
fn missing(view: &View, scheme: Redundancy, closed: &BTreeMap<Vec<usize>, &GroupView>) -> Vec<Vec<usize>> {
    let mut draw = Draw::new(view, scheme);
    let open = || of_scheme(view, scheme).filter(|group| !group.is_closed);
    let mut known: BTreeSet<Vec<usize>> = of_scheme(view, scheme).filter_map(open_set).collect();
    let may_decide = view.is_settled || of_scheme(view, scheme).next().is_none();
    // A group that is not whole may have been closed to be emptied.
    let may_open = |disks: &[usize]| closed.get(&sorted(disks)).is_none_or(|group| view.is_whole(group));
    let mut missing = Vec::new();
    if draw.is_small {
        missing.extend(
            draw.combinations().into_iter().filter(|disks| may_open(disks) && known.insert(sorted(disks))),
        );
    } else if may_decide {
        for (set, group) in closed {
            let is_needed = set.iter().any(|disk| draw.load[*disk] < draw.quota[*disk]);
            if is_needed
                && group.successor.is_none()
                && may_open(set)
                && draw.accepts(set)
                && known.insert(set.clone())
            {
                set.iter().for_each(|disk| draw.load[*disk] += 1);
                missing.push(set.clone());
            }
        }
        let mut taken = known.iter().chain(closed.keys()).cloned().collect();
        missing.extend(draw.up_to_quota(&mut taken));
        // New nodes in a full cluster need a group of their own, or their space cannot be used.
        let best = open().map(|group| least_free(view, group.disks())).max().unwrap_or(0);
        let is_roomy = |disks: &Vec<usize>| {
            let free = least_free(view, disks.iter().copied());
            free / 2 > best && disks.iter().any(|disk| free > view.disks[*disk].space.total / ROOMY_DIVISOR)
        };
        if missing.is_empty() {
            missing.extend(
                draw.roomiest()
                    .filter(|disks| is_roomy(disks) && may_open(disks) && !known.contains(&sorted(disks))),
            );
        }
    }
    if missing.is_empty() && may_decide && !open().any(|group| is_writable(view, group)) {
        let is_open = |set: &Vec<usize>| open().any(|group| group.set() == *set);
        let can_reopen = |group: &GroupView| {
            group.successor.is_none()
                && is_writable(view, group)
                && is_safe(view, &group.set())
                && !is_open(&group.set())
        };
        let reopened = closed.values().find(|group| can_reopen(group)).map(|group| group.set());
        missing
            .extend(reopened.or_else(|| last_resort(view, scheme).filter(|disks| !is_open(&sorted(disks)))));
    }
    missing
}

/// Whether data on these disks survives the loss of all drained nodes.
fn is_safe(view: &View, disks: &[usize]) -> bool {
    let drained =
        disks.iter().filter(|disk| view.node_state(&view.disks[**disk]) == NodeState::Drained).count();
    drained <= usize::from(disks.len() > 1)
}

/// Chooses a group when writers have none. It uses distinct nodes, but ignores pending node drains, and zones except in
/// stretch mode.
fn last_resort(view: &View, scheme: Redundancy) -> Option<Vec<usize>> {
    let is_usable = |disk: &DiskView| disk.works && !disk.is_leaving();
    let mut disks: Vec<usize> = (0..view.disks.len()).filter(|disk| is_usable(&view.disks[*disk])).collect();
    disks.sort_by_key(|disk| {
        let state = view.node_state(&view.disks[*disk]);
        (state == NodeState::Drained, state == NodeState::Draining, Reverse(view.disks[*disk].space.free))
    });
    let mut members: Vec<usize> = Vec::new();
    for disk in disks {
        let fits = view.stretch.is_none() || view.fits_zones(disk, members.iter().copied(), scheme.width());
        if fits
            && members.len() < scheme.width()
            && members.iter().all(|member| view.are_apart(disk, *member))
        {
            members.push(disk);
        }
    }
    (members.len() == scheme.width() && is_safe(view, &members)).then_some(members)
}

/// Closes groups that are unused, duplicates, surplus or badly placed. The last good group of a redundancy stays open.
pub(super) fn close(view: &View) -> Vec<Command> {
    let schemes: BTreeSet<Redundancy> = view.groups.iter().map(GroupView::redundancy).collect();
    let (targets, mut closing) = (Targets::new(view), Vec::new());
    for scheme in schemes {
        let mut open: Vec<&GroupView> = of_scheme(view, scheme).filter(|group| !group.is_closed).collect();
        if !view.schemes.contains(&scheme) {
            closing.append(&mut open);
            continue;
        }
        // Of duplicates, the most complete and then the oldest one stays.
        open.sort_by_cached_key(|group| Reverse(view.sources(group).count()));
        let mut sets = BTreeSet::new();
        closing.extend(open.extract_if(.., |group| !sets.insert(group.set())));
        let is_bad = |group: &GroupView| {
            let must_leave =
                |disk: &DiskView| disk.is_draining || (scheme.width() == 1 && !view.is_in_use(disk));
            group.disks().any(|disk| must_leave(&view.disks[disk]))
                || view.misplaced_slot(group).is_some()
                || needs_emptying(view, &targets, group)
        };
        let (bad, good): (Vec<&GroupView>, Vec<&GroupView>) =
            open.into_iter().partition(|group| is_bad(group));
        if good.iter().any(|group| view.is_whole(group)) {
            closing.extend(bad);
        }
        closing.extend(surplus(view, scheme, good));
    }
    let close = |group: &GroupView| {
        Command::Placement(PlacementChange::CloseGroup { group: group.id, successor: None })
    };
    closing.into_iter().map(close).collect()
}

/// Open groups whose disks are all well above their quota, the emptiest first.
fn surplus<'a>(view: &'a View, scheme: Redundancy, mut open: Vec<&'a GroupView>) -> Vec<&'a GroupView> {
    let mut draw = Draw::new(view, scheme);
    if draw.is_small {
        return Vec::new();
    }
    let roomiest = open.iter().max_by_key(|group| least_free(view, group.disks())).map(|group| group.id);
    open.sort_by_key(|group| group.bytes);
    open.retain(|group| {
        let is_above = |disk: usize| draw.load[disk] > draw.quota[disk] + draw.quota[disk].div_ceil(2);
        let is_surplus = Some(group.id) != roomiest && view.is_whole(group) && group.disks().all(is_above);
        if is_surplus {
            group.disks().for_each(|disk| draw.load[disk] -= 1);
        }
        is_surplus
    });
    open
}
