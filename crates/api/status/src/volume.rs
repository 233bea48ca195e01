//! The requests of `holdfast volume`, and the entries of its listing.

use serde::{Deserialize, Serialize};

/// A request to list or change volumes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum VolumeRequest {
    /// Lists all volumes that are in use.
    List,
    /// Lists the deleted volumes that still hold data.
    ListDeleted,
    /// As `ListDeleted`, without the metadata partitions that have no leader. Release 0.3 refuses this request.
    ListAvailableDeleted,
    /// Lists one volume, or none if there is no such volume. Older releases refuse this request.
    Find {
        /// Its name, which is `NAME~ID` if it is deleted.
        name: String,
    },
    /// Tells the leader which volumes in the trash have the same owner, so that an early purge begins with the owner that has
    /// most. The leader keeps the last list in memory. Release 0.3 refuses this request.
    TrashOwners {
        /// The IDs of each owner's volumes.
        owners: Vec<Vec<u32>>,
    },
    /// Changes a volume.
    Change {
        /// The volume's name.
        name: String,
        /// What to do.
        change: VolumeChange,
        /// Make the change even if Kubernetes manages the volumes.
        bypass_kubernetes: bool,
    },
}

/// A change of one volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum VolumeChange {
    /// Creates the volume. Succeeds if it exists with the given settings.
    Create {
        /// Its size, or `None` for the capacity of the disks.
        bytes: Option<u64>,
        /// Its number of copies, or `None` for the default.
        copies: Option<u8>,
        /// The consistency mode of its shared mounts, or `None` for the default.
        consistency: Option<String>,
        /// Any options of [`types::VOLUME_OPTIONS`], by name. Release 0.2 refuses those of snapshots and the trash.
        #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
        options: std::collections::BTreeMap<String, String>,
        /// Its metadata partition, or `None` for any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        partition: Option<u8>,
    },
    /// Sets its size.
    Resize {
        /// The size, or `None` for the capacity of the disks.
        bytes: Option<u64>,
    },
    /// Moves the volume to the trash, or deletes it for good.
    Delete {
        /// Its ID, so that a repeated request spares a new volume with the same name.
        id: u32,
        /// Skip the trash, or remove the volume from it.
        #[serde(default)]
        purge: bool,
    },
    /// Takes a volume out of the trash, under the name in the request.
    Undelete {
        /// Its ID.
        id: u32,
    },
    /// Creates the volume with the content of another. Succeeds if it exists as a clone of that.
    Clone {
        /// The other volume.
        source: String,
        /// The name of one of its snapshots, or `None` for its present content.
        snapshot: Option<String>,
        /// The size, or `None` for that of the source.
        bytes: Option<u64>,
        /// The consistency mode, or `None` for that of the source.
        consistency: Option<String>,
        /// The clone cannot be changed.
        read_only: bool,
        /// Options of [`types::VolumeOptions::PLACEMENT`] that replace those of the source. Release 0.2 ignores them.
        #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
        placement: std::collections::BTreeMap<String, String>,
    },
    /// Makes a clone independent of its source.
    Flatten,
    /// Changes the settings that are given.
    Set {
        /// The schedule of snapshots, such as `1h:24,1d:7`.
        snapshot_schedule: Option<String>,
        /// The most that its snapshots may hold.
        snapshot_limit: Option<String>,
        /// Its time in the trash.
        trash_retention: Option<String>,
    },
}

/// In place of a volume's name, it limits a list of sessions, locks or snapshots to the metadata partitions that have a leader.
pub const AVAILABLE: &str = "*";

/// A volume.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VolumeReport {
    /// Its name.
    pub name: String,
    /// Its ID, which is never reused.
    pub id: u32,
    /// Its metadata partition.
    #[serde(default)]
    pub partition: u8,
    /// Its partition cannot be read. Its size, usage and options are the last known ones; its mounts, snapshots and source are
    /// unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unread: bool,
    /// Its partition has no leader, so the report comes from a replica that may lag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// It is a block volume: it has one file, which is used as a device.
    #[serde(default)]
    pub block: bool,
    /// Its size.
    pub size_bytes: u64,
    /// The limit on its file data: its size, or its quota if that is smaller.
    pub limit_bytes: u64,
    /// Its file data, before replication.
    pub used_bytes: u64,
    /// Its files, directories and other inodes.
    pub inodes: u64,
    /// The most inodes that it may have.
    #[serde(default)]
    pub limit_inodes: u64,
    /// The number of copies that new data gets, as `replica:N`.
    pub redundancy: String,
    /// The consistency mode of its shared mounts, unless a mount overrides it.
    pub consistency: String,
    /// The nodes that have it mounted, sorted.
    pub mounted_on: Vec<String>,
    /// It is a clone that cannot be changed.
    pub read_only: bool,
    /// Its snapshots.
    pub snapshots: u64,
    /// The data that only its snapshots hold, before replication.
    pub held_bytes: u64,
    /// The age of `held_bytes`, if the volume has changed too much to be measured for this request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_age_seconds: Option<u64>,
    /// The leader has not measured `held_bytes` yet, which is 0 until then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held_pending: bool,
    /// The snapshot that it reads, as `VOLUME@SNAPSHOT`, if it is a clone that is not flattened.
    pub source: Option<String>,
    /// That snapshot lacks the unsynced writes of a mount.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub source_unflushed: bool,
    /// It is being flattened.
    pub flattening: bool,
    /// It is being rolled back.
    pub rolling_back: bool,
    /// Its schedule of snapshots, or `none`.
    pub snapshot_schedule: String,
    /// No snapshot is taken while `held_bytes` exceeds this.
    pub snapshot_limit_bytes: Option<u64>,
    /// How long it stays in the trash after its deletion.
    pub trash_retention_seconds: u64,
    /// If it is in the trash: when it was deleted, in seconds since 1970.
    pub deleted_at: Option<u64>,
    /// If it is in the trash: about how long it still stays there.
    pub trash_seconds_left: Option<u64>,
    /// Set while the disks are so full that it would not get all its time in the trash.
    #[serde(default)]
    pub early_purge: Option<EarlyPurge>,
    /// The plans that back it up; `None` if the server has no volume backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<crate::volume_backup::Coverage>,
}

/// When a volume in the trash is purged before its time because the disks are short of space.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EarlyPurge {
    /// As soon as writes need its space.
    WhenNeeded,
    /// At any moment, because the disks are full.
    Imminent,
}

/// The data of a volume, or of all volumes, at the leader's last measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DataSize {
    /// The file data as applications see it.
    pub logical_bytes: u64,
    /// The disk space of all copies and shards, including those that only snapshots hold.
    pub stored_bytes: u64,
    /// The same with the headers of the fragments, by what it holds. Release 0.3 does not report it.
    #[serde(default)]
    pub parts: crate::space::SpaceParts,
}
