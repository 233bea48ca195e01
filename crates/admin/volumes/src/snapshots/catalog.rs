//! Reads volumes and their snapshots.

use meta_client::MetaService;
use namespace::{Answer, Catalog, Query, SnapshotInfo, SnapshotQuery, VolumeInfo};
use types::{Errno, VolumeId};
use volume_api::{ErrorCode, Refusal};

use super::{Done, text, unavailable, unexpected};

/// A volume with its catalog.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) volume: VolumeInfo,
    pub(crate) catalog: Catalog,
}

impl Entry {
    /// The volume with this ID, even if it is deleted; `None` if nothing is left of it.
    pub(crate) async fn get(service: &dyn MetaService, volume: VolumeId) -> Done<Option<Entry>> {
        match service.read(Query::Volume { volume }).await.map_err(unavailable)? {
            Answer::Volume(volume) => Entry::of(service, volume).await,
            _ => Ok(None),
        }
    }

    pub(crate) async fn of(service: &dyn MetaService, volume: VolumeInfo) -> Done<Option<Entry>> {
        match service.read(Query::Snapshots(SnapshotQuery::Catalog(volume.id))).await.map_err(unavailable)? {
            Answer::Failed(Errno::ENOENT) => Ok(None),
            answer => Ok(Some(Entry { volume, catalog: answer.into_catalog().map_err(unexpected)? })),
        }
    }

    /// As [`Entry::get`], for a volume that must exist.
    pub(crate) async fn by_id(service: &dyn MetaService, volume: VolumeId) -> Done<Entry> {
        let missing = || Refusal::new(ErrorCode::NotFound, format!("volume with ID {volume} does not exist"));
        Entry::get(service, volume).await?.ok_or_else(missing)
    }

    /// The volume with this name, which is `NAME~ID` if it is deleted.
    pub(crate) async fn named(service: &dyn MetaService, name: &str) -> Done<Entry> {
        let entry =
            match service.read(Query::VolumeByName { name: name.into() }).await.map_err(unavailable)? {
                Answer::Volume(volume) => Entry::of(service, volume).await?,
                _ => None,
            };
        let why = format!("volume {name:?} does not exist; `holdfast volume list` shows the volumes");
        entry.ok_or_else(|| Refusal::new(ErrorCode::NotFound, why))
    }

    /// All volumes whose data may still be read, by name.
    pub(crate) async fn all(service: &dyn MetaService) -> Done<Vec<Entry>> {
        Entry::of_each(service, volumes(service).await?).await
    }

    pub(crate) async fn of_each(service: &dyn MetaService, volumes: Vec<VolumeInfo>) -> Done<Vec<Entry>> {
        let mut entries = Vec::new();
        for volume in volumes {
            entries.extend(Entry::of(service, volume).await?);
            tokio::task::coop::consume_budget().await;
        }
        Ok(entries)
    }

    pub(crate) fn name(&self) -> String {
        text(&self.volume.name)
    }

    /// Fails if the volume is deleted.
    pub(crate) fn check_in_use(&self) -> Done<()> {
        let name = self.name();
        let why = match self.catalog.trashed {
            _ if !self.volume.is_deleted() => return Ok(()),
            Some(_) => format!("volume {name} is in the trash; recover it with `holdfast volume undelete`"),
            None => format!("volume {name} was deleted"),
        };
        Err(Refusal::new(ErrorCode::NotFound, why))
    }

    /// The snapshots that were not deleted, oldest first.
    pub(crate) fn snapshots(&self) -> impl DoubleEndedIterator<Item = &SnapshotInfo> {
        self.catalog.snapshots.iter().filter(|snapshot| !snapshot.is_deleted)
    }

    pub(crate) fn snapshot_named(&self, name: &str) -> Done<&SnapshotInfo> {
        let why = format!(
            "volume {} has no snapshot {name:?}; `holdfast snapshot list` shows the snapshots",
            self.name()
        );
        self.snapshots()
            .find(|snapshot| snapshot.name == name.as_bytes())
            .ok_or_else(|| Refusal::new(ErrorCode::NotFound, why))
    }

    pub(crate) fn snapshot_numbered(&self, number: u64) -> Done<&SnapshotInfo> {
        let why = format!("snapshot {number} of volume {} does not exist", self.name());
        self.snapshots()
            .find(|snapshot| snapshot.number == number)
            .ok_or_else(|| Refusal::new(ErrorCode::NotFound, why))
    }
}

/// Whether a snapshot is named `replication-ID` or `two-way-TURN`, as replications name theirs, or belongs to a backup plan.
pub(super) fn is_held(name: &[u8]) -> bool {
    let turn = name.strip_prefix(namespace::two_way::SNAPSHOT_PREFIX.as_bytes());
    is_point(name, "replication-")
        || is_of_plan(name)
        || turn.and_then(<[u8]>::first).is_some_and(u8::is_ascii_digit)
}

/// Whether a snapshot is named `backup-ID`, as backup plans name theirs.
pub(super) fn is_of_plan(name: &[u8]) -> bool {
    is_point(name, namespace::backup_plans::SNAPSHOT_PREFIX)
}

fn is_point(name: &[u8], prefix: &str) -> bool {
    name.strip_prefix(prefix.as_bytes())
        .is_some_and(|id| id.len() == 16 && id.iter().all(u8::is_ascii_hexdigit))
}

/// The volumes whose data may still be read, by name.
pub(crate) async fn volumes(service: &dyn MetaService) -> Done<Vec<VolumeInfo>> {
    let volumes =
        service.read(Query::Volumes).await.map_err(unavailable)?.into_volumes().map_err(unexpected)?;
    Ok(volumes.into_iter().filter(VolumeInfo::holds_data).collect())
}

/// As [`volumes`], without those of partitions that have no leader.
pub(crate) async fn available(service: &dyn MetaService) -> Done<Vec<VolumeInfo>> {
    Ok(volumes(service).await?.into_iter().filter(|volume| service.is_reachable(volume.id)).collect())
}
