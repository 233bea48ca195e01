//! Rebalancing: which extents move from which placement group to which.
//!
//! An extent occupies every disk of its group, so data cannot move between two disks in isolation. Instead, each group
//! has a *load*: the sum of its disks' fill ratios, including incoming copies. Moving data to a group with a lower load
//! evens out the disks, whatever their sizes and whichever disks the two groups share. The work ends when all loads are
//! close, even if the disks cannot be equally full.
//!
//! For each redundancy scheme, source groups are taken in order of falling load. Each is paired with the least loaded
//! target that has room. A transfer is limited to the bytes that would equalize the two loads, so it does not
//! overshoot. The transfers of one round share no disk, so they do not invalidate each other's estimates. Only groups
//! that have all their copies, on disks that are not being drained, take part.
//!
//! As soon as any volume asks for a class, disks are compared only with those of their own class, and a transfer stays among groups
//! with the same classes of disks. The data of pinned groups moves only within its node.
//!
//! Rebalancing starts at a difference of `START` and continues down to `STOP`, which keeps it from starting and
//! stopping repeatedly.
//!
//! The hard case is one new disk in a full cluster: each of its groups also contains full disks. Two moves still work.
//! Moving a whole slot needs room only on the new disk. And a disk that is in both groups of a transfer frees as much
//! as it receives, so it needs room for only one step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use namespace::GROUPS_MAX;
use status::admin::NodeState;
use types::{DeviceClass, GroupId, Redundancy};

use super::targets::{Purpose, Targets, best_substitute, open_groups, room_in_exchange};
use crate::view::{DiskView, GroupView, View};

/// The difference in fullness at which rebalancing starts by itself, and the one at which it stops.
const START: f64 = 0.10;
const STOP: f64 = 0.05;

/// Closed groups with data are merged into open ones only if there are more than this many.
const CLOSED_MIN: usize = 64;

/// The most transfers at a time.
const TRANSFERS_MAX: usize = 32;

/// The most slots for which a disk is sought at a time.
const SLOTS_TRIED: usize = 256;

/// Extents to be relocated.
pub(crate) struct Transfer<'a> {
    pub(crate) from: &'a GroupView,
    pub(crate) to: &'a GroupView,
    /// Moving more than this at once would overshoot.
    pub(crate) bytes: u64,
}

impl Transfer<'_> {
    /// Whether the transfer uses a disk's reserved space, and must therefore take small steps.
    pub(crate) fn is_tight(&self, view: &View) -> bool {
        room_in_exchange(view, self.to, |_| false) == 0
    }
}

/// A slot that is to leave a full disk.
pub(crate) struct SlotMove<'a> {
    pub(crate) group: &'a GroupView,
    pub(crate) index: usize,
    pub(crate) to: &'a DiskView,
}

/// Why the disks are uneven although nothing is being moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    /// This disk does not work, so its usage is unknown.
    Away(store::DiskId),
    /// The node with this index has data and works, but is drained.
    Drained(usize),
    /// Some data lacks copies, or is on a disk or node that is being drained.
    Unsteady,
    /// The groups that should get data have no room.
    NoSpace,
    /// Nothing could be taken out of the groups that should give data.
    Immovable,
}

fn balanced_disks(view: &View) -> impl Iterator<Item = &DiskView> {
    view.disks.iter().filter(|disk| disk.works && disk.slots > 0 && view.takes_data(disk))
}

/// The class within which a disk is balanced.
fn balanced_class(view: &View, disk: &DiskView) -> Option<DeviceClass> {
    disk.class.filter(|_| !view.classes.is_empty())
}

/// The sets of disks that should be equally full.
fn peers(view: &View) -> impl Iterator<Item = Vec<&DiskView>> {
    let mut classes: BTreeMap<_, Vec<&DiskView>> = BTreeMap::new();
    balanced_disks(view).for_each(|disk| classes.entry(balanced_class(view, disk)).or_default().push(disk));
    classes.into_values()
}

/// The largest difference in fullness between two [`peers`].
fn spread(view: &View) -> f64 {
    let among = |disks: Vec<&DiskView>| {
        let fullness = || disks.iter().map(|disk| disk.fullness(0));
        fullness().fold(0.0, f64::max) - fullness().fold(1.0, f64::min)
    };
    peers(view).map(among).fold(0.0, f64::max)
}

/// Whether the disks differ enough to start, and some move would help. `held` are groups whose data must stay where it is.
pub(crate) fn is_uneven(view: &View, held: &BTreeSet<GroupId>) -> bool {
    spread(view) >= START && (!transfers_above(view, START, held).is_empty() || slot_move(view).is_some())
}

/// The difference in percentage points, if it is large enough to start.
pub(crate) fn large_spread(view: &View) -> Option<u64> {
    Some(spread(view)).filter(|spread| *spread >= START).map(|spread| (spread * 100.0).round() as u64)
}

/// Explains why there are no [`transfers`]. Returns `None` if the cluster is as balanced as its redundancy schemes, its
/// nodes and the `held` groups allow.
pub(crate) fn obstacle(view: &View, held: &BTreeSet<GroupId>) -> Option<Obstacle> {
    if let Some(disk) = view.disks.iter().find(|disk| !disk.works && disk.slots > 0 && view.is_in_use(disk)) {
        return Some(Obstacle::Away(disk.id));
    }
    large_spread(view)?;
    let with_data = || view.groups.iter().filter(|group| group.bytes > 0 && !group.place.is_pinned);
    let mut disks = with_data().flat_map(|group| group.disks()).map(|disk| &view.disks[disk]);
    let drained = disks.find(|disk| disk.works && view.node_state(disk) == NodeState::Drained);
    if let Some(node) = drained.and_then(|disk| disk.node) {
        return Some(Obstacle::Drained(node));
    }
    if with_data().any(|group| !is_steady(view, group)) {
        return Some(Obstacle::Unsteady);
    }
    if !transfers_above(view, START, held).is_empty() {
        return Some(Obstacle::Immovable);
    }
    let would_gain = |Exchange { givers, takers }: Exchange<'_>| {
        givers
            .iter()
            .find(|(_, from)| !held.contains(&from.id))
            .zip(takers.first())
            .is_some_and(|((high, _), (low, _))| high - low > START)
    };
    exchanges(view).any(would_gain).then_some(Obstacle::NoSpace)
}

/// An estimate of the bytes that have yet to be copied.
pub(crate) fn excess(view: &View) -> u64 {
    let among = |disks: Vec<&DiskView>| {
        let (used, total) =
            disks.iter().fold((0, 0), |(used, total), disk| (used + disk.used(), total + disk.space.total));
        let level = used as f64 / total.max(1) as f64;
        let above = |disk: &DiskView| (disk.used() as f64 - level * disk.space.total as f64).max(0.0) as u64;
        disks.into_iter().map(above).sum::<u64>()
    };
    peers(view).map(among).sum()
}

/// The next transfers, which share no disks. `exhausted` are groups from which nothing can be moved.
pub(crate) fn transfers<'a>(view: &'a View, exhausted: &BTreeSet<GroupId>) -> Vec<Transfer<'a>> {
    if spread(view) <= STOP { Vec::new() } else { transfers_above(view, STOP, exhausted) }
}

fn is_steady(view: &View, group: &GroupView) -> bool {
    view.is_whole(group) && group.disks().all(|disk| view.is_in_use(&view.disks[disk]))
}

fn has_movable_data(view: &View, group: &GroupView) -> bool {
    group.bytes > 0 && group.successor.is_none() && is_steady(view, group)
}

fn with_load<'a>(view: &View, group: &'a GroupView) -> (f64, &'a GroupView) {
    (group.disks().map(|disk| &view.disks[disk]).map(|disk| disk.fullness(disk.incoming)).sum(), group)
}

/// Groups among which extents may move, each with its load.
#[derive(Default)]
struct Exchange<'a> {
    /// The groups that can give extents, the highest load first.
    givers: Vec<(f64, &'a GroupView)>,
    /// The groups that can take extents if they have room, the lowest load first.
    takers: Vec<(f64, &'a GroupView)>,
}

/// What the groups of one [`Exchange`] have in common: their redundancy, their pinned node and the classes of their disks.
fn kind(view: &View, group: &GroupView) -> (Redundancy, Option<usize>, Vec<Option<DeviceClass>>) {
    let mut classes: Vec<_> = group.disks().map(|disk| balanced_class(view, &view.disks[disk])).collect();
    classes.sort_unstable();
    (group.redundancy(), view.pinned_node(group), classes)
}

/// Whether an open group could stand in for the target of a transfer out of `from`.
pub(crate) fn may_transfer(view: &View, from: &GroupView, to: &GroupView) -> bool {
    with_load(view, from).0 - with_load(view, to).0 > STOP
        && is_steady(view, to)
        && view.misplaced_slot(to).is_none()
        && kind(view, from) == kind(view, to)
}

/// Divides the groups by their [`kind`].
fn exchanges(view: &View) -> impl Iterator<Item = Exchange<'_>> {
    let mut all: BTreeMap<_, Exchange<'_>> = BTreeMap::new();
    for group in view.groups.iter().filter(|group| has_movable_data(view, group)) {
        all.entry(kind(view, group)).or_default().givers.push(with_load(view, group));
    }
    let pinned = (!view.strict_nodes.is_empty()).then_some(Redundancy::copies(1));
    let schemes: BTreeSet<Redundancy> = view.schemes.iter().copied().chain(pinned).collect();
    let open = schemes.into_iter().flat_map(|scheme| open_groups(view, scheme));
    for group in open.filter(|group| is_steady(view, group) && view.misplaced_slot(group).is_none()) {
        all.entry(kind(view, group)).or_default().takers.push(with_load(view, group));
    }
    all.into_values().map(|mut exchange| {
        exchange.givers.sort_by(|a, b| b.0.total_cmp(&a.0));
        exchange.takers.sort_by(|a, b| a.0.total_cmp(&b.0));
        exchange
    })
}

fn transfers_above<'a>(view: &'a View, gain_min: f64, exhausted: &BTreeSet<GroupId>) -> Vec<Transfer<'a>> {
    let (mut transfers, mut busy) = (Vec::new(), BTreeSet::new());
    for Exchange { givers, takers } in exchanges(view) {
        for (high, from) in givers {
            let is_free = |group: &GroupView| group.disks().all(|disk| !busy.contains(&disk));
            if !is_free(from) || exhausted.contains(&from.id) || transfers.len() >= TRANSFERS_MAX {
                continue;
            }
            let taker = takers
                .iter()
                .take_while(|(low, _)| high - low > gain_min)
                .filter(|(_, to)| is_free(to))
                .map(|(low, to)| (*low, *to, room_in_exchange(view, to, |disk| from.has_disk(disk))))
                .find(|(.., room)| *room > 0);
            let Some((low, to, room)) = taker else { continue };
            let changed =
                from.disks().chain(to.disks()).filter(|disk| from.has_disk(*disk) != to.has_disk(*disk));
            let per_byte: f64 = changed.map(|disk| 1.0 / view.disks[disk].space.total.max(1) as f64).sum();
            debug_assert!(high > low, "a transfer goes to a group with a lower load");
            transfers.push(Transfer { from, to, bytes: (((high - low) / per_byte) as u64).min(room) });
            busy.extend(from.disks().chain(to.disks()));
        }
    }
    transfers
}

/// Picks the largest slot to move off a full disk. The new disk must end up clearly emptier than the old one is now, so
/// that the slot never moves back.
pub(crate) fn slot_move(view: &View) -> Option<SlotMove<'_>> {
    let is_full = |disk: &DiskView| !disk.fits_extent(disk.room());
    let most = balanced_disks(view).map(DiskView::room).max()?;
    let groups = view.groups.iter().filter(|group| group.is_measured && group.bytes <= most);
    let mut slots: Vec<(&GroupView, usize)> = groups
        .filter(|group| has_movable_data(view, group))
        .flat_map(|group| (0..group.slots.len()).map(move |index| (group, index)))
        .filter(|(group, index)| is_full(&view.disks[group.slots[*index].disk]))
        .collect();
    slots.sort_by_key(|(group, _)| Reverse(group.bytes));
    let targets = Targets::new(view);
    slots.into_iter().take(SLOTS_TRIED).find_map(|(group, index)| {
        let to = &view.disks[targets.find(group, index, Purpose::Spread)?];
        let after = to.fullness(to.incoming + to.lacks(group.id, group.bytes));
        let gain = fullness_without_strays(view, group.slots[index].disk) - after;
        (gain > START).then_some(SlotMove { group, index, to })
    })
}

/// A disk's fill ratio once it has deleted the leftover data of slots that moved away.
fn fullness_without_strays(view: &View, at: usize) -> f64 {
    let disk = &view.disks[at];
    let is_lost = |id: GroupId| view.find_group(id).is_some_and(|group| !group.has_disk(at));
    let usage = disk.usage.iter().flat_map(|usage| usage.iter());
    let strays: u64 = usage.filter(|(id, _)| is_lost(**id)).map(|(_, bytes)| bytes).sum();
    disk.used().saturating_sub(strays) as f64 / disk.space.total.max(1) as f64
}

fn closed_with_data(view: &View) -> impl Iterator<Item = &GroupView> {
    let is_idle = |group: &&GroupView| group.is_closed && group.successor.is_none() && group.bytes > 0;
    view.groups
        .iter()
        .filter(is_idle)
        .filter(|group| !group.place.is_pinned && view.schemes.contains(&group.redundancy()))
}

/// How many closed groups with data are acceptable.
fn closed_max(view: &View) -> usize {
    let open = view.groups.iter().filter(|group| !group.is_closed).count();
    open.min((GROUPS_MAX * 3 / 4).saturating_sub(open)).max(CLOSED_MIN)
}

/// Whether closed groups have piled up, and can be merged.
pub(crate) fn has_too_many_closed(view: &View, held: &BTreeSet<GroupId>) -> bool {
    closed_with_data(view).count() > closed_max(view) && merge(view, held).is_some()
}

/// The transfer that empties the smallest closed group. Returns `None` once closed groups are down to half their limit.
pub(crate) fn merge<'a>(view: &'a View, exhausted: &BTreeSet<GroupId>) -> Option<Transfer<'a>> {
    if closed_with_data(view).count() <= closed_max(view) / 2 {
        return None;
    }
    let movable =
        closed_with_data(view).filter(|group| view.is_whole(group) && !exhausted.contains(&group.id));
    let from = movable.min_by_key(|group| group.bytes)?;
    best_substitute(view, from).map(|(to, bytes)| Transfer { from, to, bytes })
}
