//! What the JSON API shows of Kubernetes objects, and the requests that change PersistentVolumeClaims.
//!
//! A claim is written as `NAMESPACE/NAME`. Outside Kubernetes, the lists are empty and the requests are refused.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A change of a PersistentVolumeClaim. Kubernetes then changes the volume, as it does after `kubectl`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum ClaimRequest {
    /// Creates a claim with a new volume. Refused if the claim exists.
    Create {
        /// The new claim.
        #[serde(flatten)]
        new: NewClaim,
        /// Its size.
        bytes: u64,
        /// A claim in the same namespace to clone, or `None` for an empty volume.
        source: Option<String>,
        /// An empty volume is a block volume. A clone always has the mode of its source.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        block: bool,
    },
    /// Raises the size that a claim requests.
    Expand {
        /// The claim.
        claim: String,
        /// The new size.
        bytes: u64,
    },
    /// Creates a claim and a PersistentVolume for a volume that has neither, such as one that has left the trash.
    Bind {
        /// The new claim.
        #[serde(flatten)]
        new: NewClaim,
        /// The volume's ID.
        volume_id: u32,
    },
}

/// The settings of a new claim.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewClaim {
    /// Its namespace and name.
    pub claim: String,
    /// One of Holdfast's StorageClasses.
    pub storage_class: String,
    /// Its access modes, such as `ReadWriteOnce`.
    pub access_modes: Vec<String>,
}

/// What a PersistentVolumeClaim asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClaimSpec {
    /// Its StorageClass.
    pub storage_class: Option<String>,
    /// Its access modes.
    pub access_modes: Vec<String>,
    /// The size that it requests. It exceeds the volume's size until an expansion has finished.
    pub requested_bytes: Option<u64>,
    /// Its VolumeAttributesClass.
    pub attributes_class: Option<String>,
    /// The volume options that this class sets.
    pub attributes: BTreeMap<String, String>,
}

/// A StorageClass whose provisioner is Holdfast.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorageClassReport {
    /// Its name.
    pub name: String,
    /// Whether claims without a class get this one.
    pub is_default: bool,
    /// The volume options that it sets.
    pub options: BTreeMap<String, String>,
}

/// The claim that a volume in the trash had.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeletedClaim {
    /// The volume's ID.
    pub volume_id: u32,
    /// The claim's namespace and name.
    pub claim: String,
    /// Its StorageClass, if that is known.
    pub storage_class: Option<String>,
    /// Its access modes.
    pub access_modes: Vec<String>,
}

/// A Gateway resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GatewayReport {
    /// Its name.
    pub name: String,
    /// `S3`, `NFS` or `SMB`.
    pub protocol: String,
    /// Whether all its claims are accepted and a pod is ready.
    pub is_ready: bool,
    /// A problem, and what to do about it.
    pub message: Option<String>,
    /// The host and port for clients.
    pub address: Option<String>,
    /// Its ready and desired pods, such as `2/2`.
    pub pods: Option<String>,
    /// The claims that it exports.
    pub claims: Vec<String>,
}
