//! Requests about the earlier keys of an encrypted volume. No answer contains a key.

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
    /// When it was first replaced, in seconds since 1970.
    pub replaced_at: u64,
    /// The node that replaced it, or `None` for an administrator.
    pub replaced_by: Option<String>,
    /// Whether it has become the current key again.
    pub current: bool,
}
