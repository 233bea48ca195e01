//! The custom resource `Snapshot`: the content of one or more volumes at one instant.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::condition::{Condition, condition_list};
use crate::volume::immutable;

/// The desired state of a snapshot.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Snapshot",
    namespaced,
    status = "SnapshotStatus",
    shortname = "hfs",
    category = "holdfast",
    derive = "PartialEq",
    derive = "Default",
    doc = "The content of one or more volumes at one instant. Holdfast creates a Snapshot for each VolumeSnapshot and VolumeGroupSnapshot. Scheduled snapshots have no resource until they are adopted by their handle.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a Snapshot must be at most 63 characters long"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Volumes", type_ = "string", json_path = ".spec.volumes"),
    printcolumn(name = "Taken", type_ = "string", json_path = ".status.creationTime"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("has(self.volumes) != has(self.handle)")
        .message("set either volumes, to take a snapshot, or handle, to adopt one"),
    validation = Rule::new(immutable("volumes")).message("volumes cannot be changed: create another Snapshot"),
    validation = Rule::new(immutable("handle")).message("handle cannot be changed: it identifies the data of this Snapshot"),
)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotSpec {
    /// IDs of the volumes, from their `status.volumeID`. All are captured at the same instant, and their snapshots
    /// get the name of this resource. Immutable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 256), inner(range(min = 1, max = 4_294_967_295_i64)))]
    pub volumes: Vec<i64>,

    /// Handle of an existing snapshot to adopt: `s1.CLUSTER.VOLUME.NUMBER`. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 80), regex(pattern = "^s1[.][-0-9a-f]{36}[.][0-9]+[.][0-9]+$"))]
    pub handle: Option<String>,

    /// Set to true to delete the snapshots and then this resource. This cannot be undone. Deleting only the
    /// resource keeps the snapshots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erase: bool,
}

/// The observed state of a snapshot.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Summary of the state: not taken yet (`Pending`), usable (`Ready`), deleted by other means (`Missing`), or
    /// being erased (`Deleting`).
    #[serde(default)]
    pub phase: SnapshotPhase,
    /// Human-readable description of a problem. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Name of the snapshots in `holdfast snapshot list`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// When the snapshots were taken, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creation_time: Option<String>,
    /// The snapshot of each volume, unless it was deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<SnapshotMember>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true if the snapshots can be restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}

/// The snapshot of one volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotMember {
    /// Value for a Volume's `spec.source` or `spec.rollbackTo`, and for `snapshotHandle` in a VolumeSnapshotContent.
    pub handle: String,
    /// ID of the volume.
    #[serde(rename = "volumeID")]
    pub volume_id: i64,
    /// Number of the snapshot in its volume. After a restore it exceeds 2^53, which JavaScript and jq round.
    pub number: i64,
    /// The same number as a string, which no reader rounds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number_exact: Option<String>,
    /// Capacity that the volume had, in bytes. A clone needs at least as much.
    pub capacity_bytes: i64,
    /// False if a node did not respond. The snapshot then lacks the writes that this node had not synced.
    pub flushed: bool,
}

/// The phase of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub enum SnapshotPhase {
    /// The snapshot has not been taken yet.
    #[default]
    Pending,
    /// The snapshot can be restored.
    Ready,
    /// The snapshot was deleted by other means.
    Missing,
    /// The snapshot is being deleted.
    Deleting,
}
