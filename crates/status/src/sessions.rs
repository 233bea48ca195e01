//! The entries of `holdfast session list --json`.

use serde::{Deserialize, Serialize};

/// A mount that has a volume open.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SessionReport {
    /// The volume's name, a slash, and the session's number.
    pub id: String,
    /// The volume.
    pub volume: String,
    /// The node; if its name is not known, its number in hexadecimal digits.
    pub node: String,
    /// Other nodes may have the volume too.
    pub shared: bool,
    /// Seconds since its node was last seen; `None` for a mount of the process that runs the metadata service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_seconds: Option<u64>,
}
