//! The custom resource `Volume`: an independent filesystem or block device in a cluster.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};
use types::{OptionError, OptionStorage, VolumeOption, VolumeOptions};

use crate::Quantity;
use crate::condition::{Condition, condition_list};
use crate::option_fields::OptionFields;
use crate::spelling::{self, cel_is_size, cel_size};

/// The locality that keeps a volume on one node.
const STRICT: &str = "strict";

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
    doc = "An independent filesystem or block device in a Holdfast cluster. Holdfast creates a Volume for each PersistentVolumeClaim. To mount a manually created Volume, generate its PersistentVolume with `holdfast operator pv`.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a Volume must be at most 63 characters long"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Capacity", type_ = "string", json_path = ".spec.capacity"),
    printcolumn(name = "Used", type_ = "string", json_path = ".status.used"),
    printcolumn(name = "Redundancy", type_ = "string", json_path = ".status.redundancy"),
    printcolumn(name = "Consistency", type_ = "string", json_path = ".status.consistency"),
    printcolumn(name = "Claim", type_ = "string", json_path = ".spec.claim"),
    printcolumn(name = "Health", type_ = "string", json_path = ".status.health"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("has(self.volumeID) == has(oldSelf.volumeID) && (!has(self.volumeID) || self.volumeID == oldSelf.volumeID)")
        .message("volumeID cannot be changed: it identifies the data of this Volume"),
    validation = Rule::new(immutable("source")).message("source cannot be changed: it is chosen when the volume is created"),
    validation = Rule::new("(has(self.readOnly) && self.readOnly) == (has(oldSelf.readOnly) && oldSelf.readOnly)")
        .message("readOnly cannot be changed: clone the volume instead"),
    validation = Rule::new("!has(self.readOnly) || !self.readOnly || has(self.source)")
        .message("readOnly needs a source: a new volume would stay empty"),
    validation = Rule::new("!has(self.source) || !has(self.volumeID)")
        .message("set either source, to create a clone, or volumeID, to adopt a volume"),
    validation = Rule::new(immutable("restoreFrom")).message("restoreFrom cannot be changed: it is chosen when the volume is created"),
    validation = Rule::new("!has(self.restoreFrom) || !has(self.source) && !has(self.volumeID)")
        .message("restoreFrom creates a new volume: remove source and volumeID"),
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

    /// One field for each option in [`types::VOLUME_OPTIONS`].
    #[serde(flatten)]
    pub fields: OptionFields,

    /// Access modes of the PersistentVolume that `holdfast operator pv` prints. `ReadWriteMany` and
    /// `ReadOnlyMany` let several nodes mount the volume at once. Default: `ReadWriteOnce`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_modes: Vec<AccessMode>,

    /// The PersistentVolumeClaim that is bound to the volume, or was last, as `namespace/name`. The operator keeps it current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,

    /// Set to true to create the volume in any metadata partition, instead of that of its claim's namespace. It then cannot
    /// be part of a group snapshot. A clone stays in the partition of its source. A later change moves nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread_metadata: bool,

    /// ID of an existing volume to adopt. A volume in the trash is recovered under the name of this resource. Immutable.
    #[serde(rename = "volumeID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_295_i64))]
    pub volume_id: Option<i64>,

    /// Handle of a snapshot, `s1.CLUSTER.VOLUME.NUMBER`, or of a volume, `v1.CLUSTER.VOLUME`, whose content the
    /// volume starts with. The clone needs at least the capacity of its source. It can name a higher redundancy only if the source is strict.
    /// Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 80),
        regex(pattern = "^(v1[.][-0-9a-f]{36}|s1[.][-0-9a-f]{36}[.][0-9]+)[.][0-9]+$")
    )]
    pub source: Option<String>,

    /// The volume backup whose content the volume starts with. Options that this spec does not set are those in the backup,
    /// except for the redundancy. If the claim in `claim` has the `volumeName` `holdfast-NAME`, where NAME is this Volume's name,
    /// the operator creates that PersistentVolume when the restore is done, so create the claim first. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_from: Option<RestoreSource>,

    /// Set to true, with `source`, for a clone that cannot be changed. It skips the trash. Immutable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,

    /// Name or handle of one of the volume's snapshots. Each edit rolls the volume back to it once, if no pod has the
    /// volume mounted. The replaced content is kept as a Snapshot. See `status.rollback`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 80))]
    pub rollback_to: Option<String>,

    /// Set to true to move the volume to the trash and then delete this resource. After `trashRetention`, the data is
    /// gone for good. Deleting only the resource keeps the volume. The operator removes the field while a PersistentVolume
    /// uses the volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erase: bool,
}

/// One volume of a volume backup.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSource {
    /// Name of one of the Cluster's `backupTargets`.
    #[schemars(length(max = 56), regex(pattern = crate::backup_target::TARGET_NAME))]
    pub target: String,
    /// ID of the backup, as `kubectl holdfast backup list` shows it.
    #[schemars(length(min = 1, max = 256))]
    pub backup: String,
    /// Name of the volume in the backup. Needed only if the backup has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub volume: Option<String>,
    /// Set to true to restore what remains of a damaged or partial backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// Set to true to restore an encrypted volume without encryption.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unencrypted: bool,
}

/// The CEL expression that forbids setting, changing or removing an optional field after creation.
pub(crate) fn immutable(field: &str) -> String {
    format!(
        "has(self.{field}) == has(oldSelf.{field}) && (!has(self.{field}) || self.{field} == oldSelf.{field})"
    )
}

impl VolumeSpec {
    /// A spec that sets only the fields of `options`.
    pub fn with_options(options: &VolumeOptions) -> VolumeSpec {
        VolumeSpec {
            fields: options.values().into_iter().collect(),
            read_only: options.is_read_only,
            ..VolumeSpec::default()
        }
    }

    /// The options of the volume's row that this spec sets, without the cluster's defaults.
    pub fn options(&self) -> Result<VolumeOptions, OptionError> {
        let mut options = VolumeOptions { is_read_only: self.read_only, ..VolumeOptions::default() };
        for option in VolumeOption::stored_in(OptionStorage::Volume) {
            if let Some(value) = self.fields.get(option.name) {
                options.set(option.name, &option.read(value)?)?;
            }
        }
        Ok(options)
    }

    /// Whether the spec asks for strict locality.
    pub fn is_strict(&self) -> bool {
        self.options().is_ok_and(|options| options.locality() == types::VolumeLocality::Strict)
    }

    /// Whether the spec asks for a block volume. `None` if it does not say.
    pub fn block(&self) -> Option<bool> {
        self.fields.get(VolumeOptions::BLOCK).and_then(|text| types::spelling::boolean(text))
    }

    /// The field `redundancy`.
    pub fn redundancy(&self) -> Option<&String> {
        self.fields.get(VolumeOptions::REDUNDANCY)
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
    /// State of the data: `Healthy`, `Degraded` (some data lacks a copy), `Unavailable` (some data is only on disks that do not
    /// answer) or `Lost`. Each change is also an event of the claim. Absent until the cluster has feature level 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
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
    /// Disk space that all copies and shards of the volume and its snapshots take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<String>,
    /// Redundancy, as `replica:N` or `ec:K+M`. It keeps the old value until a change has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redundancy: Option<String>,
    /// Redundancy to which the volume is being converted. Absent if no change is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_redundancy: Option<String>,
    /// The `spec.redundancy` that this status describes. The operator uses it to detect edits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_redundancy: Option<String>,
    /// The values of the options that have no field here.
    #[serde(flatten)]
    pub fields: OptionFields,
    /// Version of the master key that protects the volume. Other versions can be removed from the Secret once no volume and no
    /// backup needs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_version: Option<i64>,
    /// Name of the KMS key that is that master key. It follows `kmsKey`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapped_by: Option<String>,
    /// Consistency mode that the volume was created with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
    /// Handle of the snapshot or volume from which this volume was cloned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// ID of the volume backup from which this volume was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<String>,
    /// The `spec.snapshotSchedule` that has taken effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_schedule: Option<String>,
    /// The `spec.snapshotLimit` that has taken effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_limit: Option<String>,
    /// The `spec.trashRetention` that has taken effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_retention: Option<String>,
    /// The rollback that `spec.rollbackTo` asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackStatus>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true if the volume can be mounted.
    /// `CapacityOK` is false if the disks may fill up before the volume does. `RedundancyChanging` is true
    /// until an edit of `spec.redundancy` has taken effect. `SettingsApplied` is false while the snapshot and trash
    /// settings of the spec have not taken effect. `OptionsApplied` is present, and false, while another option of the spec is refused.
    /// `RedundancyGrowing` is present, and false, while the volume cannot get the copies that new nodes allow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}

impl VolumeStatus {
    /// The node that has the volume's data, if its locality is strict.
    pub fn strict_node(&self) -> Option<&str> {
        let is_strict = self.fields.get(VolumeOptions::LOCALITY).is_some_and(|locality| locality == STRICT);
        self.fields.get(VolumeOptions::NODE).filter(|_| is_strict).map(String::as_str)
    }

    /// Whether the volume is a block volume.
    pub fn is_block(&self) -> bool {
        self.fields.get(VolumeOptions::BLOCK).is_some_and(|block| block == "true")
    }

    /// Shows that the volume is a block volume. Does nothing for a filesystem.
    pub fn set_block(&mut self, is_block: bool) {
        if is_block {
            self.fields.set(VolumeOptions::BLOCK, Some("true"));
        }
    }

    /// Shows that the volume has strict locality on this node. Does nothing without a node.
    pub fn set_strict_node(&mut self, node: Option<&str>) {
        if node.is_some() {
            self.fields.set(VolumeOptions::LOCALITY, Some(STRICT));
            self.fields.set(VolumeOptions::NODE, node);
        }
    }
}

/// The state of a rollback.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RollbackStatus {
    /// The `spec.rollbackTo` that this status describes.
    pub to: String,
    /// `Running`, `Succeeded` or `Failed`. A failed rollback has changed nothing and is not tried again.
    pub phase: RollbackPhase,
    /// Name of the Snapshot that keeps the replaced content once the rollback has succeeded.
    pub saved_as: String,
    /// When the operator saw the edit, in RFC 3339 format.
    pub start_time: String,
    /// What the rollback waits for, or why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The phase of a rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub enum RollbackPhase {
    /// The rollback is under way, or waits.
    Running,
    /// The volume has the content of the snapshot.
    Succeeded,
    /// The rollback was refused.
    Failed,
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
