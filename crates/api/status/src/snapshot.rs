//! The requests of `holdfast snapshot`, their answers, and the figures of snapshots in the status document.
//!
//! A volume is given by its name. One that was deleted is called `NAME~ID`.

use serde::{Deserialize, Serialize};

use crate::problem::Problem;

/// A request about snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum SnapshotRequest {
    /// Lists the snapshots of one volume, or of all.
    List {
        /// The volume.
        volume: Option<String>,
    },
    /// Takes a snapshot of each volume at the same instant. Succeeds if all have one with this name.
    Create {
        /// Its name.
        name: String,
        /// The volumes.
        volumes: Vec<String>,
    },
    /// Deletes a snapshot.
    Delete {
        /// Its volume.
        volume: String,
        /// Its number, so that a repeated request spares a new snapshot with the same name.
        number: u64,
        /// Its name. The request is refused if the name and the number belong to different snapshots.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        /// Its `created`, which tells it from a snapshot of an earlier volume with the same name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        created: Option<u64>,
        /// Delete it even if Kubernetes manages the volumes.
        bypass_kubernetes: bool,
    },
    /// Lists one page of the files that have changed since a snapshot.
    Diff {
        /// The volume.
        volume: String,
        /// The snapshot's name.
        from: String,
        /// The name of a later snapshot, or `None` for the present.
        to: Option<String>,
        /// Empty, or the last page's `next`.
        cursor: Vec<u8>,
    },
    /// Begins to restore a snapshot. The volume's report shows when that has finished.
    Rollback {
        /// The volume.
        volume: String,
        /// The snapshot's name.
        snapshot: String,
        /// Its number. The request is refused if the snapshot with that name has another one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        number: Option<u64>,
        /// Its `created`, which must match too.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        created: Option<u64>,
        /// The name for a snapshot of the present. If it exists, the request has been carried out before.
        saved_as: String,
        /// Roll back even if Kubernetes manages the volumes.
        bypass_kubernetes: bool,
    },
}

/// A snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// Its volume.
    pub volume: String,
    /// Its name.
    pub name: String,
    /// Its number, which its volume never reuses.
    pub number: u64,
    /// When it was taken, in seconds since 1970.
    pub created: u64,
    /// Whether it has every call that returned before it was requested. If not, it has all that was synced.
    pub flushed: bool,
    /// It was deleted, and stays only until its clones are deleted or flattened.
    pub deleted: bool,
    /// The clones that read it.
    pub clones: u32,
    /// The size that its volume had.
    pub size_bytes: u64,
    /// Its file data, before replication.
    pub used_bytes: u64,
    /// Its files, directories and other inodes.
    pub inodes: u64,
    /// The data that nothing else holds, which deleting it would free.
    pub exclusive_bytes: u64,
    /// The age of `exclusive_bytes`, if the volume has changed too much to be measured for this request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive_age_seconds: Option<u64>,
    /// The leader has not measured `exclusive_bytes` yet, which is 0 until then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exclusive_pending: bool,
    /// Whether its files can be read, as of the leader's last check.
    #[serde(default = "crate::damage::SnapshotData::unchecked")]
    pub data: crate::damage::SnapshotData,
}

/// A file that differs between two states of a volume. Bytes of a path that are not UTF-8 are replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangedFile {
    /// Its inode number.
    pub ino: u64,
    /// Whether it is a directory.
    pub directory: bool,
    /// Its earlier path; `None` if it was created.
    pub old_path: Option<String>,
    /// Its later path; `None` if it was removed.
    pub new_path: Option<String>,
    /// It was renamed or moved.
    pub renamed: bool,
    /// Its content or its attributes have changed.
    pub modified: bool,
}

/// The snapshots, clones and the trash of all volumes. The figures are measured in the background.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotSummary {
    /// Snapshots.
    pub snapshots: u64,
    /// Clones that read their source.
    pub clones: u64,
    /// The data that only snapshots hold, before replication.
    pub held_bytes: u64,
    /// Volumes in the trash.
    pub trashed_volumes: u64,
    /// Their file data, before replication.
    pub trashed_bytes: u64,
    /// Volumes that left the trash early because space was short, since this process became the leader.
    pub purged_early: u64,
    /// For each volume whose last scheduled snapshot has failed: why.
    pub failing_schedules: Vec<String>,
    /// The same with codes. Read them with [`schedule_problems`](crate::released::schedule_problems).
    pub problems: Vec<Problem>,
}
