//! Keeps the records of disks and nodes current, and grants the drains of nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use status::admin::NodeState;
use types::Feature;

use super::{Driver, DriverError};
use crate::need::Parting;
use crate::plan::release::{self, Doubts, Verdict};
use crate::presence::Successors;
use crate::records::{DiskRecord, Goal, Job, NodeRecord, disk_key, node_key};
use crate::view::{DiskView, View};

/// The absence after which a drained disk outside the data centers is forgotten. A restart of its agent takes less.
const OUTSIDE_FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

impl Driver {
    /// The caller holds `changing`.
    pub(super) async fn update_records(&self) -> Result<(), DriverError> {
        let view = self.view();
        self.publish_stand_ins(&view);
        self.record_classes(&view).await?;
        if !Feature::Jobs.is_in(view.level) || !view.is_cluster {
            return Ok(());
        }
        for at in 0..view.disks.len() {
            self.record_disk(&view, at).await?;
        }
        for (at, node) in view.nodes.iter().enumerate() {
            let works = || view.disks.iter().any(|disk| disk.node == Some(at) && disk.works);
            if node.record.state == NodeState::Removed && works() {
                tracing::info!(node = node.name, "a removed node is back");
                self.set_node_state(&node.name, NodeState::Active, None).await?;
            }
            self.adopt_client_zone(&node.name).await?;
        }
        let stale: Vec<(String, NodeRecord)> = {
            let records = self.records();
            let unknown = records.nodes.iter().filter(|(name, _)| view.find_node(name).is_none());
            unknown.map(|(name, record)| (name.clone(), record.clone())).collect()
        };
        for (name, record) in stale {
            // The node may return with its disks, or still have a metadata replica or mounts.
            let keeps_zone = !record.zone.is_empty() && record.state != NodeState::Removed;
            if keeps_zone && Feature::Locality.is_in(view.level) {
                self.set_client_zone(&name, &record.zone).await?;
            }
            self.write_record(&node_key(&name), None).await?;
        }
        self.update_avoidance(&view).await?;
        self.grant_drains().await?;
        self.rehome_volumes(&view).await
    }

    async fn record_disk(&self, view: &View, at: usize) -> Result<(), DriverError> {
        let disk = &view.disks[at];
        let known = self.records().disks.get(&disk.id).cloned();
        let is_unused = disk.slots == 0 && disk.store.is_none() && disk.job.is_none();
        // A drained disk is remembered so that it stays empty. Outside the data centers, stretch mode sees to that.
        let is_outside = view
            .stretch
            .as_ref()
            .zip(disk.node)
            .is_some_and(|(stretch, node)| !stretch.is_data_zone(&view.nodes[node].record.zone));
        let is_gone = disk.is_retired
            || (disk.is_draining && is_outside && disk.absent_for >= OUTSIDE_FORGOTTEN_AFTER)
            || view.node_state(disk) == NodeState::Removed
            || (!disk.is_draining && disk.successors != Successors::None);
        // The search after a restore waits only for disks that are known, and the check expects data to return only from those.
        if is_unused && is_gone && self.need_of(view, at, Parting::Removal).is_none() {
            match known {
                // The disk may still return, and its agent would then report the wrong class again.
                Some(DiskRecord { node, class_override: class_override @ Some(_), .. })
                    if !disk.is_retired =>
                {
                    let kept = DiskRecord { node, class_override, ..DiskRecord::default() };
                    self.put_record(&disk_key(disk.id), &kept).await?;
                }
                Some(_) => self.write_record(&disk_key(disk.id), None).await?,
                None => {}
            }
            if !disk.is_retired {
                self.forget_disk(disk.id).await?;
                tracing::info!(disk = %disk.id, "forgot an absent disk whose data is on other disks");
                self.refresh().await?;
            }
            self.presence().forget(disk.id);
            return Ok(());
        }
        if disk.node.is_none() {
            return Ok(());
        }
        let since = known.as_ref().and_then(|known| known.absent_since);
        let absent_since = match (disk.works, disk.is_given_up) {
            (true, _) => None,
            (false, true) => since.or(Some(self.wall().saturating_sub(disk.absent_for.as_secs()))),
            (false, false) => since,
        };
        let record = DiskRecord { draining: disk.is_draining, absent_since, ..self.disk_record(view, disk) };
        if known.as_ref() != Some(&record) {
            self.put_record(&disk_key(disk.id), &record).await?;
        }
        Ok(())
    }

    /// Declares draining nodes drained, one at a time, as far as the data survives their loss. The caller holds `changing`.
    pub(crate) async fn grant_drains(&self) -> Result<(), DriverError> {
        loop {
            if !self.records().nodes.values().any(|node| node.state == NodeState::Draining) {
                self.hints().waiting_for.clear();
                return Ok(());
            }
            let view = self.view();
            let mut draining: Vec<usize> = (0..view.nodes.len()).collect();
            draining.retain(|node| view.nodes[*node].record.state == NodeState::Draining);
            draining.sort_by_key(|node| view.nodes[*node].record.since);
            let is_search = |job: &&Job| matches!(job.goal, Goal::Restore | Goal::Fail { .. });
            let searching = self.records().active_jobs().find(is_search).map(Job::id);
            let unaudited = self.hints().unaudited.keys().copied().collect();
            let doubts = Doubts { unaudited, cleaned: self.hints().cleaned.clone(), searching };
            let (mut waiting_for, mut granted) = (BTreeMap::new(), None);
            for node in draining {
                let name = view.nodes[node].name.clone();
                let mut disks = (0..view.disks.len())
                    .filter(|at| view.disks[*at].node == Some(node) && view.disks[*at].works);
                let need = disks.find_map(|at| self.waits_for(&view, at, Parting::NodeDrain));
                match release::verdict(&view, node, &doubts, need) {
                    Verdict::Wait(why) => _ = waiting_for.insert(name, why),
                    Verdict::Go { warning } => granted = granted.or(Some((name, warning))),
                }
            }
            self.hints().waiting_for = waiting_for;
            let Some((node, warning)) = granted else { return Ok(()) };
            tracing::info!(node, warning, "a node is drained");
            self.set_node_state(&node, NodeState::Drained, warning).await?;
        }
    }

    /// The caller holds `changing`.
    pub(crate) async fn set_node_state(
        &self,
        node: &str,
        state: NodeState,
        warning: Option<String>,
    ) -> Result<(), DriverError> {
        let known = self.records().nodes.get(node).cloned().unwrap_or_default();
        self.put_record(&node_key(node), &NodeRecord { state, since: self.wall(), warning, ..known }).await
    }

    /// Marks a disk as one that is to be emptied and kept empty, or no longer. The caller holds `changing`.
    pub(crate) async fn set_draining(
        &self,
        view: &View,
        disk: &DiskView,
        draining: bool,
    ) -> Result<(), DriverError> {
        let record = DiskRecord { draining, ..self.disk_record(view, disk) };
        self.put_record(&disk_key(disk.id), &record).await.inspect(|()| self.publish())
    }
}
