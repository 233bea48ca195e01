//! The custom resource `Volume`: an independent filesystem in a cluster.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};
use types::{OptionError, VolumeOptions};

use crate::Quantity;
use crate::condition::{Condition, condition_list};
use crate::spelling::{self, cel_is_size, cel_size};

/// The desired state of a volume.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Volume",
    namespaced,
    status = "VolumeStatus",
    shortname = "hfv",
    category = "holdfast",
    derive = "PartialEq",
    derive = "Default",
    doc = "An independent filesystem in a Holdfast cluster. Holdfast creates a Volume for each PersistentVolumeClaim. To mount a manually created Volume, generate its PersistentVolume with `holdfast operator pv`.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a Volume must be at most 63 characters long"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Capacity", type_ = "string", json_path = ".spec.capacity"),
    printcolumn(name = "Used", type_ = "string", json_path = ".status.used"),
    printcolumn(name = "Redundancy", type_ = "string", json_path = ".status.redundancy"),
    printcolumn(name = "Consistency", type_ = "string", json_path = ".status.consistency"),
    printcolumn(name = "Claim", type_ = "string", json_path = ".spec.claim"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("has(self.volumeID) == has(oldSelf.volumeID) && (!has(self.volumeID) || self.volumeID == oldSelf.volumeID)")
        .message("volumeID cannot be changed: it identifies the data of this Volume"),
    validation = Rule::new("has(self.consistency) == has(oldSelf.consistency) && (!has(self.consistency) || self.consistency == oldSelf.consistency)")
        .message("consistency cannot be changed: it is chosen when the volume is created"),
    validation = Rule::new(format!("{}.compareTo({}) >= 0", cel_size("self.capacity"), cel_size("oldSelf.capacity")))
        .message("capacity cannot be decreased: volumes can only be expanded"),
    validation = Rule::new(cel_is_size("self.capacity"))
        .message("capacity must be a size greater than 0, for example 10Gi"),
)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSpec {
    /// Maximum size of the volume's contents, for example `10Gi`. Can be increased but not decreased.
    #[serde(deserialize_with = "spelling::size")]
    pub capacity: Quantity,

    /// Number of data copies, each on a different node: `replica:1` to `replica:8`. Editing it converts
    /// the existing data while the volume is in use. Default: the Cluster's `status.redundancy` at creation.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "spelling::redundancy")]
    #[schemars(regex(pattern = "(?i)^ *replicas? *[:=-]? *[1-8] *$"))]
    pub redundancy: Option<String>,

    /// Consistency mode when several nodes can mount the volume: `strict`, `cached`, `close-to-open` or
    /// `uncached`. Immutable. Default: `strict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), regex(pattern = "(?i)^ *(strict|cached|close-to-open|uncached) *$"))]
    pub consistency: Option<String>,

    /// Access modes of the PersistentVolume that `holdfast operator pv` prints. `ReadWriteMany` and
    /// `ReadOnlyMany` let several nodes mount the volume at once. Default: `ReadWriteOnce`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_modes: Vec<AccessMode>,

    /// The PersistentVolumeClaim for which the volume was provisioned, as `namespace/name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,

    /// ID of an existing volume to adopt. Immutable.
    #[serde(rename = "volumeID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_295_i64))]
    pub volume_id: Option<i64>,

    /// Set to true to delete the volume's data and then this resource. This cannot be undone. Deleting only
    /// the resource keeps the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erase: bool,
}

impl VolumeSpec {
    /// A spec that sets only the fields of `options`.
    pub fn with_options(options: &VolumeOptions) -> VolumeSpec {
        VolumeSpec {
            redundancy: options.get(VolumeOptions::REDUNDANCY),
            consistency: options.get(VolumeOptions::CONSISTENCY),
            ..VolumeSpec::default()
        }
    }

    /// The options that this spec sets, without the cluster's defaults.
    pub fn options(&self) -> Result<VolumeOptions, OptionError> {
        let fields =
            [(VolumeOptions::REDUNDANCY, &self.redundancy), (VolumeOptions::CONSISTENCY, &self.consistency)];
        let mut options = VolumeOptions::default();
        for (name, value) in fields {
            if let Some(value) = value {
                options.set(name, value)?;
            }
        }
        Ok(options)
    }
}

/// A Kubernetes access mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub enum AccessMode {
    /// Pods on one node can use the volume.
    ReadWriteOnce,
    /// One pod can use the volume.
    ReadWriteOncePod,
    /// Pods on several nodes can use the volume. Each pod decides whether it mounts read-only.
    ReadOnlyMany,
    /// Pods on several nodes can use the volume.
    ReadWriteMany,
}

impl AccessMode {
    /// Whether several nodes may have the volume mounted at once.
    pub fn is_of_many_nodes(self) -> bool {
        matches!(self, AccessMode::ReadOnlyMany | AccessMode::ReadWriteMany)
    }
}

impl Volume {
    /// The volume's ID in the cluster, once it is known.
    pub fn number(&self) -> Option<i64> {
        self.status.as_ref().and_then(|status| status.volume_id).or(self.spec.volume_id)
    }
}

/// The observed state of a volume.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Summary of the state: not created yet (`Pending`), mountable (`Ready`), or being erased (`Deleting`).
    #[serde(default)]
    pub phase: VolumePhase,
    /// Human-readable description of a problem. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// What to do about the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
    /// Numeric ID of the volume in the cluster.
    #[serde(rename = "volumeID", default, skip_serializing_if = "Option::is_none")]
    pub volume_id: Option<i64>,
    /// Value for `csi.volumeHandle` in the volume's PersistentVolume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_handle: Option<String>,
    /// Current capacity, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<i64>,
    /// Space that the volume's contents use, before replication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,
    /// Number of data copies, as `replica:N`. It keeps the old value until a change has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redundancy: Option<String>,
    /// Redundancy to which the volume is being converted. Absent if no change is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_redundancy: Option<String>,
    /// The `spec.redundancy` that this status describes. The operator uses it to detect edits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_redundancy: Option<String>,
    /// Consistency mode that the volume was created with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true if the volume can be mounted.
    /// `CapacityOK` is false if the disks may fill up before the volume does. `RedundancyChanging` is true
    /// until an edit of `spec.redundancy` has taken effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}

/// The phase of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub enum VolumePhase {
    /// The volume has not been created yet.
    #[default]
    Pending,
    /// The volume can be mounted.
    Ready,
    /// The volume and its data are being deleted.
    Deleting,
}
