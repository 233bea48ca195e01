//! The state of a migration: an annotation of the old PersistentVolume.
//!
//! That object outlives the claim, and the claim's owner cannot edit it. Every change of the record requires the version that
//! was read, so two commands cannot take different paths. `docs/FORMATS/migration.md` describes the fields.

use anyhow::Context;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, SELinuxOptions, Toleration};
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::static_pv::ClaimName;

/// The annotation with the record, and the label of the migration's objects.
pub const MIGRATION: &str = "holdfast.io/migration";

/// The annotation that stays on the old PersistentVolume: a manifest of its claim, for the way back.
pub const OLD_CLAIM: &str = "holdfast.io/old-claim";

/// The annotation of the new claim that names the old PersistentVolume.
pub const MIGRATED_FROM: &str = backup_format::order::MIGRATED_FROM;

/// The annotation of a claim whose volume is not yet reserved for it.
pub const WAITING: &str = "holdfast.io/waits-for-migration";

pub const RETAIN: &str = "Retain";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    Copying,
    Finishing,
    Verified,
    Abandoning,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub phase: Phase,
    /// The beginning of the names of the pod and the temporary claims.
    pub prefix: String,
    /// The old claim, as it can be created again.
    pub claim: PersistentVolumeClaim,
    /// The UID that it had at the beginning.
    pub claim_uid: Option<String>,
    pub old_policy: String,
    pub storage_class: String,
    /// The size of the new claim, as a quantity.
    pub size: String,
    pub image: String,
    /// The architectures of the image, if they are known.
    #[serde(default)]
    pub architectures: Vec<String>,
    pub excluded: Vec<String>,
    pub skipped_xattrs: Vec<String>,
    pub compare_all: bool,
    #[serde(default)]
    pub end_backups: bool,
    /// The VolumeAttributesClass of the new claim. That of another driver would not apply.
    #[serde(default)]
    pub attributes_class: Option<String>,
    pub application: Application,
    /// Whether the class ties the new volume to the node of the first pod that uses it.
    pub is_strict: bool,
    /// Whether the pod leaves its requests and limits to a LimitRange, which has refused its own.
    pub has_default_resources: bool,
    /// Whether a pass has completed.
    pub is_copied: bool,
    /// From `Finishing` on.
    pub new_volume: Option<NewVolume>,
}

/// What the pod takes from the application's pod, to run where it ran and to read what it wrote.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Application {
    pub node: Option<String>,
    pub tolerations: Option<Vec<Toleration>>,
    pub se_linux_options: Option<SELinuxOptions>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NewVolume {
    pub name: String,
    /// The reclaim policy that its class gave it.
    pub policy: String,
}

/// The value of the label [`MIGRATION`]. The claim's name may be too long for a label.
pub fn label(name: &ClaimName) -> String {
    Uuid::new_v5(&Uuid::NAMESPACE_URL, name.to_string().as_bytes()).simple().to_string()
}

impl Record {
    pub fn of(volume: &PersistentVolume) -> anyhow::Result<Option<Record>> {
        let record = volume.annotations().get(MIGRATION).map(|text| serde_json::from_str(text));
        record.transpose().with_context(|| {
            let name = volume.name_any();
            format!("cannot read the annotation {MIGRATION} of PersistentVolume {name}; use the release that began this migration")
        })
    }

    pub fn pod_name(&self) -> String {
        format!("{}-copy", self.prefix)
    }

    pub fn old_claim_name(&self) -> String {
        format!("{}-old", self.prefix)
    }

    pub fn new_claim_name(&self) -> String {
        format!("{}-new", self.prefix)
    }
}
