//! The requests of `holdfast volume`, and the entries of its listing.

use serde::{Deserialize, Serialize};

/// A request to list or change volumes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum VolumeRequest {
    /// Lists all volumes.
    List,
    /// Changes a volume.
    Change {
        /// The volume's name.
        name: String,
        /// What to do.
        change: VolumeChange,
        /// Make the change even if Kubernetes manages the volumes.
        bypass_kubernetes: bool,
    },
}

/// A change of one volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum VolumeChange {
    /// Creates the volume. Succeeds if it exists with the given settings.
    Create {
        /// Its size, or `None` for the capacity of the disks.
        bytes: Option<u64>,
        /// Its number of copies, or `None` for the default.
        copies: Option<u8>,
        /// The consistency mode of its shared mounts, or `None` for the default.
        consistency: Option<String>,
    },
    /// Sets its size.
    Resize {
        /// The size, or `None` for the capacity of the disks.
        bytes: Option<u64>,
    },
    /// Deletes the volume and its files.
    Delete {
        /// Its ID, so that a repeated request spares a new volume with the same name.
        id: u32,
    },
}

/// A volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeReport {
    /// Its name.
    pub name: String,
    /// Its ID, which is never reused.
    pub id: u32,
    /// Its size.
    pub size_bytes: u64,
    /// The limit on its file data: its size, or its quota if that is smaller.
    pub limit_bytes: u64,
    /// Its file data, before replication.
    pub used_bytes: u64,
    /// Its files, directories and other inodes.
    pub inodes: u64,
    /// The number of copies that new data gets, as `replica:N`.
    pub redundancy: String,
    /// The consistency mode of its shared mounts, unless a mount overrides it.
    pub consistency: String,
    /// The nodes that have it mounted, sorted.
    pub mounted_on: Vec<String>,
}
