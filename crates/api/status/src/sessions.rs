//! The entries of `holdfast session list --json`.

use serde::{Deserialize, Serialize};

use crate::{ContendedReport, LateHolderReport};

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
    /// It holds the locks of a gateway, which outlast the gateway's process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gateway_locks: bool,
    /// Seconds since its node was last seen; `None` for a mount of the process that runs the metadata service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_seconds: Option<u64>,
    /// The read leases that it holds.
    #[serde(default)]
    pub read_leases: u64,
    /// The write leases that it holds. A lease on the whole volume counts once.
    #[serde(default)]
    pub write_leases: u64,
    /// The most contended files of its volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contended: Vec<ContendedReport>,
    /// The mounts of its volume that keep others waiting, or did so in the last ten minutes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late: Vec<LateHolderReport>,
}
