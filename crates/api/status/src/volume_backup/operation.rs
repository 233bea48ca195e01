//! Operations on the backups in a bucket, and their results. Bytes of a path that are not UTF-8 are replaced.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{SavedClaim, TargetSpec};
use crate::problem::Problem;

/// Something that a caller waits for, and that needs the bucket. A `target` of `None` stands for all targets, or for the one that
/// has the backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Operation {
    /// Tests the settings of a target, and prepares its prefix unless it is read-only: [`Outcome::Probed`].
    Probe {
        /// The settings. They need not be stored.
        spec: Box<TargetSpec>,
    },
    /// Lists one page of backups: [`Outcome::Backups`].
    List {
        /// The target.
        target: Option<String>,
        /// Only the backups of plans with this name.
        plan: Option<String>,
        /// Only the backups that have a volume with this name, or with this `NAMESPACE/CLAIM`.
        volume: Option<String>,
        /// Only the backup with this ID.
        backup: Option<String>,
        /// Only the backups that matter for this search. Release 0.3 ignores it, so the caller must not rely on it as a filter.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        search: Option<Search>,
        /// The last page's `next`, or `None` to start.
        cursor: Option<String>,
    },
    /// Lists one page of a directory in a backup, or one file: [`Outcome::Files`].
    Files {
        /// The target.
        target: Option<String>,
        /// The backup's ID.
        backup: String,
        /// The volume's name in the backup; `None` if the backup has only one.
        volume: Option<String>,
        /// From the volume's root.
        path: String,
        /// The last page's `next`, or `None` to start.
        cursor: Option<Vec<u8>>,
    },
    /// Checks that backups can be restored: [`Outcome::Verified`].
    Verify {
        /// The target.
        target: Option<String>,
        /// The backup's ID, or `None` for all backups.
        backup: Option<String>,
        /// Read all data.
        full: bool,
    },
    /// Exempts a backup from expiry, or ends that exemption: [`Outcome::Done`].
    Keep {
        /// The target.
        target: Option<String>,
        /// The backup's ID.
        backup: String,
        /// Whether it stays until it is deleted.
        keep: bool,
    },
    /// Deletes a backup: [`Outcome::Deleted`].
    Delete {
        /// The target.
        target: Option<String>,
        /// The backup's ID.
        backup: String,
    },
    /// Deletes a series that no plan writes: [`Outcome::Deleted`].
    DeleteSeries {
        /// The target.
        target: String,
        /// The series' ID.
        series: String,
        /// It is refused if the series has a kept backup with a higher number. Release 0.3 takes this as 0.
        #[serde(default)]
        through: u64,
    },
}

/// The backups from which a caller wants to choose. Without a name and namespaces, it is about all series.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Search {
    /// The series that have a plan, a volume or a `NAMESPACE/CLAIM` with this name.
    pub name: Option<String>,
    /// The series that have a claim in one of these namespaces.
    pub namespaces: Vec<String>,
    /// Also read the newest backup of each series whose label rules it out. Release 0.3 does not update labels.
    pub thorough: bool,
    /// Of each series, list the newest backups down to so many complete ones; `None` lists all. The oldest backup, the newest, the
    /// first after `until` and those that a user keeps are listed too.
    pub depth: Option<u64>,
    /// Count only the backups that have this volume or `NAMESPACE/CLAIM`.
    pub volume: Option<String>,
    /// Begin to count at this time.
    pub until: Option<u64>,
}

/// The result of an [`Operation`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Outcome {
    /// It has taken effect.
    Done,
    /// The backup is deleted.
    Deleted {
        /// Until when Object Lock keeps its objects in the bucket.
        locked_until: Option<u64>,
    },
    /// The target works.
    Probed(Probed),
    /// Backups.
    Backups(BackupList),
    /// Files.
    Files(FileList),
    /// What was read, and what is damaged.
    Verified(Verified),
}

/// How far a backup, a restore or an operation has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The bytes that were transferred.
    pub done_bytes: u64,
    /// The expected total, if it is known.
    pub total_bytes: Option<u64>,
}

/// What the test of a target has found.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Probed {
    /// Whether the prefix was already in use for backups with this key.
    pub existed: bool,
    /// Risks that do not prevent backups, in a sentence each.
    pub warnings: Vec<String>,
}

/// A page of backups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupList {
    /// Sorted by target and series, and oldest first within a series.
    pub backups: Vec<BackupEntry>,
    /// The targets and backups that could not be read.
    pub problems: Vec<Problem>,
    /// The first 100 series of a target that have data but no backup. Only a list without a filter has them.
    pub unfinished: Vec<UnfinishedSeries>,
    /// The cursor of the next page, if there is one.
    pub next: Option<String>,
}

/// A series whose first backup is running, or was never finished.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnfinishedSeries {
    /// Its ID.
    pub id: String,
    /// The target's name, or the bucket's location without a cluster.
    pub target: String,
}

states! {
    /// Whether a backup has all its files.
    BackupState {
        /// It was written with all files, and no damage is known.
        Complete = "complete",
        /// Some files could not be read when it was taken.
        Partial = "partial",
        /// Some of its objects are missing or damaged.
        Damaged = "damaged",
        /// It has expired or was deleted. It can be restored for as long as Object Lock keeps its objects.
        Deleted = "deleted",
    }
    /// The type of a file.
    FileKind {
        /// A regular file.
        File = "file",
        /// A directory.
        Directory = "directory",
        /// A symbolic link.
        Symlink = "symlink",
        /// A device, a FIFO or a socket.
        Special = "special",
    }
}

/// A backup in a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupEntry {
    /// Its ID.
    pub id: String,
    /// The target's name, or the bucket's location without a cluster.
    pub target: String,
    /// The name of the plan that took it.
    pub plan: String,
    /// When its snapshot was taken.
    pub taken: u64,
    /// When the store received it. A time long after `taken` may expose a forged backup.
    pub uploaded: Option<u64>,
    /// Whether it has all its files.
    pub state: BackupState,
    /// Whether it was taken on request.
    pub manual: bool,
    /// Whether it stays until it is deleted.
    pub kept: bool,
    /// Whether it lacks the unsynced writes of a mount that did not respond.
    #[serde(default)]
    pub unflushed: bool,
    /// Its volumes.
    pub volumes: Vec<BackedUpVolume>,
}

/// A volume in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackedUpVolume {
    /// Its name.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// Its file data.
    pub used_bytes: u64,
    /// Its files, directories and other inodes.
    pub inodes: u64,
    /// Its options of [`types::VOLUME_OPTIONS`] that were set, by name.
    pub options: BTreeMap<String, String>,
    /// Its claim.
    pub claim: Option<SavedClaim>,
    /// Which volume it was, whatever has its name now. Release 0.4 does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<VolumeOrigin>,
}

/// What identifies the volume of a backup after a rename, and after another volume has taken its name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeOrigin {
    /// The ID of its cluster.
    pub cluster: String,
    /// Its ID in that cluster.
    pub volume_id: u32,
}

/// A page of a directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileList {
    /// Sorted by name.
    pub files: Vec<BackupFile>,
    /// The cursor of the next page, if there is one.
    pub next: Option<Vec<u8>>,
}

/// A file in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupFile {
    /// Its name in its directory.
    pub name: String,
    /// Its type.
    pub kind: FileKind,
    /// Its permission bits.
    pub mode: u32,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its length.
    pub size_bytes: u64,
    /// When its content was last changed.
    pub modified: i64,
    /// The target of a symbolic link.
    pub link: Option<String>,
}

/// The result of a verification.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verified {
    /// The backups that were checked.
    pub backups: u64,
    /// The packs that they need. Each was looked for.
    pub packs: u64,
    /// The bytes that were read and checked.
    pub read_bytes: u64,
    /// The bytes that were not read.
    pub unread_bytes: u64,
    /// The objects that somebody has deleted or overwritten, and that exist only as noncurrent versions.
    pub hidden_objects: u64,
    /// The IDs of the damaged backups, at most 1,000.
    pub damaged_backups: Vec<String>,
    /// The damaged files, at most 1,000.
    pub damaged_files: Vec<DamagedFile>,
    /// Whether more is damaged than these lists name.
    pub truncated: bool,
    /// The targets that could not be checked, and what is wrong with the first objects.
    pub problems: Vec<Problem>,
}

/// A file that cannot be restored in full.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DamagedFile {
    /// The backup's ID.
    pub backup: String,
    /// The volume's name in the backup.
    pub volume: String,
    /// From the volume's root.
    pub path: String,
}
