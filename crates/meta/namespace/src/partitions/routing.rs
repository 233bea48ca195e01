//! The volume that a command or query is about, which determines its partition.

use types::VolumeId;

use crate::keys::volume_of_range;
use crate::replication::ReplicationQuery;
use crate::{Envelope, PlacementQuery, Query, SnapshotChange, SnapshotQuery};

impl Envelope {
    /// The volume that the command is about; the first one, if it needs several in one partition. `None` if it is about the cluster,
    /// creates a volume, or lists extents of any volumes.
    pub fn volume(&self) -> Option<VolumeId> {
        self.slot.map(|slot| slot.volume).or_else(|| self.command.spec().volume)
    }
}

impl SnapshotChange {
    /// The existing volumes that the command affects. They must be in one partition.
    pub fn volumes(&self) -> alloc::vec::Vec<VolumeId> {
        match self {
            SnapshotChange::Create { volumes, .. } => volumes.iter().map(|(volume, _)| *volume).collect(),
            SnapshotChange::Replication(change) => change.volumes.clone(),
            SnapshotChange::BackupPlan(change) => change.volumes(),
            SnapshotChange::Delete(id)
            | SnapshotChange::Clone { source: id, .. }
            | SnapshotChange::Rollback { to: id, .. } => alloc::vec![id.volume],
            SnapshotChange::Flatten(volume)
            | SnapshotChange::SetRetention { volume, .. }
            | SnapshotChange::Trash { volume, .. }
            | SnapshotChange::AgeTrash { volume, .. }
            | SnapshotChange::Untrash { volume, .. }
            | SnapshotChange::Purge(volume) => alloc::vec![*volume],
        }
    }
}

impl Query {
    /// The volume that the query is about. `None` if it is about the cluster, a name, or any number of volumes.
    pub fn volume(&self) -> Option<VolumeId> {
        match self {
            Query::Lookup { volume, .. }
            | Query::GetAttr { volume, .. }
            | Query::Parent { volume, .. }
            | Query::ReadDir { volume, .. }
            | Query::ReadLink { volume, .. }
            | Query::GetXattr { volume, .. }
            | Query::LookupMany { volume, .. }
            | Query::ListXattr { volume, .. }
            | Query::Map { volume, .. }
            | Query::Volume { volume }
            | Query::Quotas { volume, .. }
            | Query::QuotasOf { volume, .. }
            | Query::Path { volume, .. }
            | Query::PathEnd { volume, .. }
            | Query::Sessions { volume }
            | Query::NextSession { volume }
            | Query::Pinned { volume, .. }
            | Query::TestLock { volume, .. }
            | Query::Locks { volume, .. }
            | Query::LockRows { volume, .. }
            | Query::DeadExtents { volume, .. }
            | Query::Scattered { volume, .. }
            | Query::Placement(
                PlacementQuery::Extents { volume, .. }
                | PlacementQuery::Parts { volume, .. }
                | PlacementQuery::Uses { volume, .. }
                | PlacementQuery::DamagedUses { volume, .. }
                | PlacementQuery::Path { volume, .. }
                | PlacementQuery::Backups { volume, .. }
                | PlacementQuery::Waste { volume, .. }
                | PlacementQuery::LacksBlockFile { volume },
            )
            | Query::Snapshots(
                SnapshotQuery::Catalog(volume)
                | SnapshotQuery::DeletedPaths(volume)
                | SnapshotQuery::Held { volume, .. }
                | SnapshotQuery::TwoWay(volume, _)
                | SnapshotQuery::CloneSession { volume, .. }
                | SnapshotQuery::Replication(
                    ReplicationQuery::Export { volume, .. }
                    | ReplicationQuery::ExportGap { volume, .. }
                    | ReplicationQuery::Gaps { volume, .. }
                    | ReplicationQuery::IsReadable(volume)
                    | ReplicationQuery::LastComplete(volume),
                ),
            ) => Some(*volume),
            Query::Placement(PlacementQuery::Candidate { extent }) => Some(extent.volume),
            Query::Snapshots(SnapshotQuery::BackupPlan(query)) => query.volume(),
            Query::Snapshots(SnapshotQuery::HasDataChanged(since)) => Some(since.volume),
            Query::Snapshots(SnapshotQuery::Changes { from, .. }) => Some(from.volume),
            Query::Rows { from, .. } => volume_of_range(from, from),
            Query::RowsAt { keys } => keys.iter().find_map(|key| volume_of_range(key, key)),
            Query::VolumeByName { .. }
            | Query::Volumes
            | Query::VolumesAfter { .. }
            | Query::Groups
            | Query::Disks
            | Query::Garbage { .. }
            | Query::ExtentRows { .. }
            | Query::Time
            | Query::Placement(PlacementQuery::State | PlacementQuery::Layout | PlacementQuery::Records)
            | Query::Placement(PlacementQuery::ChangedVolumes { .. })
            | Query::Snapshots(SnapshotQuery::Replication(ReplicationQuery::State(_))) => None,
        }
    }
}
