//! The state of targets, plans and restores. Its size does not depend on the number of backups.

use serde::{Deserialize, Serialize};

use super::{DamagedFile, PlanSpec, Progress, RestoreSpec, TargetSpec};
use crate::problem::{Code, Problem};
use crate::replication::Requests;
use crate::volume::VolumeReport;

states! {
    /// Whether the worker can use a target.
    TargetState {
        /// The worker has not tested these settings yet.
        Untested = "untested",
        /// It works.
        Ready = "ready",
        /// Its test or its maintenance fails for the reason in its message. The worker keeps trying.
        Failing = "failing",
    }
    /// What a plan is doing.
    PlanState {
        /// No backup is due.
        Idle = "idle",
        /// A backup is due, and waits for the worker, for other backups, or for what its message names.
        Waiting = "waiting",
        /// A backup is running.
        Running = "running",
        /// It was paused.
        Paused = "paused",
        /// The last attempt has failed for the reason in its message. The worker keeps trying.
        Failing = "failing",
        /// All its volumes are deleted, so it takes no backups.
        Stopped = "stopped",
    }
    /// What a restore is doing.
    RestoreState {
        /// It waits for the worker or for other restores, or retries after the error in its message.
        Waiting = "waiting",
        /// Data is being copied. The volume cannot be mounted yet.
        Running = "running",
        /// The volume can be mounted.
        Done = "done",
        /// It has ended for the reason in its message.
        Failed = "failed",
    }
}

/// All targets, plans and restores.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeBackupsReport {
    /// The node of the worker; `None` if none is running.
    pub worker: Option<String>,
    /// Sorted by name.
    pub targets: Vec<TargetReport>,
    /// Sorted by name.
    pub plans: Vec<PlanReport>,
    /// Those that have not ended, and the latest of the others. Sorted by name.
    pub restores: Vec<RestoreReport>,
}

/// The series of one Kubernetes namespace in a target.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamespaceSeries {
    /// The namespace of their claims.
    pub namespace: String,
    /// Their number.
    pub series: u64,
}

/// A target.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct TargetReport {
    /// Its settings.
    #[serde(flatten)]
    pub spec: TargetSpec,
    /// Whether the worker can use it.
    pub state: TargetState,
    /// Why it fails.
    pub message: Option<String>,
    /// When the daily verification last ended.
    pub last_verified: Option<u64>,
    /// The backups that it has found damaged.
    pub damaged_backups: u64,
    /// When the first lock of a kept backup ends unless it is renewed.
    pub locked_until: Option<u64>,
    /// The size of its backups in the bucket; `None` until it is measured, and for a read-only target.
    #[serde(default)]
    pub stored_bytes: Option<u64>,
    /// The part of that which no kept backup needs, and which a lock or a restore still holds.
    #[serde(default)]
    pub expired_bytes: u64,
    /// The series that are maintained in it. Release 0.3 does not report them.
    #[serde(default)]
    pub series: u64,
    /// The few namespaces with the most series, in descending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub series_by_namespace: Vec<NamespaceSeries>,
    /// Damage, deletions by others, harmful lifecycle rules, lapsing locks, and the lack of Object Lock. Their subject is the target.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// What its last test has found that does not endanger backups.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl TargetReport {
    /// Whether its backups are damaged or threatened, or their locks are not renewed.
    pub fn is_at_risk(&self) -> bool {
        self.problems.iter().any(|problem| problem.code == Code::VolumeBackupAtRisk)
    }
}

/// A plan.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PlanReport {
    /// Its settings, without the claims.
    #[serde(flatten)]
    pub spec: PlanSpec,
    /// What it is doing.
    pub state: PlanState,
    /// Why it takes no backup, and what to do.
    pub message: Option<String>,
    /// Of the running backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// Its newest complete backup.
    pub last_complete: Option<LastBackup>,
    /// The shortest interval of its schedule.
    pub interval_seconds: Option<u64>,
    /// When the next scheduled backup is due.
    pub next: Option<u64>,
    /// Whether it has no complete backup from the last two intervals. A paused plan becomes overdue too.
    pub overdue: bool,
    /// Why its newest backup cannot be restored in full, or may not stay so.
    pub at_risk: Option<String>,
    /// Something that needs no action, such as the start of a new series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Backups on request.
    #[serde(default)]
    pub manual: Requests,
    /// The backup that finished the last request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manual_backup: Option<LastBackup>,
}

impl PlanReport {
    /// Whether it backs up the volume that has this name now. Its settings may name a deleted volume, so they decide only if the
    /// volume's `details` do not.
    pub fn covers(&self, name: &str, details: Option<&VolumeReport>) -> bool {
        match details.and_then(|volume| volume.backups.as_ref()) {
            Some(coverage) => coverage.plans.contains(&self.spec.name),
            None => self.spec.volumes.iter().any(|volume| volume == name),
        }
    }
}

/// A backup that a plan has taken.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastBackup {
    /// Its ID.
    pub id: String,
    /// When its snapshot was taken.
    pub taken: u64,
    /// How long its last attempt took.
    pub seconds: u64,
    /// What that attempt uploaded.
    pub uploaded_bytes: u64,
    /// The files that could not be read. It is complete if there are none.
    pub unreadable_files: u64,
    /// Whether it lacks the unsynced writes of a mount that did not respond.
    pub unflushed: bool,
}

/// A restore.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestoreReport {
    /// Its settings.
    #[serde(flatten)]
    pub spec: RestoreSpec,
    /// What it is doing.
    pub state: RestoreState,
    /// Why it waits or has failed, and what to do. When it is done: which options this cluster could not keep.
    pub message: Option<String>,
    /// The ID of the new volume, once that exists. Release 0.3 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_id: Option<u32>,
    /// When it was requested.
    pub started: u64,
    /// How far it has come.
    #[serde(default)]
    pub progress: Progress,
    /// How many files were not restored in full.
    #[serde(default)]
    pub damaged: u64,
    /// The first of them.
    #[serde(default)]
    pub damaged_files: Vec<DamagedFile>,
    /// The first path policies that the volume had. They are not restored.
    #[serde(default)]
    pub path_policies: Vec<String>,
}

/// The plans that back up a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// Their names; empty if no plan covers the volume.
    pub plans: Vec<String>,
    /// When the newest complete backup of any of them was taken.
    pub last_complete: Option<u64>,
    /// Whether one of them is overdue.
    pub overdue: bool,
}
