//! The parts of a `Cluster` that describe maintenance: node drains, disk drains, jobs and the scrub.

use serde::{Deserialize, Serialize};

/// Settings of the scrub. A field that is not set keeps its current value.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Scrub {
    /// Number of days in which the scrub reads all data once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 365))]
    pub period_days: Option<i64>,
    /// Time of day at which the scrub may run, in UTC, for example `22:00-06:00`; or `always`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "(?i)^ *(always|[0-2]?[0-9]:[0-5][0-9] *- *[0-2]?[0-9]:[0-5][0-9]) *$"))]
    pub window: Option<String>,
    /// How fast the scrub reads: `low`, `normal` or `high`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "(?i)^ *(low|normal|high) *$"))]
    pub intensity: Option<String>,
    /// Set to true to pause the scrub, and to false to resume it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
}

/// A node that is cordoned or marked for removal.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainStatus {
    /// Name of the node.
    pub node: String,
    /// Whether the drain may finish. If true, the node can be rebooted or removed.
    pub allowed: bool,
    /// What the drain is waiting for, or the warning with which it was allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When the operator first saw the drain, in RFC 3339 format.
    pub since: String,
}

/// A job that moves data.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobStatus {
    /// Number of the job, as `holdfast job` shows it.
    pub id: i64,
    /// What the job does, for example `drain`, `rebalance` or `redundancy`.
    pub kind: String,
    /// ID of the disk or name of the volume. Absent for the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// `running` or `paused`.
    pub state: String,
    /// Progress and estimated time, for example `40% of 10.0 GiB, about 3 min left`.
    pub progress: String,
    /// What the job is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A disk that is drained because of `spec.storage.drain`.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskDrainStatus {
    /// ID of the disk.
    pub disk: String,
    /// Node of the disk.
    pub node: String,
    /// Whether all data has moved off the disk.
    pub drained: bool,
}
