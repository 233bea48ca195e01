//! Where a volume's data is, and what an outage of some disks means for it.
//!
//! A check counts the bytes of a volume in each group, and remembers the groups. When disks fail, a volume's condition then follows
//! from its groups at once, long before a large cluster has been checked again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use extents::{Group, Slot, find_group};
use namespace::{ExtentRow, SlotState};
use status::damage::Condition;
use status::location::{AwayShare, DataLocation, NodeShare};
use store::DiskId;
use types::{DeviceClass, GroupId, VolumeId, VolumeLocality};

use crate::admin::space::fragment_size;
use crate::driver::Driver;
use crate::driver::clone_classes::is_faster;
use crate::extent_policy::{ExtentPolicies, Misplaced};

/// The most nodes that are named as away.
const AWAY_MAX: usize = 8;

/// The node and the class of each disk. On one machine, the node is empty.
pub(super) type Disks = BTreeMap<DiskId, (String, Option<DeviceClass>)>;

pub(super) fn disks(driver: &Driver) -> Disks {
    let view = driver.view();
    let node = |at: Option<usize>| at.filter(|_| view.is_cluster).map(|at| view.nodes[at].name.clone());
    view.disks.iter().map(|disk| (disk.id, (node(disk.node).unwrap_or_default(), disk.class))).collect()
}

/// The sums over the extents that a volume has written, and over the data that it shares as a clone.
#[derive(Default)]
pub(super) struct Usage {
    /// The bytes on each disk of each group.
    groups: BTreeMap<GroupId, u64>,
    /// The same for the shared data.
    shared: BTreeMap<GroupId, u64>,
    inherited_bytes: u64,
    wrong_class_bytes: u64,
    remote_bytes: u64,
    /// The disk space of one copy of its own data, by the class that the data asks for.
    pub(super) footprint: BTreeMap<Option<DeviceClass>, u64>,
    /// Its own data that has a class label, and is on that class.
    pub(super) labeled_bytes: u64,
    /// Whether some shared data is too slow, and does not even have the label that would move it.
    pub(super) lacks_labels: bool,
}

impl Usage {
    /// Adds extents, and reports the misplaced ones to the jobs.
    pub(super) fn add(&mut self, driver: &Driver, rows: &[ExtentRow]) {
        let (groups, mut policies) = (driver.snapshot(), ExtentPolicies::new(driver));
        for row in rows.iter().filter(|row| !row.is_offloaded()) {
            let Some(group) = find_group(&groups, row.group) else { continue };
            *self.groups.entry(group.id).or_default() +=
                u64::from(group.redundancy().fragment_len(row.stored_len));
            if row.codec.class().is_some_and(|label| group.place.class == Some(label)) {
                self.labeled_bytes += u64::from(row.stored_len);
            }
            let policy = policies.of(row);
            let class = if policy.is_cold(&group.place) { policy.cold_class } else { policy.class() };
            *self.footprint.entry(class).or_default() += fragment_size(row, group.redundancy());
            match policies.report(row, group) {
                // The clone that asks for that class counts it.
                Some(Misplaced::Class) if policy.is_for_clone => {}
                Some(Misplaced::Class) => self.wrong_class_bytes += u64::from(row.stored_len),
                // A narrow volume with one copy may outgrow its node. It has not asked for locality.
                Some(_) if policy.locality != VolumeLocality::None => {
                    self.remote_bytes += u64::from(row.stored_len);
                }
                _ => {}
            }
        }
    }

    /// Adds extents of the volume's ancestors, each with the bytes of it that a file uses. Only that part of the extent counts.
    /// The data of the `slower` sources should be at least as fast as `class`.
    pub(super) fn add_shared<'a>(
        &mut self,
        driver: &Driver,
        uses: impl Iterator<Item = (&'a ExtentRow, u64)>,
        (class, slower): (Option<DeviceClass>, &[VolumeId]),
    ) {
        let (groups, mut policies) = (driver.snapshot(), ExtentPolicies::new(driver));
        for (row, len) in uses {
            self.inherited_bytes += len;
            let Some(group) = find_group(&groups, row.group).filter(|_| !row.is_offloaded()) else {
                continue;
            };
            let fragment = u64::from(group.redundancy().fragment_len(row.stored_len));
            *self.shared.entry(group.id).or_default() += fragment * len / u64::from(row.plain_len).max(1);
            if slower.contains(&row.id.volume) && is_faster(class, group.place.class) {
                self.wrong_class_bytes += len;
                self.lacks_labels |= is_faster(class, policies.of(row).class());
            }
        }
    }

    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    pub(super) fn location(&self, driver: &Driver, disks: &Disks) -> DataLocation {
        let (groups, mut on_disks) = (driver.snapshot(), BTreeMap::<DiskId, u64>::new());
        // The bytes that each disk should have and cannot serve, and how many of them are in `on_disks`.
        let mut away = BTreeMap::<DiskId, (u64, u64)>::new();
        for (id, bytes) in self.groups.iter().chain(&self.shared) {
            for slot in find_group(&groups, *id).into_iter().flat_map(|group| &group.slots) {
                let counted = if slot.is_present() { *bytes } else { 0 };
                *on_disks.entry(slot.disk).or_default() += counted;
                if !slot.is_present() || !works(slot) {
                    let sums = away.entry(slot.disk).or_default();
                    *sums = (sums.0 + bytes, sums.1 + counted);
                }
            }
        }
        let away = away.into_iter().filter_map(|(disk, (bytes, counted_bytes))| {
            let (node, class) = disks.get(&disk).cloned()?;
            Some(AwayShare { node, class: class.map(|class| class.to_string()), bytes, counted_bytes })
        });
        let shares = on_disks.into_iter().map(|(disk, bytes)| {
            let (node, class) = disks.get(&disk).cloned().unwrap_or_default();
            NodeShare { node, class: class.map(|class| class.to_string()), bytes }
        });
        let Usage { wrong_class_bytes, remote_bytes, inherited_bytes, .. } = *self;
        let location = DataLocation::of(shares).with_away(away);
        DataLocation { wrong_class_bytes, remote_bytes, inherited_bytes, ..location }
    }
}

fn works(slot: &Slot) -> bool {
    slot.store.as_ref().is_some_and(|store| !store.has_failed())
}

/// What does not work in the cluster.
#[derive(Default)]
pub(super) struct Outage {
    /// The groups that lack a copy, each with whether it can be read, and with its disks that do not work.
    groups: BTreeMap<GroupId, (bool, Vec<DiskId>)>,
    /// The nodes that have a working pinned group.
    pinned_nodes: BTreeSet<Arc<str>>,
}

/// What an [`Outage`] means for one volume.
pub(super) struct Impact {
    /// The worst that its groups allow. Its extents may be better off: they may be in the bucket too, or deleted by now.
    pub(super) condition: Condition,
    pub(super) away_nodes: Vec<String>,
    /// Whether it has an unreadable group whose missing disks are all on removed nodes.
    pub(super) is_given_up: bool,
}

impl Outage {
    pub(super) fn of(groups: &[Group]) -> Outage {
        let mut outage = Outage::default();
        for group in groups {
            let complete =
                group.slots.iter().filter(|slot| slot.state == SlotState::In && works(slot)).count();
            if complete < group.slots.len() {
                let away = group.slots.iter().filter(|slot| !works(slot)).map(|slot| slot.disk);
                outage.groups.insert(group.id, (complete >= usize::from(group.needed), away.collect()));
            } else if group.place.is_pinned {
                outage.pinned_nodes.extend(group.place.nodes.iter().cloned());
            }
        }
        outage
    }

    pub(super) fn unreadable(&self) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, (is_readable, _))| !is_readable).map(|(id, _)| *id).collect()
    }

    /// Whether a strict volume on this node can neither be read nor written.
    pub(super) fn lacks_node(&self, node: &str) -> bool {
        !self.pinned_nodes.contains(node)
    }

    /// The impact on a volume that has data in these groups.
    pub(super) fn impact<'a>(
        &self,
        groups: impl Iterator<Item = &'a GroupId>,
        disks: &Disks,
        removed_nodes: &BTreeSet<String>,
    ) -> Impact {
        let (mut condition, mut nodes, mut is_given_up) = (Condition::Healthy, BTreeSet::new(), false);
        let is_removed =
            |disk: &DiskId| disks.get(disk).is_some_and(|(node, _)| removed_nodes.contains(node));
        for (is_readable, away) in
            groups.take_while(|_| !self.groups.is_empty()).filter_map(|id| self.groups.get(id))
        {
            if condition != Condition::Unavailable {
                condition = if *is_readable { Condition::Degraded } else { Condition::Unavailable };
            }
            is_given_up |= !is_readable && !away.is_empty() && away.iter().all(is_removed);
            nodes.extend(away.iter().filter_map(|disk| disks.get(disk)).map(|(node, _)| node));
        }
        let away_nodes = nodes.into_iter().filter(|node| !node.is_empty()).take(AWAY_MAX).cloned().collect();
        Impact { condition, away_nodes, is_given_up }
    }
}
