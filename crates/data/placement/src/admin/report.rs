//! The placement section of the status document.

use std::collections::BTreeSet;

use namespace::SlotState;
use status::admin::{NodeReport, NodeState, PlacementReport};
use types::{GroupId, Redundancy};

use crate::driver::Driver;
use crate::records::uuid;
use crate::view::{GroupView, View};

impl Driver {
    /// The active jobs, the nodes, and how the copies are spread.
    pub fn report(&self) -> PlacementReport {
        let view = self.view();
        let leaving = || view.disks.iter().filter(|disk| disk.is_draining && !disk.is_retired);
        PlacementReport {
            jobs: self.active_jobs().into_iter().map(|job| job.report).collect(),
            nodes: self.node_reports(&view),
            marked_nodes: self.marked_nodes(&view),
            draining_disks: leaving().filter(|disk| disk.job.is_some()).map(|disk| uuid(disk.id)).collect(),
            drained_disks: leaving().filter(|disk| disk.job.is_none()).map(|disk| uuid(disk.id)).collect(),
            groups_closed: view.groups.iter().filter(|group| group.is_closed).count() as u64,
            groups_colocated: with_data(&view).filter(|group| view.colocated_slot(group).is_some()).count()
                as u64,
            stretch: self.stretch_report_of(&view),
            survives_zone_loss: survives_zone_loss(&view, 1),
            survival: None,
        }
    }

    /// As [`PlacementReport::survives_zone_loss`], without the groups that are meant to have one copy.
    pub fn redundant_data_survives_zone_loss(&self) -> Option<bool> {
        survives_zone_loss(&self.view(), 2)
    }

    /// The redundancies of the groups that may have fragments.
    pub fn redundancies_with_data(&self) -> BTreeSet<Redundancy> {
        let view = self.view();
        view.groups
            .iter()
            .filter(|group| !group.is_measured || group.bytes > 0)
            .map(GroupView::redundancy)
            .collect()
    }

    /// The groups whose disks have reported that they are empty.
    pub fn empty_groups(&self) -> BTreeSet<GroupId> {
        let view = self.view();
        view.groups
            .iter()
            .filter(|group| group.is_measured && group.bytes == 0)
            .map(|group| group.id)
            .collect()
    }

    pub(super) fn node_reports(&self, view: &View) -> Vec<NodeReport> {
        let (waiting_for, disks) = (self.hints().waiting_for.clone(), view.disks_by_node());
        let only_node = |group: &GroupView| {
            let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In);
            let mut nodes = complete.map(|slot| view.disks[slot.disk].node);
            nodes.next()?.filter(|first| nodes.all(|node| node == Some(*first)))
        };
        let counts = |group: &&GroupView| !group.place.is_pinned && (!group.is_measured || group.bytes > 0);
        let with_only_copy: BTreeSet<usize> =
            view.groups.iter().filter(counts).filter_map(only_node).collect();
        let is_data_sought = self.is_data_sought();
        let nodes = view.nodes.iter().enumerate().filter(|_| view.is_cluster).map(|(at, node)| {
            let disks = || disks[at].iter().filter(|disk| !disk.is_retired);
            NodeReport {
                name: node.name.clone(),
                zone: node.record.zone.clone(),
                state: node.record.state,
                online: disks().any(|disk| disk.works),
                disks: disks().map(|disk| uuid(disk.id)).collect(),
                has_data: is_data_sought || disks().any(|disk| disk.slots > 0),
                has_only_copy: with_only_copy.contains(&at),
                message: match node.record.state {
                    NodeState::Draining => waiting_for.get(&node.name).cloned(),
                    _ => node.record.warning.clone(),
                },
            }
        });
        nodes.filter(|node| !node.disks.is_empty()).collect()
    }
}

/// A closed, empty group never gets data.
fn with_data(view: &View) -> impl Iterator<Item = &GroupView> {
    view.groups.iter().filter(|group| !(group.is_closed && group.is_measured && group.bytes == 0))
}

/// Whether the groups of at least this width can be read without any one zone.
fn survives_zone_loss(view: &View, width_min: usize) -> Option<bool> {
    let survives = |group: &GroupView| {
        let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In);
        let zones: Vec<Option<usize>> = complete.map(|slot| view.zone(slot.disk)).collect();
        zones.iter().all(|lost| zones.iter().filter(|zone| *zone != lost).count() >= group.needed.into())
    };
    (view.zones.len() > 1)
        .then(|| with_data(view).filter(|group| group.slots.len() >= width_min).all(survives))
}
