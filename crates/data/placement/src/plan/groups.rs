//! Which groups take new data: adding and reopening them, and closing those that should not.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use namespace::{Command, PlacementChange, SlotState};
use status::admin::NodeState;
use types::Redundancy;

use super::draw::{Draw, groups_max, open_set, sorted};
use super::moves::needs_emptying;
use super::pinned;
use super::targets::Targets;
use crate::demand::Pool;
use crate::view::{DiskView, GroupView, View};

/// Free space below this fraction of a disk does not justify a group of its own.
const ROOMY_DIVISOR: u64 = 32;

/// Whether a group would take writes if it were open, at least once its absent disks are given up.
pub(super) fn is_writable(view: &View, group: &GroupView) -> bool {
    let present =
        group.slots.iter().filter(|slot| slot.state != SlotState::Absent && view.disks[slot.disk].works);
    present.count() >= view.min_present(group.redundancy()) && !view.is_stranded(group)
}

/// Whether a pool has a group that would take writes, or the working disks can form one.
pub(crate) fn can_be_written(view: &View, pool: Pool) -> bool {
    view.groups_of(pool).any(|group| is_writable(view, group)) || last_resort(view, pool).is_some()
}

fn least_free(view: &View, disks: impl Iterator<Item = usize>) -> u64 {
    disks.map(|disk| view.disks[disk].space.free).min().unwrap_or(0)
}

/// Adds or reopens the groups that are missing, for each pool and for the nodes of strict volumes.
pub(super) fn add(view: &View) -> Vec<Command> {
    let open = |group: &GroupView| Command::Placement(PlacementChange::OpenGroup { group: group.id });
    let (reopened, bare_disks) = pinned::missing(view);
    let mut commands: Vec<Command> = reopened.into_iter().map(open).collect();
    // The new groups, each with its position among those of its pool.
    let pin = |disk: usize| {
        (0, Command::Placement(PlacementChange::AddPinnedGroup { disk: view.disks[disk].id.0 }))
    };
    let mut added: Vec<(usize, Command)> = bare_disks.into_iter().map(pin).collect();
    for pool in view.pools.iter().copied().filter(|pool| pool.scheme.width() > 0) {
        let closed = view.groups_of(pool).filter(|group| group.is_closed);
        let closed: BTreeMap<Vec<usize>, &GroupView> = closed.map(|group| (group.set(), group)).collect();
        for (position, disks) in missing(view, pool, &closed).into_iter().enumerate() {
            match closed.get(&sorted(&disks)) {
                Some(group) if group.successor.is_some() => {}
                Some(group) => commands.push(open(group)),
                None => {
                    let disks = disks.iter().map(|disk| view.disks[*disk].id.0).collect();
                    added.push((position, add_group(pool.scheme, disks)));
                }
            }
        }
    }
    let room = groups_max(view).saturating_sub(view.groups.len());
    if added.len() > room {
        // The pools take turns, so that none is left without a group.
        added.sort_by_key(|(position, _)| *position);
    }
    commands.extend(added.into_iter().take(room).map(|(_, command)| command));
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
fn missing(view: &View, pool: Pool, closed: &BTreeMap<Vec<usize>, &GroupView>) -> Vec<Vec<usize>> {
    let mut draw = Draw::new(view, pool);
    let open = || view.groups_of(pool).filter(|group| !group.is_closed);
    let mut known: BTreeSet<Vec<usize>> = view.groups_of(pool).filter_map(open_set).collect();
    let may_decide = view.is_settled || view.groups_of(pool).next().is_none();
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
        missing.extend(reopened.or_else(|| last_resort(view, pool).filter(|disks| !is_open(&sorted(disks)))));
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
fn last_resort(view: &View, pool: Pool) -> Option<Vec<usize>> {
    let scheme = pool.scheme;
    let is_usable = |disk: &DiskView| pool.has_disk(disk) && disk.works && !disk.is_leaving();
    let mut disks: Vec<usize> = (0..view.disks.len()).filter(|disk| is_usable(&view.disks[*disk])).collect();
    disks.sort_by_key(|disk| {
        let disk = &view.disks[*disk];
        let state = view.node_state(disk);
        (
            state == NodeState::Drained,
            state == NodeState::Draining,
            view.is_avoided(disk),
            Reverse(disk.space.free),
        )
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

/// Closes groups that are unused, duplicates, surplus or badly placed. The last good group of a pool stays open.
pub(super) fn close(view: &View) -> Vec<Command> {
    let schemes: BTreeSet<Redundancy> = view.groups.iter().map(GroupView::redundancy).collect();
    let targets = Targets::new(view);
    let mut closing = pinned::unwanted(view, &targets);
    for scheme in schemes {
        let mut open: Vec<&GroupView> =
            view.groups_of(Pool::any(scheme)).filter(|group| !group.is_closed).collect();
        closing.extend(open.extract_if(.., |group| view.pools_of(group).next().is_none()));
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
        let whole = good.iter().filter(|group| view.is_whole(group));
        let served: BTreeSet<Pool> = whole.flat_map(|group| view.pools_of(group)).collect();
        closing
            .extend(bad.into_iter().filter(|group| view.pools_of(group).all(|pool| served.contains(&pool))));
        closing.extend(surplus(view, scheme, good));
    }
    let close = |group: &GroupView| {
        Command::Placement(PlacementChange::CloseGroup { group: group.id, successor: None })
    };
    closing.into_iter().map(close).collect()
}

/// Open groups whose disks are all well above their quota, the emptiest first. That must hold in each pool of a group, or the
/// other pool would open it again.
fn surplus<'a>(view: &'a View, scheme: Redundancy, mut open: Vec<&'a GroupView>) -> Vec<&'a GroupView> {
    let pools = view.pools.iter().filter(|pool| pool.scheme == scheme);
    let mut draws: BTreeMap<Pool, Draw<'_>> = pools.map(|pool| (*pool, Draw::new(view, *pool))).collect();
    let roomiest = |pool: &Pool| {
        let groups = open.iter().filter(|group| pool.has_group(group));
        groups.max_by_key(|group| least_free(view, group.disks())).map(|group| group.id)
    };
    let roomiest: Vec<_> = draws.keys().filter_map(roomiest).collect();
    open.sort_by_key(|group| group.bytes);
    open.retain(|group| {
        let is_above_quota = |draw: &Draw<'_>| {
            !draw.is_small
                && group.disks().all(|disk| draw.load[disk] > draw.quota[disk] + draw.quota[disk].div_ceil(2))
        };
        let is_surplus = !roomiest.contains(&group.id)
            && view.is_whole(group)
            && view.pools_of(group).all(|pool| is_above_quota(&draws[&pool]));
        for (_, draw) in draws.iter_mut().filter(|(pool, _)| is_surplus && pool.has_group(group)) {
            group.disks().for_each(|disk| draw.load[disk] -= 1);
        }
        is_surplus
    });
    open
}
