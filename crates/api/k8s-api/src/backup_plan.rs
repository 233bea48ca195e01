//! The custom resource `BackupPlan`: scheduled volume backups of a group of claims.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup_target::TARGET_NAME;
use crate::condition::{Condition, condition_list};
use crate::gateway::DNS_NAME;

/// The desired state of a backup plan.
#[derive(CustomResource, JsonSchema, Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "BackupPlan",
    namespaced,
    status = "BackupPlanStatus",
    shortname = "hfb",
    category = "holdfast",
    derive = "PartialEq",
    doc = "Scheduled volume backups of a group of claims. Holdfast creates one for each claim whose StorageClass has the parameter `backupTarget`. Deleting the resource deletes no backup.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a BackupPlan must be at most 63 characters long"),
    validation = Rule::new("!self.metadata.name.contains('.')").message("the name of a BackupPlan must not contain a dot"),
    printcolumn(name = "Target", type_ = "string", json_path = ".spec.target"),
    printcolumn(name = "Claims", type_ = "string", json_path = ".status.claims"),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Backup", type_ = "date", json_path = ".status.lastBackupTime"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct BackupPlanSpec {
    /// Name of one of the Cluster's `backupTargets`. A change starts a new series with a full upload; the old backups stay.
    #[schemars(length(max = 56), regex(pattern = TARGET_NAME))]
    pub target: String,
    /// The claims, which are captured at the same instant. Each needs the label `backup.holdfast.io/NAME=allow`, where NAME is
    /// this BackupPlan's name.
    #[schemars(length(min = 1, max = 256))]
    pub volumes: Vec<PlannedClaim>,
    /// Intervals with the number of backups to keep of each, for example `1h:24,1d:14`; or `none` for manual backups only.
    /// Default: 14 daily and 8 weekly backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub schedule: Option<String>,
    /// A time of day such as `02:30`, at which all intervals of the schedule begin; or a cron line such as `30 2 * * 1-5`, at whose
    /// times backups are taken, while the schedule says which of them are kept. Default: midnight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub at: Option<String>,
    /// The time zone of `at` and of the schedule's days, for example `Europe/Berlin`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: Option<String>,
    /// Let the scheduled backups expire this long after the volumes of all its claims are deleted, for example `30d`. Default: they
    /// stay until you delete them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), regex(pattern = "^[1-9][0-9]*(d|w|mo|y|h|h0m0s)$"))]
    pub keep_after_deletion: Option<String>,
    /// Set to true to stop scheduled backups and their expiry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// A claim that is backed up.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlannedClaim {
    /// Namespace of the PersistentVolumeClaim.
    #[schemars(length(max = 63), regex(pattern = DNS_NAME))]
    pub namespace: String,
    /// Name of the PersistentVolumeClaim.
    #[schemars(length(max = 253), regex(pattern = DNS_NAME))]
    pub claim: String,
}

/// The observed state of a backup plan.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupPlanStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// A problem, and what to do about it. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The first claim as `namespace/name`, and the number of the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<String>,
    /// `idle`, `waiting`, `running`, `paused`, `failing` or `stopped`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// ID of the newest complete backup, for `kubectl holdfast backup restore`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<String>,
    /// When the snapshot of that backup was taken, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_time: Option<String>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true while the spec is in effect and nothing obstructs
    /// backups. `BackedUp` is true while the newest complete backup is neither overdue nor at risk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}
