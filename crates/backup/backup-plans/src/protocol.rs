//! The JSON documents of the worker's periodic call to the metadata leader. Times are seconds since 1970.
//!
//! The worker reports all its tasks in every call, and the leader answers with all that it is to have. A lost call therefore needs
//! no special treatment, and a new leader learns from the first call what is running.

use std::collections::BTreeMap;

use backup::upkeep::Verification;
use backup_format::{BackupId, ManifestName, PackId, SeriesId};
use serde::{Deserialize, Serialize};
use status::problem::Problem;
use status::volume_backup::{LastBackup, Operation, Outcome, Progress, SavedClaim, TargetSpec};
use uuid::Uuid;

/// What the worker reports.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckIn {
    /// How many backups it wants to run at once.
    pub slots: usize,
    /// Whether it can read and create encrypted volumes.
    pub has_master_key: bool,
    /// Whether this is its last call.
    pub is_stopping: bool,
    /// All its tasks.
    pub tasks: Vec<TaskReport>,
}

/// The state of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskReport {
    /// The task.
    pub id: TaskId,
    /// How far it has come.
    pub progress: Progress,
    /// What it is waiting for.
    pub waiting: Option<String>,
    /// The kind of that.
    #[serde(default)]
    pub wait: Option<Wait>,
    /// Whether its result is an error only because it has given its slot to another task.
    #[serde(default)]
    pub has_yielded: bool,
    /// With its result: the damage that a restore has met.
    #[serde(default)]
    pub finding: Option<Finding>,
    /// Its result, which is repeated until the leader has recorded it. A task that has failed with
    /// [`Code::Unavailable`](status::problem::Code::Unavailable) may succeed without anybody's help.
    pub result: Option<Result<Finished, Problem>>,
}

/// What a task waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wait {
    /// The end of an outage of its target. It cannot save a checkpoint meanwhile.
    Target,
    /// The disks or the metadata service.
    Cluster,
    /// Free space.
    Space,
}

/// What the worker is to do.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Assignment {
    /// The reported tasks that continue. The worker cancels and forgets the others.
    pub keep: Vec<TaskId>,
    /// New tasks.
    pub start: Vec<Task>,
    /// The tasks for whose slots others are waiting. Each is to yield if it waits itself, or when its turn is over.
    pub contended: Vec<TaskId>,
    /// The backups that are to yield at once, because their target has another bandwidth.
    pub outdated: Vec<TaskId>,
    /// The IDs of the volumes that are being restored.
    pub restoring: Vec<u32>,
    /// The backups that are being restored, which must not be deleted.
    pub in_use: Vec<BackupId>,
}

/// Identifies one attempt at a task.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TaskId {
    /// What it is about.
    pub subject: Subject,
    /// When the leader started it, in milliseconds since 1970. No number is used twice.
    pub number: u64,
}

/// What a task is about. Each subject has one task at most.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// A target, by its name.
    Target(String),
    /// A series, as `TARGET/SERIES`.
    Series(String),
    /// A plan, by its name.
    Plan(String),
    /// A restore, by the name of its new volume.
    Restore(String),
    /// An operation, by its caller's ID.
    Operation(Uuid),
}

/// A new task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Task {
    /// Its ID.
    pub id: TaskId,
    /// Its target. Operations and [`Work::Locate`] may have several.
    pub targets: Vec<TargetSpec>,
    /// What to do.
    pub work: Work,
}

/// What a task does.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// Tests a target, renews the lock of its marker, and lists its series: [`Finished::Surveyed`].
    Survey,
    /// Renews the locks of a series, or does its daily work, or both: [`Finished::Maintained`].
    Maintain(Maintenance),
    /// Takes a backup, and then deletes those that have expired: [`Finished::BackedUp`].
    Backup {
        /// The plan.
        plan: PlanRef,
        /// The number of the request for a manual backup; `None` for a scheduled one.
        request: Option<u64>,
        /// By the IDs of their volumes.
        claims: Vec<(u32, SavedClaim)>,
        /// The result of the last verification of its series.
        verification: Verification,
    },
    /// Finds a volume in a backup: [`Finished::Located`].
    Locate {
        /// The backup, as the user has named it.
        backup: String,
        /// The volume; `None` if the backup has only one.
        volume: Option<String>,
    },
    /// Copies a volume of a backup into the volume that the leader has prepared: [`Finished::Restored`].
    Restore {
        /// The restore's ID.
        id: u64,
        /// The backup.
        manifest: ManifestName,
        /// The volume's name in the backup.
        volume: String,
        /// Whether to go on after damage.
        is_partial: bool,
    },
    /// Carries out an operation for a caller: [`Finished::Answered`].
    Operation {
        /// The operation.
        operation: Operation,
        /// For a deletion: the plan that writes the backup's series.
        plan: Option<PlanRef>,
    },
}

/// What to do with a series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Maintenance {
    /// The series.
    pub series: SeriesId,
    /// The plan that writes it.
    pub plan: Option<PlanRef>,
    /// Whether a plan has begun its first backup, whose packs are then renewed too.
    #[serde(default)]
    pub is_begun: bool,
    /// Whether to renew its locks.
    pub renews: bool,
    /// Whether to delete what has expired, and to verify the rest.
    pub is_daily: bool,
    /// Whether the daily work deletes the series if it has no backup.
    pub is_discarded: bool,
    /// Whether the daily work deletes the series if all its backups are deleted.
    #[serde(default)]
    pub is_abandoned: bool,
    /// The daily work lets the scheduled backups expire, unless one has a higher number than this.
    #[serde(default)]
    pub expires_through: Option<u64>,
    /// The result of its last verification.
    pub verification: Verification,
}

/// What the worker needs to know of a plan.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlanRef {
    /// Its name.
    pub name: String,
    /// The volume that selects the partition of its row.
    pub home: u32,
    /// The schedule by which its backups expire; `none` while it is paused.
    pub schedule: String,
    /// Its time of day or cron line.
    #[serde(default)]
    pub at: Option<String>,
    /// Its time zone.
    #[serde(default)]
    pub time_zone: Option<String>,
}

/// The result of a task that has succeeded.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Finished {
    /// The target works.
    Surveyed(Survey),
    /// A series was maintained. The steps are independent, so that a failed deletion does not let the locks lapse.
    Maintained {
        /// Until when it is locked, if its locks were renewed.
        locked_until: Option<u64>,
        /// The new result, if it was verified.
        verification: Option<Verification>,
        /// If it was swept: the bytes that no kept backup needs, and that could not be removed.
        #[serde(default)]
        expired_bytes: Option<u64>,
        /// Why a step has failed.
        problem: Option<Problem>,
    },
    /// A backup is in the bucket.
    BackedUp(Taken),
    /// The volume to restore.
    Located(Source),
    /// All data is copied.
    Restored {
        /// How many files are incomplete.
        damaged: u64,
        /// The paths of the first of them.
        paths: Vec<String>,
    },
    /// An operation has succeeded.
    Answered {
        /// For its caller.
        outcome: Outcome,
        /// What a verification has found in each series.
        findings: Vec<Finding>,
        /// After a deletion in the series of a plan: the newest complete backup that remains there.
        #[serde(default)]
        remaining: Option<LastBackup>,
        /// After a deletion: the target, the series, and the bytes that remain of it.
        #[serde(default)]
        stored: Option<(String, SeriesId, u64)>,
    },
}

/// What the test of a target has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// Whether its credentials allow uploads.
    pub is_writable: bool,
    /// Until when its marker is locked.
    pub locked_until: Option<u64>,
    /// The series in it.
    pub series: Vec<SeriesId>,
    /// Whether its prefix was empty.
    pub was_empty: bool,
    /// Why its backups will be lost.
    pub danger: Option<String>,
    /// What does not endanger them.
    pub warnings: Vec<String>,
    /// Why the lock of its marker was not renewed. Backups go on.
    pub problem: Option<Problem>,
}

/// The bytes of a series in its bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Those of all its packs.
    pub stored_bytes: u64,
    /// Those that no kept backup needs.
    pub expired_bytes: u64,
}

/// A backup that a task has completed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Taken {
    /// The backup.
    pub backup: LastBackup,
    /// Its series.
    pub series: SeriesId,
    /// Whether it is a manual backup.
    pub is_manual: bool,
    /// Whether its snapshot is that of an earlier attempt.
    pub is_resumed: bool,
    /// The task's request.
    pub request: Option<u64>,
    /// Something that the administrator should know.
    pub warning: Option<String>,
    /// The packs that somebody had deleted or overwritten.
    #[serde(default)]
    pub hidden_objects: u64,
    /// The size of its series after the expiry.
    #[serde(default)]
    pub usage: Option<Usage>,
}

/// A volume in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Source {
    /// The target that has the backup.
    pub target: String,
    /// The backup.
    pub manifest: ManifestName,
    /// The volume's name.
    pub volume: String,
    /// Its size.
    pub size_bytes: u64,
    /// Its file data.
    pub used_bytes: u64,
    /// Whether it was encrypted.
    pub is_encrypted: bool,
    /// Its files that could not be read when the backup was taken.
    pub unreadable_files: u64,
    /// Its options.
    pub options: BTreeMap<String, String>,
    /// The first of its path policies.
    pub path_policies: Vec<String>,
}

/// What a listing, a verification on request or a restore has found in one series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The target.
    pub target: String,
    /// The series.
    pub series: SeriesId,
    /// Its damaged backups.
    pub backups: Vec<ManifestName>,
    /// Its damaged packs.
    pub packs: Vec<PackId>,
    /// The objects that somebody has deleted or overwritten.
    #[serde(default)]
    pub hidden_objects: u64,
    /// Whether all data of the series was read, so that it has no other damage.
    #[serde(default)]
    pub is_whole: bool,
}
