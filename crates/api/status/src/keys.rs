//! Requests about the keys of encrypted volumes. Only the answers for the operator contain keys, and those are wrapped.

use serde::{Deserialize, Serialize};

/// A request about the keys of one volume. Each is answered with the keys as they are afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRequest {
    /// The volume's name.
    pub volume: String,
    /// What to do.
    pub action: KeyAction,
}

/// What to do with earlier keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyAction {
    /// Changes nothing.
    List,
    /// Makes the key with this number current, and keeps the one that it replaces.
    Restore(u32),
    /// Deletes the keys with these numbers, if they exist.
    Delete(Vec<u32>),
}

/// The wrapped keys of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeysReport {
    /// The version of the master key that the current key names. `None` if there is no key yet, or it is malformed.
    pub key_version: Option<u32>,
    /// The KMS key that wraps the current key, if one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapped_by: Option<String>,
    /// The keys that were replaced, oldest first.
    pub earlier: Vec<EarlierKeyReport>,
}

/// A wrapped key that was replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EarlierKeyReport {
    /// Its number in the volume.
    pub number: u32,
    /// The version of the master key that it names. `None` if it is malformed.
    pub key_version: Option<u32>,
    /// The KMS key that wraps it, if one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapped_by: Option<String>,
    /// When it was first replaced, in seconds since 1970.
    pub replaced_at: u64,
    /// The node that replaced it, or `None` for an administrator.
    pub replaced_by: Option<String>,
    /// Whether it has become the current key again.
    pub current: bool,
}

/// A request of the operator, which keeps the keys of volumes in a KMS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WrappedKeyRequest {
    /// The volume's ID.
    pub volume: u32,
    /// What to do.
    pub action: WrappedKeyAction,
}

/// What to do with wrapped keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WrappedKeyAction {
    /// Answers with the volume's key.
    Get,
    /// Answers with the keys of the next volumes after this one that a KMS wraps or is to wrap; with none at the end.
    ListAfter,
    /// Replaces the key if it still is `old`, and answers as `Get`.
    Store {
        /// The expected current key; empty for the first.
        old: Vec<u8>,
        /// The new wrapped key.
        new: Vec<u8>,
    },
}

/// The stored key of an encrypted volume.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The volume's ID.
    pub volume: u32,
    /// Its name, unless it is deleted and only the trash or its snapshots keep its data.
    pub name: Option<String>,
    /// Its option `kmsKey`.
    pub kms_key: Option<String>,
    /// The wrapped key; empty if it has none yet.
    pub wrapped: Vec<u8>,
    /// Whether it is replicated, backed up or being restored. Always false in a list.
    pub is_exported: bool,
}
