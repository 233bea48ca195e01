//! A snapshot of the cluster for decisions: the rows, the records and the state of the disks, joined and indexed.

mod marks;
mod stretch;

mod pools;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use extents::{Group, GroupPlace, Slot};
use namespace::{PlacementState, SlotState};
use status::admin::{JobState, NodeState};
use status::stretch::Stretch;
use store::{DiskId, FragmentStore, Space};
use types::{BLOCK, DeviceClass, EXTENT_MAX, Epoch, GroupId, Redundancy};

use crate::demand::{Demand, Pool};
use crate::presence::{Presence, Successors, Usage};
use crate::records::{Goal, MarkRecord, NodeRecord, Records, class_of};

/// Moves leave this fraction of a disk free for applications, but at most [`RESERVE_MAX`].
const RESERVE_DIVISOR: u64 = 32;
const RESERVE_MAX: u64 = 16 << 30;

/// A disk's free bytes beyond the reserve that is kept for applications.
pub(crate) fn above_reserve(space: Space) -> u64 {
    space.free.saturating_sub((space.total / RESERVE_DIVISOR).min(RESERVE_MAX))
}

/// The cluster at one moment. Disks, nodes and groups refer to each other by their indexes here.
pub(crate) struct View {
    pub(crate) level: u32,
    /// Whether the disks are on nodes that come and go. On one machine, each disk counts as a node.
    pub(crate) is_cluster: bool,
    /// Whether every disk with data has reported to this driver, or has had the time to.
    pub(crate) is_settled: bool,
    /// The state of the rebalance job, unless there is none.
    pub(crate) rebalance: Option<JobState>,
    /// The pools that volumes write to.
    pub(crate) pools: BTreeSet<Pool>,
    /// The redundancies of these pools.
    pub(crate) schemes: BTreeSet<Redundancy>,
    /// The nodes that have strict volumes.
    pub(crate) strict_nodes: BTreeSet<usize>,
    /// The nodes that volumes with preferred locality ask for.
    pub(crate) preferred_nodes: BTreeSet<usize>,
    /// The classes that strict volumes ask for, each with the node of such a volume.
    strict_classes: BTreeSet<(usize, DeviceClass)>,
    /// The classes that volumes ask for.
    pub(crate) classes: BTreeSet<DeviceClass>,
    /// Sorted by ID.
    pub(crate) disks: Vec<DiskView>,
    /// Sorted by name.
    pub(crate) nodes: Vec<NodeView>,
    /// Sorted by ID.
    pub(crate) groups: Vec<GroupView>,
    /// For each zone, the number of nodes that are in normal use and not avoided.
    pub(crate) zones: Vec<usize>,
    /// The zones of stretch mode, if it is on.
    pub(crate) stretch: Option<Stretch>,
}

pub(crate) struct DiskView {
    pub(crate) id: DiskId,
    /// Unknown only at feature level 0, for a disk that this driver has not seen.
    pub(crate) node: Option<usize>,
    pub(crate) size: u64,
    /// `None` until an agent reports it. Agents of release 0.2 never do.
    pub(crate) class: Option<DeviceClass>,
    pub(crate) is_retired: bool,
    /// `None` while it cannot be reached.
    pub(crate) store: Option<Arc<dyn FragmentStore>>,
    pub(crate) works: bool,
    /// Whether writes to the disk's groups should continue without the disk.
    pub(crate) is_given_up: bool,
    /// How long it has not worked.
    pub(crate) absent_for: Duration,
    /// Which disks may take over its Absent slots.
    pub(crate) successors: Successors,
    pub(crate) space: Space,
    /// Whether the disk recently refused a write for lack of space.
    pub(crate) is_full: bool,
    pub(crate) usage: Option<Usage>,
    /// Whether the disk is to be emptied and kept empty.
    pub(crate) is_draining: bool,
    /// The goal and the state of its active job.
    pub(crate) job: Option<(Goal, JobState)>,
    /// The number of the disk's slots in any state, including slots that are moving to it.
    pub(crate) slots: usize,
    pub(crate) in_slots: usize,
    /// How many of its `slots` belong to pinned groups.
    pub(crate) pinned_slots: usize,
    /// The bytes that the disk has yet to receive for its slots.
    pub(crate) incoming: u64,
}

pub(crate) struct NodeView {
    pub(crate) name: String,
    pub(crate) zone: Option<usize>,
    pub(crate) record: NodeRecord,
    pub(crate) mark: Option<MarkRecord>,
    /// The number of volumes whose home it is.
    pub(crate) homes: u64,
}

pub(crate) struct GroupView {
    pub(crate) id: GroupId,
    pub(crate) epoch: Epoch,
    pub(crate) slots: Vec<SlotView>,
    /// The number of slots needed to read the data.
    pub(crate) needed: u8,
    pub(crate) is_closed: bool,
    /// Its class, its nodes, and whether it is pinned.
    pub(crate) place: GroupPlace,
    pub(crate) successor: Option<SuccessorView>,
    /// The space that one slot takes: as last reported, or estimated.
    pub(crate) bytes: u64,
    /// Whether `bytes` was reported by a disk.
    pub(crate) is_measured: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlotView {
    pub(crate) disk: usize,
    pub(crate) state: SlotState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SuccessorView {
    pub(crate) index: usize,
    pub(crate) disk: usize,
}

/// The sources of a [`View`].
pub(crate) struct Sources<'a> {
    pub(crate) state: &'a PlacementState,
    pub(crate) records: &'a Records,
    pub(crate) presence: &'a Presence,
    pub(crate) demand: &'a Demand,
    /// The number of volumes whose home each node is.
    pub(crate) homes: &'a BTreeMap<String, u64>,
    /// The driver's monotonic time.
    pub(crate) now: Duration,
    /// Seconds since 1970.
    pub(crate) wall: u64,
}

impl View {
    pub(crate) fn new(sources: Sources<'_>) -> View {
        let Sources { state, records, presence, now, .. } = sources;
        let node_of = |disk: DiskId| {
            presence.node(disk).or_else(|| records.disks.get(&disk).map(|record| record.node.as_str()))
        };
        let names: BTreeSet<&str> = state.disks.iter().filter_map(|row| node_of(DiskId(row.disk))).collect();
        let (nodes, zones) = nodes(&names, &sources);
        let jobs: BTreeMap<DiskId, (Goal, JobState)> = records
            .active_jobs()
            .filter_map(|job| Some((job.goal.disk()?, (job.goal, job.report.state))))
            .collect();
        let disks = state.disks.iter().map(|row| {
            let id = DiskId(row.disk);
            let node =
                node_of(id).and_then(|name| nodes.binary_search_by(|node| node.name.as_str().cmp(name)).ok());
            let is_removed = node.is_some_and(|node| nodes[node].record.state == NodeState::Removed);
            let mut disk = DiskView::new(id, row.bytes, row.retired, is_removed, &sources);
            (disk.node, disk.job) = (node, jobs.get(&id).copied());
            disk
        });
        let disks = disks.collect();
        let rebalance =
            records.active_jobs().find(|job| job.goal == Goal::Rebalance).map(|job| job.report.state);
        let mut view = View {
            level: state.level,
            is_cluster: presence.is_cluster(),
            is_settled: false,
            rebalance,
            pools: BTreeSet::new(),
            schemes: BTreeSet::new(),
            strict_nodes: BTreeSet::new(),
            preferred_nodes: BTreeSet::new(),
            strict_classes: BTreeSet::new(),
            classes: BTreeSet::new(),
            disks,
            nodes,
            groups: Vec::new(),
            zones: vec![0; zones],
            stretch: records.get(crate::Driver::STRETCH_RECORD),
        };
        view.add_groups(state);
        view.add_demand(sources.demand);
        // The lost node of a strict volume must not delay every new leader.
        let was_given_up =
            |disk: &DiskView| records.disks.get(&disk.id).is_some_and(|record| record.absent_since.is_some());
        let has_reported = |disk: &DiskView| {
            disk.in_slots == 0
                || presence.node(disk.id).is_some()
                || (disk.has_only_pinned_slots() && was_given_up(disk))
        };
        view.is_settled = presence.has_waited(now) || view.disks.iter().all(has_reported);
        let in_use = view.disks.iter().filter(|disk| view.takes_data(disk)).filter_map(|disk| disk.node);
        for node in in_use.collect::<BTreeSet<_>>() {
            if let Some(zone) = view.nodes[node].zone {
                view.zones[zone] += 1;
            }
        }
        view
    }

    fn add_groups(&mut self, state: &PlacementState) {
        let names: Vec<Arc<str>> = self.nodes.iter().map(|node| node.name.as_str().into()).collect();
        for row in &state.groups {
            let slots = row.slots.iter();
            let slots = slots.filter_map(|slot| {
                Some(SlotView { disk: self.find_disk(DiskId(slot.disk))?, state: slot.state })
            });
            let slots: Vec<SlotView> = slots.collect();
            let is_pinned = state.pinned.binary_search(&row.id).is_ok();
            let disks = slots.iter().map(|slot| &self.disks[slot.disk]);
            let place = GroupPlace::of(
                is_pinned,
                disks.map(|disk| (disk.node.map(|at| Arc::clone(&names[at])), disk.class)),
            );
            let closed =
                state.closed.binary_search_by_key(&row.id, |(id, _)| *id).ok().map(|at| state.closed[at].1);
            let successor = closed.flatten().and_then(|successor| {
                Some(SuccessorView {
                    index: usize::from(successor.index),
                    disk: self.find_disk(DiskId(successor.disk))?,
                })
            });
            let group = GroupView {
                id: row.id,
                epoch: row.epoch,
                slots,
                needed: row.needed,
                is_closed: closed.is_some(),
                place,
                successor,
                bytes: 0,
                is_measured: false,
            };
            for disk in group.disks().chain(successor.map(|successor| successor.disk)) {
                self.disks[disk].slots += 1;
                self.disks[disk].pinned_slots += usize::from(is_pinned);
            }
            for slot in &group.slots {
                self.disks[slot.disk].in_slots += usize::from(slot.state == SlotState::In);
            }
            self.groups.push(group);
        }
        let reporting: Vec<usize> =
            (0..self.disks.len()).filter(|disk| self.disks[*disk].usage.is_some()).collect();
        for at in 0..self.groups.len() {
            let group = &self.groups[at];
            let measured = self.sources(group).filter_map(|disk| disk.bytes_of(group.id)).max();
            let estimated = || self.sources(group).map(|disk| disk.used() / disk.in_slots as u64).min();
            // If a group has no complete slot, any disk may hold the largest part of it.
            let scattered = || reporting.iter().filter_map(|disk| self.disks[*disk].bytes_of(group.id)).max();
            let (id, bytes) = (group.id, measured.or_else(estimated).or_else(scattered).unwrap_or(0));
            let receivers: Vec<usize> = group.receivers().map(|(_, disk)| disk).collect();
            for disk in receivers {
                self.disks[disk].incoming += self.disks[disk].lacks(id, bytes);
            }
            (self.groups[at].bytes, self.groups[at].is_measured) = (bytes, measured.is_some());
        }
    }

    pub(crate) fn find_disk(&self, id: DiskId) -> Option<usize> {
        self.disks.binary_search_by_key(&id, |disk| disk.id).ok()
    }

    pub(crate) fn find_node(&self, name: &str) -> Option<usize> {
        self.nodes.binary_search_by(|node| node.name.as_str().cmp(name)).ok()
    }

    /// The disks of each node, by its index.
    pub(crate) fn disks_by_node(&self) -> Vec<Vec<&DiskView>> {
        let mut all = vec![Vec::new(); self.nodes.len()];
        for disk in &self.disks {
            disk.node.iter().for_each(|node| all[*node].push(disk));
        }
        all
    }

    pub(crate) fn find_group(&self, id: GroupId) -> Option<&GroupView> {
        self.groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| &self.groups[at])
    }

    /// The working disks whose slots of a group are complete.
    pub(crate) fn sources<'a>(&'a self, group: &'a GroupView) -> impl Iterator<Item = &'a DiskView> {
        let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In);
        complete.map(|slot| &self.disks[slot.disk]).filter(|disk| disk.works)
    }

    /// Whether every slot is complete and on a working disk.
    pub(crate) fn is_whole(&self, group: &GroupView) -> bool {
        self.sources(group).count() == group.slots.len()
    }

    /// Whether a disk is receiving copies that a group lacks. Pinned groups do not count, because they wait for their node.
    pub(crate) fn is_rebuilding(&self) -> bool {
        let mut shared = self.groups.iter().filter(|group| !group.place.is_pinned);
        shared.any(|group| group.receivers().next().is_some() && !self.is_whole(group))
    }

    /// A group's effective number of copies: one more than the further disk losses it survives, or 0 if it is
    /// unreadable.
    pub(crate) fn copies_held(&self, group: &GroupView) -> usize {
        (self.sources(group).count() + 1).saturating_sub(group.needed.into())
    }

    /// Whether too few complete slots of a group are on working disks to read it.
    pub(crate) fn is_stranded(&self, group: &GroupView) -> bool {
        self.copies_held(group) == 0
    }

    pub(crate) fn node_state(&self, disk: &DiskView) -> NodeState {
        disk.node.map_or(NodeState::Active, |node| self.nodes[node].record.state)
    }

    pub(crate) fn is_on(&self, disk: &DiskView, node: &str) -> bool {
        disk.node.is_some_and(|at| self.nodes[at].name == node)
    }

    pub(crate) fn zone(&self, disk: usize) -> Option<usize> {
        self.nodes[self.disks[disk].node?].zone
    }

    /// Whether a disk is meant to store data, even if it is absent now.
    pub(crate) fn is_in_use(&self, disk: &DiskView) -> bool {
        !disk.is_retired
            && !disk.is_abandoned()
            && !disk.is_leaving()
            && self.node_state(disk) == NodeState::Active
            && self.is_in_data_zone(disk)
    }

    /// Whether two disks are known to be on different nodes.
    pub(crate) fn are_apart(&self, a: usize, b: usize) -> bool {
        match (self.disks[a].node, self.disks[b].node) {
            (Some(a), Some(b)) => a != b,
            _ => a != b && !self.is_cluster,
        }
    }

    /// Whether `disk` may take a slot in a group that has `other`. A lost disk on an unknown node is no obstacle: two of
    /// them would block each other's rebuild.
    pub(crate) fn may_join(&self, disk: usize, other: usize) -> bool {
        let is_lost = self.disks[other].node.is_none() && self.disks[other].successors == Successors::Any;
        is_lost || self.are_apart(disk, other)
    }

    /// The most copies that a group of this width may have in one zone.
    pub(crate) fn zone_limit(&self, width: usize) -> usize {
        if self.stretch.is_some() {
            return width.div_ceil(2);
        }
        let fits =
            |limit: &usize| self.zones.iter().map(|nodes| (*nodes).min(*limit)).sum::<usize>() >= width;
        (1..width).find(fits).unwrap_or(width)
    }

    /// Whether `disk` can join `others` in a group of `width` without putting too many copies into its zone.
    pub(crate) fn fits_zones(&self, disk: usize, others: impl Iterator<Item = usize>, width: usize) -> bool {
        if !self.is_in_data_zone(&self.disks[disk]) {
            return false;
        }
        let Some(zone) = self.zone(disk) else { return true };
        others.filter(|other| self.zone(*other) == Some(zone)).count() < self.zone_limit(width)
    }

    /// A slot that shares its node with an earlier one.
    pub(crate) fn colocated_slot(&self, group: &GroupView) -> Option<usize> {
        let node = |at: usize| self.disks[group.slots[at].disk].node;
        (1..group.slots.len())
            .find(|at| node(*at).is_some() && (0..*at).any(|other| node(other) == node(*at)))
    }

    /// A slot that shares its node with another one, or whose zone has too many of them, or whose node is avoided.
    pub(crate) fn misplaced_slot(&self, group: &GroupView) -> Option<usize> {
        if let avoided @ Some(_) = self.avoided_slot(group) {
            return avoided;
        }
        let width = group.slots.len();
        // A renamed node has no zone at first, and a single copy has no spread to restore.
        if width == 1 && self.zone(group.slots[0].disk).is_none() {
            return None;
        }
        let is_excess = |at: &usize| !self.fits_zones(group.slots[*at].disk, group.disks().take(*at), width);
        self.colocated_slot(group).or_else(|| (0..width).find(is_excess))
    }

    /// The group with its stores.
    pub(crate) fn joined(&self, group: &GroupView) -> Group {
        let slot = |slot: &SlotView| {
            let disk = &self.disks[slot.disk];
            Slot { disk: disk.id, state: slot.state, store: disk.store.clone() }
        };
        Group {
            id: group.id,
            epoch: group.epoch,
            slots: group.slots.iter().map(slot).collect(),
            needed: group.needed,
            place: group.place.clone(),
        }
    }
}

/// The nodes of these names, and the number of their zones.
fn nodes(names: &BTreeSet<&str>, sources: &Sources<'_>) -> (Vec<NodeView>, usize) {
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    let node = |name: &&str| {
        let record = sources.records.nodes.get(*name).cloned().unwrap_or_default();
        let next = zones.len();
        let zone = (!record.zone.is_empty()).then(|| *zones.entry(record.zone.clone()).or_insert(next));
        NodeView {
            name: (*name).to_owned(),
            zone,
            record,
            mark: sources.records.marks.get(*name).copied(),
            homes: sources.homes.get(*name).copied().unwrap_or(0),
        }
    };
    (names.iter().map(node).collect(), zones.len())
}

impl DiskView {
    /// Whether it may hold data that asks for this class. `None` asks for any.
    pub(crate) fn suits(&self, class: Option<DeviceClass>) -> bool {
        class.is_none() || class == self.class
    }

    fn new(
        id: DiskId,
        size: u64,
        is_retired: bool,
        is_node_removed: bool,
        sources: &Sources<'_>,
    ) -> DiskView {
        let Sources { records, presence, now, wall, .. } = *sources;
        let record = records.disks.get(&id);
        let is_draining = record.is_some_and(|record| record.draining);
        let works = !is_retired && presence.works(id);
        let is_given_up = !works && (is_retired || is_node_removed || presence.is_given_up(id, now));
        let recorded = record.and_then(|record| record.absent_since).filter(|_| presence.node(id).is_none());
        let recorded = Duration::from_secs(recorded.map_or(0, |since| wall.saturating_sub(since)));
        let absent_for = if works { Duration::ZERO } else { presence.away_for(id, now).max(recorded) };
        let successors = match is_given_up && (is_retired || is_node_removed || is_draining) {
            true => Successors::Any,
            false if is_given_up => presence.successors(id, absent_for),
            false => Successors::None,
        };
        DiskView {
            id,
            node: None,
            size,
            class: class_of(records, presence, id),
            is_retired,
            store: presence.store(id),
            works,
            is_given_up,
            absent_for,
            successors,
            space: presence.space(id),
            is_full: presence.is_full(id, now),
            usage: presence.usage(id),
            is_draining,
            job: None,
            slots: 0,
            in_slots: 0,
            pinned_slots: 0,
            incoming: 0,
        }
    }

    /// Whether it is being drained or retired.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_draining || self.is_failing()
    }

    /// Whether a job searches other disks for its data in order to retire it.
    pub(crate) fn is_failing(&self) -> bool {
        matches!(self.job, Some((Goal::Fail { .. }, _)))
    }

    fn has_only_pinned_slots(&self) -> bool {
        self.pinned_slots > 0 && self.pinned_slots == self.slots
    }

    /// Whether it counts as lost, and is still known only because its pinned groups cannot be rebuilt. Nothing waits for it.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.successors == Successors::Any && self.has_only_pinned_slots()
    }

    pub(crate) fn used(&self) -> u64 {
        self.space.total.saturating_sub(self.space.free)
    }

    /// The used fraction of its space once `more` bytes have arrived.
    pub(crate) fn fullness(&self, more: u64) -> f64 {
        (self.used() + more) as f64 / self.space.total.max(1) as f64
    }

    /// The space that a group takes on it, if it has reported its usage.
    pub(crate) fn bytes_of(&self, group: GroupId) -> Option<u64> {
        self.usage.as_ref().map(|usage| usage.get(&group).copied().unwrap_or(0))
    }

    /// The bytes that this disk still needs to hold a group of size `bytes`.
    pub(crate) fn lacks(&self, group: GroupId, bytes: u64) -> u64 {
        bytes.saturating_sub(self.bytes_of(group).unwrap_or(0))
    }

    /// The bytes that moves and rebuilds may still assign to it.
    pub(crate) fn room(&self) -> u64 {
        if self.is_full { 0 } else { above_reserve(self.space).saturating_sub(self.incoming) }
    }

    /// Whether `room` bytes are enough for any extent. A tiny disk is assumed to hold small extents.
    pub(crate) fn fits_extent(&self, room: u64) -> bool {
        room >= (self.space.total / (4 * RESERVE_DIVISOR)).clamp(1, EXTENT_MAX + 2 * BLOCK)
    }
}

impl GroupView {
    pub(crate) fn redundancy(&self) -> Redundancy {
        Redundancy::of_group(self.slots.len(), self.needed)
    }

    /// The number of its complete slots on other disks than this one.
    pub(crate) fn complete_besides(&self, disk: usize) -> usize {
        self.slots.iter().filter(|slot| slot.disk != disk && slot.state == SlotState::In).count()
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = usize> + Clone {
        self.slots.iter().map(|slot| slot.disk)
    }

    pub(crate) fn has_disk(&self, disk: usize) -> bool {
        self.disks().any(|own| own == disk)
    }

    /// The disks of all slots but one.
    pub(crate) fn disks_except(&self, index: usize) -> impl Iterator<Item = usize> + Clone {
        self.disks().enumerate().filter(move |(at, _)| *at != index).map(|(_, disk)| disk)
    }

    /// The group's disks in sorted order, which identifies duplicate groups.
    pub(crate) fn set(&self) -> Vec<usize> {
        let mut set: Vec<usize> = self.disks().collect();
        set.sort_unstable();
        set
    }

    /// The slot indexes and disks that are being filled: Filling slots and the successor.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (usize, usize)> {
        let filling = self.slots.iter().enumerate().filter(|(_, slot)| slot.state == SlotState::Filling);
        let successor = self.successor.map(|successor| (successor.index, successor.disk));
        filling.map(|(index, slot)| (index, slot.disk)).chain(successor)
    }
}
