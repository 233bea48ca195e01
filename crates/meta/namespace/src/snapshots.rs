//! Snapshots, clones, rollback and the trash. docs/design/snapshots.md explains the design.
//!
//! File data is never overwritten, so a snapshot only has to preserve rows. Taking one just allocates the volume's next
//! snapshot number. Each row has a *birth number*, which is the number that the next snapshot had when the row was written.
//! When a row that a snapshot contains is changed, its old version moves to the *history* with a *death number*, chosen in
//! the same way. Snapshot `s` contains, or *sees*, the versions with `born <= s < died`. The current rows, also called
//! *the present*, stay under their usual keys.
//!
//! Commands know nothing of versions. They read through [`layered::Layered`], and [`versions::Versions`] stores their changes.
//!
//! | module | has |
//! |---|---|
//! | `change`, `trash` | the commands |
//! | `encoding` | the commands, queries and answers as bytes |
//! | `catalog` | the rows that describe a volume's snapshots and its origin |
//! | `keys`, `index` | the keys of old versions; the index of the rows that changed between snapshots |
//! | `layered`, `merge` | reading a snapshot or a clone |
//! | `versions` | changing a row that snapshots may see |
//! | `background`, `prune`, `flatten`, `rollback`, `kept_quotas` | the work that `Reclaim` does in steps |
//! | `answer`, `deleted_paths`, `diff`, `held` | the queries |

pub(crate) mod answer;
pub(crate) mod background;
pub(crate) mod catalog;
pub(crate) mod change;
mod deleted_paths;
mod diff;
mod encoding;
pub(crate) mod flatten;
mod held;
pub(crate) mod index;
mod kept_quotas;
pub(crate) mod keys;
pub(crate) mod layered;
mod merge;
mod prune;
pub(crate) mod rollback;
pub(crate) mod trash;
pub(crate) mod versions;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::slice;
use types::{ExtentId, Ino, Nanos, VolumeId, VolumeOptions};

pub use self::held::{HeldSpace, HeldTally};
use crate::backup_plans::{PlanAnswer, PlanChange, PlanQuery};
use crate::query::{FileKind, SessionInfo};
use crate::replication::{ReplicationAnswer, ReplicationChange, ReplicationQuery};

/// The most snapshots of one volume.
pub const SNAPSHOTS_MAX: usize = 1024;

/// The most volumes of one group snapshot.
pub const GROUP_VOLUMES_MAX: usize = 256;

/// A new clone that would inherit rows through more volumes than this is flattened automatically.
pub const FLATTENED_ABOVE: usize = 4;

/// The most volumes through which a clone may inherit rows.
pub const CLONE_DEPTH_MAX: usize = 8;

/// Identifies a snapshot. A volume never uses a snapshot number twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SnapshotId {
    /// Its volume.
    pub volume: VolumeId,
    /// Its number, from 1 on.
    pub number: u64,
}

/// A volume's settings for scheduled snapshots and the trash. The leader acts on them; the state machine only stores
/// them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// Scheduled snapshots: the interval in seconds, and how many are kept.
    pub schedule: Vec<(u32, u32)>,
    /// No snapshot is taken while the existing ones hold more bytes than this.
    pub held_limit: Option<u64>,
    /// How many seconds the volume stays in the trash after deletion, or `None` for the default.
    pub trash_seconds: Option<u64>,
}

/// The state of a volume in the trash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trashed {
    /// When it was deleted.
    pub since: Nanos,
    /// The remaining time, as the leader last recorded it.
    pub seconds_left: u64,
}

/// A command about snapshots, clones or the trash. All are idempotent, and need at least feature level 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotChange {
    /// Takes a snapshot of each volume. `EEXIST` if only some have one with this name, `EMLINK` beyond [`SNAPSHOTS_MAX`], and
    /// `EBUSY` during a rollback, a transfer or a restore.
    Create {
        /// Its name, which follows the rules for volume names.
        name: Vec<u8>,
        /// The volumes, each with whether its mounts have flushed.
        volumes: Vec<(VolumeId, bool)>,
    },
    /// Deletes a snapshot. Its rows stay as long as clones read them. `EBUSY` if a rollback needs it, `EPERM` if a
    /// replication holds it, and `ETXTBSY` if a backup plan does.
    Delete(SnapshotId),
    /// Creates a volume with the content of a snapshot, and replies with its ID. `EEXIST` if another volume has the name, and
    /// `EAGAIN` beyond [`CLONE_DEPTH_MAX`].
    Clone {
        /// The snapshot.
        source: SnapshotId,
        /// The new volume's name.
        name: Vec<u8>,
        /// Its size, which is at least that of the snapshot.
        limit: u64,
        /// Its options.
        options: VolumeOptions,
    },
    /// Begins to copy the rows that a clone inherits, after which it no longer needs its source.
    Flatten(VolumeId),
    /// Saves the current state as a snapshot, and begins to restore an earlier one. `EBUSY` while the volume is
    /// mounted, `EAGAIN` until its last session is reclaimed, and `ENOSPC` if the content no longer fits.
    Rollback {
        /// The snapshot to restore.
        to: SnapshotId,
        /// The name under which the current state is saved. If that snapshot exists, the command is a retry and does
        /// nothing.
        saved_as: Vec<u8>,
    },
    /// Replaces a volume's retention settings.
    SetRetention {
        /// The volume.
        volume: VolumeId,
        /// The settings.
        retention: Retention,
    },
    /// Moves a volume to the trash, which frees its name. `EBUSY` while it is mounted. A volume that is still being
    /// restored is deleted for good instead.
    Trash {
        /// The volume.
        volume: VolumeId,
        /// How many seconds it stays in the trash.
        seconds: u64,
    },
    /// Records the remaining time of a volume in the trash.
    AgeTrash {
        /// The volume.
        volume: VolumeId,
        /// The remaining time.
        seconds_left: u64,
    },
    /// Takes a volume out of the trash. `EEXIST` if another volume has the name.
    Untrash {
        /// The volume.
        volume: VolumeId,
        /// Its name from now on.
        name: Vec<u8>,
    },
    /// Deletes a volume for good if it is in the trash; `ENOENT` if it is not.
    Purge(VolumeId),
    /// A change by one-way replication. While a volume is replicated, commands that would disturb that fail with
    /// `EPERM`.
    Replication(Box<ReplicationChange>),
    /// A change of a backup plan.
    BackupPlan(Box<PlanChange>),
}

impl SnapshotChange {
    /// The volumes that have work for `Reclaim` after the command. A new clone has some too, and so may the volumes of
    /// a backup plan, which its commands do not list.
    pub fn reclaims(&self) -> &[VolumeId] {
        match self {
            SnapshotChange::Delete(id) | SnapshotChange::Rollback { to: id, .. } => {
                slice::from_ref(&id.volume)
            }
            SnapshotChange::Flatten(volume)
            | SnapshotChange::Purge(volume)
            | SnapshotChange::Trash { volume, .. } => slice::from_ref(volume),
            SnapshotChange::Replication(change) => change.reclaims(),
            _ => &[],
        }
    }
}

/// A query about snapshots and clones, for the service's own process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotQuery {
    /// A volume's snapshots, origin and retention settings.
    Catalog(VolumeId),
    /// One page of the files that differ between a snapshot and a later state.
    Changes {
        /// The snapshot.
        from: SnapshotId,
        /// The number of a later snapshot of the same volume, or `None` for the current state.
        to: Option<u64>,
        /// Empty for the first page, or else `next` of the previous page.
        cursor: Vec<u8>,
        /// How many changed inodes to look at.
        look: u32,
    },
    /// One page of the extents that old versions of a volume's rows refer to; see [`HeldTally`].
    Held {
        /// The volume.
        volume: VolumeId,
        /// Empty for the first page, or else `next` of the previous page.
        cursor: Vec<u8>,
        /// How many versions to look at.
        look: u32,
    },
    /// The inodes of a volume that have a path policy, but no name any more. Release 0.2 cannot decode this query.
    DeletedPaths(VolumeId),
    /// Whether any file's map has changed since a snapshot, which may itself be deleted. Release 0.2 cannot decode this
    /// query.
    HasDataChanged(SnapshotId),
    /// A query of one-way replication.
    Replication(ReplicationQuery),
    /// A query of backup plans. Release 0.2 cannot decode it.
    BackupPlan(PlanQuery),
    /// A query of two-way replication.
    TwoWay(VolumeId, crate::two_way::TwoWayQuery),
    /// Finds a session that the node has on any clone that may share the volume's extents.
    CloneSession {
        /// The volume.
        volume: VolumeId,
        /// The node.
        node: u64,
    },
}

/// The answer to a [`SnapshotQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotAnswer {
    /// The answer to `Catalog`.
    Catalog(Catalog),
    /// The answer to `Changes`.
    Changes {
        /// The changes, in no particular order.
        changes: Vec<FileChange>,
        /// The cursor of the next page, if there is one.
        next: Option<Vec<u8>>,
    },
    /// The answer to `Held`.
    Held {
        /// The references.
        references: Vec<OldReference>,
        /// The cursor of the next page, if there is one.
        next: Option<Vec<u8>>,
    },
    /// The answer to `DeletedPaths`.
    DeletedPaths(Vec<DeletedPath>),
    /// The answer to `HasDataChanged`.
    HasDataChanged(bool),
    /// The answer to `Replication`.
    Replication(ReplicationAnswer),
    /// The answer to `BackupPlan`.
    BackupPlan(PlanAnswer),
    /// The answer to `TwoWay`.
    TwoWay(crate::two_way::TwoWayAnswer),
    /// The answer to `CloneSession`.
    CloneSession(Option<SessionInfo>),
}

/// The snapshots of a volume, its origin and its settings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalog {
    /// Its snapshots, oldest first, including deleted ones that clones still read.
    pub snapshots: Vec<SnapshotInfo>,
    /// The snapshot that it was cloned from.
    pub source: Option<SnapshotId>,
    /// Through how many volumes it inherits rows; 0 unless it is a clone that is not flattened.
    pub depth: u32,
    /// The volumes whose extents it may share.
    pub ancestors: Vec<VolumeId>,
    /// It is being flattened.
    pub is_flattening: bool,
    /// It is being rolled back.
    pub is_rolling_back: bool,
    /// The rows of deleted snapshots are being removed.
    pub is_pruning: bool,
    /// Its retention settings.
    pub retention: Retention,
    /// When it was deleted and how long it remains, if it is in the trash.
    pub trashed: Option<Trashed>,
}

/// A snapshot in a [`Catalog`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotInfo {
    /// Its number.
    pub number: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// When it was taken.
    pub time: Nanos,
    /// Whether all mounts had flushed.
    pub is_flushed: bool,
    /// It was deleted, and stays only for its clones.
    pub is_deleted: bool,
    /// How many clones read it.
    pub clones: u32,
    /// The volume's size at the time.
    pub size: u64,
    /// The bytes of its files.
    pub used: u64,
    /// The number of its inodes.
    pub inodes: u64,
}

/// A deleted directory or file that has a path policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeletedPath {
    /// Its inode.
    pub ino: Ino,
    /// The name of the oldest snapshot that contains it, and its path there.
    pub snapshot: Option<(Vec<u8>, Vec<u8>)>,
}

/// A file that differs between two states of a volume. At least one path is set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileChange {
    /// Its inode.
    pub ino: Ino,
    /// Its type.
    pub kind: FileKind,
    /// A path in the earlier state, unless it was created since.
    pub old_path: Option<Vec<u8>>,
    /// A path in the later state, unless it was removed.
    pub new_path: Option<Vec<u8>>,
    /// Its own name or directory has changed.
    pub is_renamed: bool,
    /// Its content or its attributes have changed.
    pub is_modified: bool,
}

/// An old version of a map row that refers to an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OldReference {
    /// The extent.
    pub extent: ExtentId,
    /// How many references hold `bytes`: all of the extent's, or 1 for pages that only this version uses. 0 for its share of pages
    /// that other old versions use too.
    pub refs: u32,
    /// Stored bytes.
    pub bytes: u32,
    /// The first snapshot number that contains this version of the row.
    pub born: u64,
    /// The first snapshot number that no longer contains it.
    pub died: u64,
}
