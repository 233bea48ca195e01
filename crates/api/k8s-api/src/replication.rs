//! The custom resource `Replication`: this site's half of the replication of a group of claims.

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::condition::{Condition, condition_list};
use crate::gateway::DNS_NAME;

/// The desired state of a replication.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Replication",
    namespaced,
    status = "ReplicationStatus",
    shortname = "hfr",
    category = "holdfast",
    derive = "PartialEq",
    doc = "This site's half of the replication of a group of claims. The other site needs a replication of the same name. Deleting only the resource pauses the replication and keeps its state.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a Replication must be at most 63 characters long"),
    printcolumn(name = "Site", type_ = "string", json_path = ".spec.site"),
    printcolumn(name = "Role", type_ = "string", json_path = ".status.role"),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.epoch"),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Synced", type_ = "date", json_path = ".status.lastSyncTime"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("self.site == oldSelf.site && self.volumes == oldSelf.volumes")
        .message("site and volumes cannot be changed: create another Replication"),
    validation = Rule::new("self.role == oldSelf.role || [self.role, oldSelf.role].all(role, role in ['Primary', 'Secondary'])")
        .message("role can only change between Primary and Secondary"),
)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationSpec {
    /// Name of the Site. Immutable.
    #[schemars(length(max = 63), regex(pattern = DNS_NAME))]
    pub site: String,
    /// This site's claims. Several are paired with the other site's by name, in any order; see `pairName`. Each needs
    /// the label `replication.holdfast.io/NAME=allow`, where NAME is this Replication's name. Immutable.
    #[schemars(length(min = 1, max = 256))]
    pub volumes: Vec<ReplicatedClaim>,
    /// This site's role: `Primary` or `Secondary` for one way, `Arbiter` or `Member` for both ways. Editing it demotes or
    /// promotes the site.
    pub role: SiteRole,
    /// Recovery point objective: how far the other site may fall behind, from `30s` to `7d`. Default: `5m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub rpo: Option<String>,
    /// Set to true to stop all transfers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Set to `status.epoch`, with the role `Primary`, to promote this site although the other one was not demoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force_epoch: Option<i64>,
    /// Set to `status.epoch`, with the role `Secondary`, to end a split brain. This site keeps its state as a
    /// snapshot and follows the other site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resync_epoch: Option<i64>,
}

/// A replicated claim.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReplicatedClaim {
    /// Namespace of the PersistentVolumeClaim.
    #[schemars(length(max = 63), regex(pattern = DNS_NAME))]
    pub namespace: String,
    /// Name of the PersistentVolumeClaim. At a new secondary, it must be empty.
    #[schemars(length(max = 253), regex(pattern = DNS_NAME))]
    pub claim: String,
    /// With several claims: the name under which the claim is paired, the same at both sites. Default: the
    /// claim's name, or `NAMESPACE/CLAIM` if another listed claim has that name too.
    #[serde(default, rename = "pairName", skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 320))]
    pub pair_name: Option<String>,
}

/// A site's part in a replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub enum SiteRole {
    /// One way: applications write here.
    Primary,
    /// One way: it receives snapshots, and its claims cannot be mounted.
    Secondary,
    /// Both ways: one of the two sites.
    Arbiter,
    /// Both ways: the other site.
    Member,
}

impl std::fmt::Display for SiteRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

/// The observed state of a replication.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// A problem, and what to do about it. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// This site's current role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The last `spec.role` that has taken effect. The operator uses it to detect edits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_role: Option<String>,
    /// A number that each promotion raises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// `idle`, `syncing`, `demoting`, `promoting`, `paused`, `stalled`, `degraded` or `split-brain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The recovery point: when the newest snapshot that both sites have was taken, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_sync_time: Option<String>,
    /// Number of unresolved conflicts. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<i64>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true while the spec is in effect and nothing obstructs
    /// transfers. `RPOMet` is true while the recovery point is within the objective, and `SplitBrain` while the sites have diverged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}
