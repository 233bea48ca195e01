//! The driver's access to the metadata: its rows, its records and the feature level.

use std::collections::BTreeMap;
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{
    Answer, Command, Envelope, PlacementAnswer, PlacementChange, PlacementQuery, Query, Reply,
    SnapshotAnswer, SnapshotQuery, VolumeInfo,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use status::admin::NodeState;
use store::DiskId;
use types::{Errno, Feature, LayoutId, VolumeId};

use super::{Driver, DriverError};
use crate::records::Records;

/// Marks the records in memory as stale when it is dropped: a write that fails or is canceled may still take effect.
struct StaleRecordsGuard<'a>(&'a Driver);

impl Drop for StaleRecordsGuard<'_> {
    fn drop(&mut self) {
        self.0.hints().are_records_stale = true;
    }
}

impl Driver {
    /// The committed feature level.
    pub fn level(&self) -> u32 {
        self.state.lock().level
    }

    /// Raises the feature level. The caller has made sure that every replica supports it.
    pub async fn raise_level(&self, level: u32) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        if level > self.level() {
            self.change(PlacementChange::RaiseLevel { level }).await?;
            if self.level() == 0 {
                self.begin_history().await?;
            }
            self.refresh().await?;
            tracing::info!(level, "raised the feature level");
        }
        Ok(())
    }

    /// Whether the committed level includes a feature.
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.level())
    }

    /// Fails unless the cluster has a feature. One machine has no other members, so there it raises the level.
    pub async fn require(&self, feature: Feature) -> Result<(), DriverError> {
        self.require_level_of(feature.level()).await
    }

    /// Fails unless the cluster is at this feature level or above. One machine raises its level that far and no further, so that
    /// it can still be rolled back to the release that introduced the level.
    pub async fn require_level_of(&self, level: u32) -> Result<(), DriverError> {
        match self.patience {
            _ if self.level() >= level => Ok(()),
            None => self.raise_level(level).await,
            Some(_) => Err(DriverError::LevelTooLow),
        }
    }

    /// Reads a replicated record, from memory.
    pub fn record<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.records().get(key)
    }

    /// Reads the replicated records whose keys begin with `prefix`, by the rest of their keys.
    pub fn records_under<T: DeserializeOwned>(&self, prefix: &str) -> BTreeMap<String, T> {
        self.records().under(prefix)
    }

    /// Whether the data would not yet survive the loss of this node, which is being drained.
    pub fn is_node_draining(&self, node: &str) -> bool {
        self.records().nodes.get(node).is_some_and(|record| record.state == NodeState::Draining)
    }

    /// Deletes a replicated record, durably.
    pub async fn delete_record(&self, key: &str) -> Result<(), DriverError> {
        self.write_record(key, None).await
    }

    /// Writes a replicated record of at most 64 KiB, durably. Needs feature level 1.
    pub async fn put_record<T: Serialize>(&self, key: &str, value: &T) -> Result<(), DriverError> {
        let value = serde_json::to_vec(value).map_err(|_| DriverError::Refused(Errno::EINVAL))?;
        self.write_record(key, Some(value)).await
    }

    pub(crate) async fn write_record(&self, key: &str, value: Option<Vec<u8>>) -> Result<(), DriverError> {
        if !self.has(Feature::Jobs) {
            return Err(DriverError::LevelTooLow);
        }
        let unsure = StaleRecordsGuard(self);
        self.change(PlacementChange::PutRecord { key: key.into(), value: value.clone() }).await?;
        self.records().set(key, value.as_deref());
        std::mem::forget(unsure);
        Ok(())
    }

    /// Reads the records again if the outcome of a write is unknown. The caller holds `changing`.
    pub(super) async fn reload_records(&self) -> Result<(), DriverError> {
        if std::mem::take(&mut self.hints().are_records_stale) {
            let unsure = StaleRecordsGuard(self);
            self.load_records().await?;
            std::mem::forget(unsure);
        }
        Ok(())
    }

    pub(super) async fn load_records(&self) -> Result<(), DriverError> {
        let records = self.ask(PlacementQuery::Records).await?.into_records()?;
        let mut loaded = Records::default();
        records.iter().for_each(|(key, value)| loaded.set(&String::from_utf8_lossy(key), Some(value)));
        *self.records() = loaded;
        Ok(())
    }

    /// Reads the groups and disks again, and publishes them. The caller holds `changing`, so that no older state follows.
    pub(super) async fn refresh(&self) -> Result<(), DriverError> {
        let state = self.ask(PlacementQuery::State).await?.into_state()?;
        for row in state.disks.iter().filter(|row| row.retired) {
            self.presence().retired(DiskId(row.disk));
        }
        *self.state.lock() = Arc::new(state);
        self.publish();
        self.hints().publish_lost_slots();
        Ok(())
    }

    /// The volumes whose data may still be read, in the order of their IDs. Those of a metadata partition without a leader may be
    /// stale or missing.
    pub(crate) async fn volumes(&self) -> Result<Vec<VolumeInfo>, DriverError> {
        let mut volumes = self.service.read(Query::Volumes).await?.into_volumes()?;
        volumes.retain(VolumeInfo::holds_data);
        volumes.sort_by_key(|volume| volume.id);
        Ok(volumes)
    }

    /// One of [`Driver::volumes`].
    pub(crate) async fn volume_with_data(&self, volume: VolumeId) -> Result<Option<VolumeInfo>, DriverError> {
        Ok(match self.service.read(Query::Volume { volume }).await? {
            Answer::Volume(volume) => Some(volume).filter(VolumeInfo::holds_data),
            _ => None,
        })
    }

    /// The first of [`Driver::volumes`] with a larger ID. Fails unless every metadata partition answers.
    pub(crate) async fn volume_after(&self, after: VolumeId) -> Result<Option<VolumeInfo>, DriverError> {
        Ok(self.volumes_after(after, 1).await?.pop())
    }

    /// As [`Driver::volume_after`], for up to `max` volumes. Only an empty page is the end.
    pub(crate) async fn volumes_after(
        &self,
        mut after: VolumeId,
        max: u32,
    ) -> Result<Vec<VolumeInfo>, DriverError> {
        loop {
            let mut page = self.service.read(Query::VolumesAfter { after, max }).await?.into_volumes()?;
            let Some(last) = page.last() else { return Ok(page) };
            after = last.id;
            page.retain(VolumeInfo::holds_data);
            if !page.is_empty() {
                return Ok(page);
            }
        }
    }

    /// The one of [`Driver::volumes`] with this name.
    pub(crate) async fn volume_by_name(&self, name: &str) -> Result<Option<VolumeInfo>, DriverError> {
        Ok(match self.service.read(Query::VolumeByName { name: name.into() }).await? {
            Answer::Volume(volume) => Some(volume).filter(VolumeInfo::holds_data),
            _ => None,
        })
    }

    /// The volumes whose extents a clone may share.
    pub(crate) async fn ancestors(&self, volume: VolumeId) -> Result<Vec<VolumeId>, DriverError> {
        Ok(match self.service.read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await? {
            Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) => catalog.ancestors,
            _ => Vec::new(),
        })
    }

    /// The layout number under which extents may be relocated. All lower numbers are permanently closed.
    pub(crate) async fn open_layout(&self) -> Result<LayoutId, DriverError> {
        Ok(self.ask(PlacementQuery::Layout).await?.into_layout()?)
    }

    /// Closes `layout` and all below it. Returns the number that was opened for that.
    pub(crate) async fn close_layout(&self, layout: LayoutId) -> Result<LayoutId, DriverError> {
        let layout = LayoutId(layout.0.checked_add(1).ok_or(DriverError::Refused(Errno::ENOSPC))?);
        self.change(PlacementChange::OpenLayout { layout }).await.map(|()| layout)
    }

    /// The metadata service that the driver was started with.
    pub fn shared_service(&self) -> Arc<dyn MetaService> {
        Arc::clone(&self.service)
    }

    pub(crate) fn service(&self) -> &dyn MetaService {
        self.service.as_ref()
    }

    pub(crate) async fn ask(&self, query: PlacementQuery) -> Result<PlacementAnswer, DriverError> {
        Ok(self.service.read(Query::Placement(query)).await?.into_placement()?)
    }

    /// Sends a change without reading the groups again.
    pub(crate) async fn change(&self, change: PlacementChange) -> Result<(), DriverError> {
        self.send(Command::Placement(change)).await
    }

    pub(super) async fn send(&self, command: Command) -> Result<(), DriverError> {
        match self.service.call(Envelope { slot: None, command }).await? {
            Reply::Done | Reply::Group(_) => Ok(()),
            Reply::Failed(errno) => Err(DriverError::Refused(errno)),
            other => Err(other.unexpected("a change of the placement").into()),
        }
    }
}
