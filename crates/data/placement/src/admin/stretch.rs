//! Turns stretch mode on and off, and reports its state. The rules are in `view/stretch.rs`.
//!
//! The driver knows nothing of metadata replicas. The metadata process checks them, and adds them to the report.

use std::collections::BTreeSet;

use status::admin::{AdminAnswer, NodeState};
use status::problem::{Code, Problem};
use status::stretch::{Stretch, StretchChange, StretchReport, ZoneReport};
use status::text::{count, listed};
use types::{Feature, Redundancy};

use super::{Answered, later, refused};
use crate::demand::Pool;
use crate::driver::Driver;
use crate::plan::can_be_written;
use crate::provisioner::{Levels, options_blocker};
use crate::view::{DiskView, NodeView, View};

/// A disk is full with less than this many writers' margins free. A writer in each data center leaves one, and stops a
/// little above them.
const FULL_MARGINS: u64 = 3;

/// The nodes that count as storage, each with its disks that are not retired.
fn storage_nodes(view: &View) -> Vec<(&NodeView, Vec<&DiskView>)> {
    let mut nodes: Vec<_> = view.nodes.iter().zip(view.disks_by_node()).collect();
    nodes.retain_mut(|(node, disks)| {
        disks.retain(|disk| !disk.is_retired && (!disk.is_draining || disk.slots > 0));
        node.record.state != NodeState::Removed && !disks.is_empty()
    });
    nodes
}

fn zone_report(view: &View, name: &str) -> ZoneReport {
    let mut nodes = storage_nodes(view);
    nodes.retain(|(node, _)| node.record.zone == name);
    let is_full = |disk: &&DiskView| {
        disk.store
            .as_ref()
            .is_some_and(|store| disk.space.free < FULL_MARGINS * extents::margin_of(store.space().total))
    };
    let with_room = nodes.iter().filter(|(_, disks)| !disks.iter().all(is_full)).count();
    ZoneReport {
        name: name.to_owned(),
        nodes: nodes.len(),
        nodes_online: nodes.iter().filter(|(_, disks)| disks.iter().any(|disk| disk.works)).count(),
        is_behind: view.groups_missing_in(name) > 0,
        cannot_write_alone: view.schemes_unwritable_in(name) > 0
            || with_room < nodes.len().min(Stretch::COPIES_PER_ZONE),
        ..ZoneReport::default()
    }
}

/// Refuses zones that cannot hold the data as stretch mode needs it.
fn check_zones(view: &View, stretch: &Stretch) -> Result<(), Problem> {
    let nodes = storage_nodes(view);
    for name in &stretch.zones {
        let (zone, least) = (zone_report(view, name), Stretch::COPIES_PER_ZONE);
        if zone.nodes == 0 {
            let mut known: BTreeSet<&str> = nodes.iter().map(|(node, _)| node.record.zone.as_str()).collect();
            known.remove("");
            let known = if known.is_empty() { "none".to_owned() } else { listed(known) };
            return Err(refused(format!(
                "no storage node is in zone {name:?} (their zones: {known}); set zones with `holdfast node set NODE --zone ZONE`"
            )));
        }
        if zone.nodes < least {
            let has = count(zone.nodes as u64, "storage node");
            return Err(refused(format!(
                "zone {name} has {has}, but stretch mode needs {least} in each data center"
            )));
        }
        if zone.nodes_online < least {
            return Err(later(format!(
                "fewer than {least} storage nodes of zone {name} are online; start them first"
            )));
        }
    }
    let outside = nodes.iter().filter(|(node, disks)| {
        !stretch.is_data_zone(&node.record.zone) && disks.iter().any(|disk| disk.slots > 0)
    });
    let outside: Vec<&str> = outside.map(|(node, _)| node.name.as_str()).collect();
    if !outside.is_empty() {
        return Err(refused(format!(
            "some nodes store data in neither data center ({}); set their zones, or empty their disks with `holdfast disk remove`",
            listed(outside)
        )));
    }
    Ok(())
}

impl Driver {
    /// The key of the record with the [`Stretch`] setting. It exists only in stretch mode.
    pub const STRETCH_RECORD: &str = "stretch";

    /// The zones of stretch mode, if it is on.
    pub fn stretch(&self) -> Option<Stretch> {
        self.record(Driver::STRETCH_RECORD)
    }

    /// Whether stretch mode is on.
    pub fn is_stretched(&self) -> bool {
        self.records().has(Driver::STRETCH_RECORD)
    }

    /// In stretch mode, the data center that lacks more groups than the other. Both can lack some after the leadership has changed
    /// sides. A leader only completes slots on its own side, so it never makes that side the answer.
    ///
    /// If they lack equally many, it is the one that can write less on its own.
    pub fn zone_further_behind(&self) -> Option<String> {
        let (zones, view) = (self.stretch()?.zones, self.view());
        let [a, b] =
            zones.map(|zone| ((view.groups_missing_in(&zone), view.schemes_unwritable_in(&zone)), zone));
        (a.0 != b.0).then(|| a.max(b).1)
    }

    /// The state of stretch mode without the metadata replicas, if it is on.
    pub fn stretch_report(&self) -> Option<Box<StretchReport>> {
        self.is_stretched().then(|| self.stretch_report_of(&self.view()))?
    }

    pub(super) fn stretch_report_of(&self, view: &View) -> Option<Box<StretchReport>> {
        let stretch = view.stretch.as_ref()?;
        let outside =
            storage_nodes(view).into_iter().filter(|(node, _)| !stretch.is_data_zone(&node.record.zone));
        // A closed, empty group never gets data.
        let with_data =
            view.groups.iter().filter(|group| !(group.is_closed && group.is_measured && group.bytes == 0));
        let has_fewer = |redundancy: Redundancy| redundancy.width() < Stretch::COPIES.into();
        let volumes_with_fewer_copies = self
            .schemes()
            .volumes
            .values()
            .filter(|options| options.redundancy.is_some_and(has_fewer))
            .count();
        Some(Box::new(StretchReport {
            zones: stretch.zones.each_ref().map(|name| zone_report(view, name)),
            witness: ZoneReport { name: stretch.witness_zone.clone(), ..ZoneReport::default() },
            outside_nodes: outside.map(|(node, _)| node.name.clone()).collect(),
            misplaced_groups: with_data.filter(|group| view.misplaced_slot(group).is_some()).count(),
            volumes_with_fewer_copies,
            ..StretchReport::default()
        }))
    }

    /// Refuses a redundancy that stretch mode cannot divide between the data centers.
    pub(crate) fn check_stretch(&self, redundancy: Redundancy) -> Result<(), Problem> {
        let Some(stretch) = self.stretch() else { return Ok(()) };
        if redundancy.is_coded() {
            let why = format!(
                "stretch mode does not support erasure codes, because {redundancy} cannot be written while a data center is away; \
                 use replica:{}",
                Stretch::COPIES
            );
            return Err(Problem::new(Code::Invalid, why));
        }
        let (view, width) = (self.view(), redundancy.width());
        let [a, b] = stretch.zones.each_ref().map(|name| zone_report(&view, name).nodes);
        // The groups of up to four copies outlast the loss of a data center's nodes, and new volumes use them.
        if width > Stretch::COPIES.into() && a.min(width.div_ceil(2)) + b.min(width.div_ceil(2)) < width {
            return Err(refused(format!(
                "in stretch mode, half of the {width} copies must fit in each data center, but they have {a} and {b} storage nodes; \
                 add nodes or choose a lower redundancy"
            )));
        }
        Ok(())
    }

    /// Whether writes with this redundancy would wait for a data center, because its first group needs disks in both. The default
    /// redundancy has groups as long as stretch mode is on.
    pub(crate) fn waits_for_zone(&self, redundancy: Redundancy) -> bool {
        self.is_stretched()
            && redundancy != Redundancy::copies(Stretch::COPIES)
            && !can_be_written(&self.view(), Pool::any(redundancy))
    }

    /// Refuses to turn stretch mode on if the nodes, the clients or the volumes do not allow it. Changes nothing.
    pub async fn check_stretch_on(&self, stretch: &Stretch) -> Result<(), Problem> {
        stretch.validate()?;
        if let Some(why) = options_blocker(self, Levels::all(Feature::Stretch.level())).await {
            return Err(later(format!("cannot turn on stretch mode yet: {why}")));
        }
        check_zones(&self.view(), stretch)?;
        let mut coded = self.volumes().await?;
        coded
            .retain(|volume| volume.options.redundancies().flatten().any(|redundancy| redundancy.is_coded()));
        if !coded.is_empty() {
            return Err(refused(format!(
                "stretch mode does not support erasure codes, which some volumes use ({}); change them with `holdfast policy set`, \
                 or purge them from the trash",
                listed(coded.iter().map(|volume| String::from_utf8_lossy(&volume.name)))
            )));
        }
        if self.redundancies_with_data().iter().any(|redundancy| redundancy.is_coded()) {
            return Err(later(
                "some data is still erasure-coded; try again when it has been converted or freed".into(),
            ));
        }
        Ok(())
    }

    /// Groups that are divided unevenly need no job here: the cluster starts a rebalance for them.
    pub(super) async fn change_stretch(&self, change: Option<StretchChange>, by: &str) -> Answered {
        if !self.presence().is_cluster() {
            return Err(refused("stretch mode needs a cluster of several nodes".into()));
        }
        match change {
            Some(StretchChange::On(stretch)) if self.stretch().as_ref() != Some(&stretch) => {
                self.check_stretch_on(&stretch).await?;
                let changing = self.lock_changes().await;
                self.put_record(Driver::STRETCH_RECORD, &stretch).await?;
                drop(changing);
                tracing::info!(by, zones = ?stretch.zones, witness = stretch.witness_zone, "stretch mode is on");
                self.provide(Redundancy::copies(Stretch::COPIES)).await?;
            }
            Some(StretchChange::Off) if self.is_stretched() => {
                let changing = self.lock_changes().await;
                self.delete_record(Driver::STRETCH_RECORD).await?;
                drop(changing);
                tracing::info!(by, "stretch mode is off");
                self.reconcile().await?;
            }
            _ => {}
        }
        Ok(AdminAnswer::Stretch { report: self.stretch_report() })
    }
}
