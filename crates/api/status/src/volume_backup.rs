//! Volume backups: requests about targets, plans and restores, and their answers. Times are seconds since 1970.
//!
//! The metadata leader keeps the settings. Everything that needs the bucket is done by the *worker*, which runs in the
//! replicator, or in `holdfast up` on one machine.

mod operation;
mod report;
mod settings;

pub use object::StoreSpec;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::operation::{
    BackedUpVolume, BackupEntry, BackupFile, BackupList, BackupState, DamagedFile, FileKind, FileList,
    Operation, Outcome, Probed, Progress, Search, UnfinishedSeries, Verified, VolumeOrigin,
};
pub use self::report::{
    Coverage, LastBackup, NamespaceSeries, PlanReport, PlanState, RestoreReport, RestoreState, TargetReport,
    TargetState, VolumeBackupsReport,
};
pub use self::settings::{PlanSpec, RestoreSpec, SavedClaim, TargetSpec};

/// The schedule of a plan that is created without one.
pub const DEFAULT_SCHEDULE: &str = "1d:14,1w:8";

/// The least value of [`PlanSpec::keep_after_deletion_seconds`].
pub const KEPT_AFTER_DELETION_MIN: u64 = 86_400;

/// The most plans, and the most volumes in all of them. With these limits, the status fits one message.
pub const PLANS_MAX: usize = 2_304;
/// See [`PLANS_MAX`].
pub const PLANNED_VOLUMES_MAX: usize = 4_096;

/// The most series of one target that are verified and kept locked, besides those that plans write.
pub const SERIES_MAX: usize = 32_768;

/// A request about volume backups. Each can be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum VolumeBackupRequest {
    /// Lists targets, plans and restores: [`VolumeBackupAnswer::Status`].
    Status,
    /// Adds a target or changes it: [`VolumeBackupAnswer::Target`]. The worker tests it afterwards. To test it first, run
    /// [`Operation::Probe`].
    PutTarget {
        /// Its settings. The bucket cannot change while plans or restores use the target.
        spec: Box<TargetSpec>,
        /// Replace other settings under this name, instead of refusing the request.
        replace: bool,
    },
    /// Forgets a target that no plan or restore uses: [`VolumeBackupAnswer::Done`]. Its backups stay, but their locks are no
    /// longer renewed.
    RemoveTarget {
        /// The target.
        name: String,
    },
    /// Creates a plan or changes it: [`VolumeBackupAnswer::Plan`].
    PutPlan {
        /// Its settings. An existing plan keeps its target, and the metadata partition of its volumes.
        spec: PlanSpec,
        /// Replace other settings under this name, instead of refusing the request.
        replace: bool,
    },
    /// Shows or changes one plan: [`VolumeBackupAnswer::Plan`], or [`VolumeBackupAnswer::Done`] for a deletion.
    Plan {
        /// The plan.
        name: String,
        /// What to do with it.
        change: PlanChange,
    },
    /// Begins to restore a volume: [`VolumeBackupAnswer::Restore`]. It continues without the caller. Repeating the request
    /// restarts a restore that has failed; if it has an owner, only after a pause.
    Restore(RestoreSpec),
    /// Shows a restore: [`VolumeBackupAnswer::Restore`].
    ShowRestore {
        /// The new volume.
        name: String,
    },
    /// Ends a restore that is not done, and deletes its incomplete volume: [`VolumeBackupAnswer::Done`]. A restore that is done
    /// is only forgotten.
    CancelRestore {
        /// The new volume.
        name: String,
    },
    /// Begins the daily check of a series now, because the caller has met damage in it: [`VolumeBackupAnswer::Done`].
    CheckSeries {
        /// The target.
        target: String,
        /// The series' ID.
        series: String,
    },
    /// Has the worker carry out an operation, and waits a few seconds for it: [`VolumeBackupAnswer::Finished`] or
    /// [`VolumeBackupAnswer::Pending`]. An operation that fails is answered with a refusal.
    ///
    /// The caller repeats the same request for as long as it is pending, and after a temporary refusal. That also tells a new
    /// leader about it. An operation is canceled if nobody has asked about it for a minute.
    Run {
        /// A random ID that the caller chooses.
        id: Uuid,
        /// What to do.
        operation: Operation,
    },
}

/// What to do with one plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum PlanChange {
    /// Changes nothing.
    Show,
    /// Changes the settings that are not `None`.
    Set {
        /// See [`PlanSpec::schedule`].
        schedule: Option<String>,
        /// See [`PlanSpec::paused`].
        paused: Option<bool>,
    },
    /// Replaces these three settings.
    SetTimes {
        /// See [`PlanSpec::at`].
        at: Option<String>,
        /// See [`PlanSpec::time_zone`].
        time_zone: Option<String>,
        /// See [`PlanSpec::keep_after_deletion_seconds`].
        keep_after_deletion_seconds: Option<u64>,
    },
    /// Takes a manual backup, even if the plan is paused. The request survives the caller, the worker and the leader. It is
    /// finished when [`PlanReport::manual`] has caught up, and [`PlanReport::manual_backup`] then has the result.
    Now,
    /// Frees the snapshots that the plan holds. Its next backup reads all files.
    Reset,
    /// Ends the plan and frees its snapshots. Its backups stay, unless its volumes are deleted and it has set an end.
    Delete,
}

/// The answer to a [`VolumeBackupRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "kebab-case")]
pub enum VolumeBackupAnswer {
    /// The request has taken effect.
    Done,
    /// All targets, plans and restores.
    Status(VolumeBackupsReport),
    /// A target, after the request has taken effect.
    Target(Box<TargetReport>),
    /// A plan, after the request has taken effect.
    Plan(Box<PlanReport>),
    /// A restore, after the request has taken effect.
    Restore(Box<RestoreReport>),
    /// The operation has not finished.
    Pending(Progress),
    /// The operation has succeeded.
    Finished {
        /// Its result.
        outcome: Outcome,
    },
}
