//! The settings of targets, plans and restores. They name files with secrets, and contain no secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use object::StoreSpec;
use serde::{Deserialize, Serialize};

/// A place for volume backups. All paths are absolute, and are those of the worker's machine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetSpec {
    /// Up to 63 lowercase letters, digits and hyphens.
    pub name: String,
    /// How to reach the bucket.
    pub store: StoreSpec,
    /// The file with the key that encrypts the backups.
    pub key_file: PathBuf,
    /// For how long Object Lock protects each kept backup at least; `None` without Object Lock.
    pub lock_seconds: Option<u64>,
    /// The most bytes per second that all its backups upload together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth_bytes: Option<u64>,
    /// Only for restores: nothing in the bucket is written, deleted or locked, and no plan can use it.
    pub read_only: bool,
    /// The Kubernetes resource that manages it, such as `Cluster/holdfast`.
    pub owner: Option<String>,
}

/// Which volumes are backed up together, where to, and how often.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanSpec {
    /// Up to 63 lowercase letters, digits and hyphens.
    pub name: String,
    /// The target.
    pub target: String,
    /// The volumes, which must be in one metadata partition.
    pub volumes: Vec<String>,
    /// Intervals with the number of backups to keep, such as `1h:24,1d:14`; or `none` for manual backups only.
    pub schedule: String,
    /// The time of day at which its intervals begin, such as `02:30`; or a cron line that says when backups are due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The time zone of `at` and of its days, such as `Europe/Berlin`; `None` for UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// For how long its scheduled backups stay once all its volumes are deleted; `None` until somebody deletes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_after_deletion_seconds: Option<u64>,
    /// Whether scheduled backups and their expiry are stopped.
    pub paused: bool,
    /// The claims to save with the backups, by the names of their volumes. Reports leave them out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, SavedClaim>,
    /// The Kubernetes resource that manages it, such as `BackupPlan/NAME` or `Volume/NAME`.
    pub owner: Option<String>,
}

/// What a backup records of a volume's PersistentVolumeClaim.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedClaim {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its StorageClass.
    pub storage_class: Option<String>,
    /// Its VolumeAttributesClass.
    pub attributes_class: Option<String>,
    /// Its access modes, such as `ReadWriteOnce`.
    pub access_modes: Vec<String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its annotations, without those that Kubernetes sets.
    pub annotations: BTreeMap<String, String>,
}

/// The restore of one volume of a backup into a new volume.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreSpec {
    /// The name of the new volume.
    pub name: String,
    /// The target; `None` to search all.
    pub target: Option<String>,
    /// The backup's ID.
    pub backup: String,
    /// The volume's name in the backup; `None` if the backup has only one.
    pub volume: Option<String>,
    /// The metadata partition. By default, the volumes of one backup are restored into the same one.
    pub partition: Option<u8>,
    /// Without `partition`: the ID of a volume whose partition it is to share.
    pub beside: Option<u32>,
    /// Without either: volumes with the same key share a partition.
    pub partition_key: Option<String>,
    /// The size; `None` for that in the backup.
    pub bytes: Option<u64>,
    /// Options of [`types::VOLUME_OPTIONS`] that replace those in the backup, by name.
    pub options: BTreeMap<String, String>,
    /// Restore an encrypted volume without encryption, unless `options` asks for it.
    pub allow_unencrypted: bool,
    /// Restore what remains of a damaged or partial backup.
    pub partial: bool,
    /// The Kubernetes resource that manages it, such as `Volume/NAME`. Where Kubernetes manages the volumes, a restore without one
    /// is refused.
    pub owner: Option<String>,
}
