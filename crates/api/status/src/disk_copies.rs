//! The copies of the metadata on the data disks, which exist while the metadata has one replica and the data has redundancy.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::text::{count, span};

/// A copy may be missing for this many seconds, as during a restart, before it is a problem.
const GRACE: u64 = 60;

/// The state of the copies.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskCopies {
    /// How many it takes to survive as many lost disks as the data.
    pub wanted: u64,
    /// How many are up to date. In a cluster they are on different nodes. One may share its device with the replica.
    pub current: u64,
    /// The disks that have those.
    pub disks: Vec<Uuid>,
    /// The space that one takes.
    pub bytes: u64,
    /// For how long fewer than `wanted` have been up to date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind_seconds: Option<u64>,
    /// Why that is so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

impl DiskCopies {
    /// Whether a copy has been missing or behind for longer than a restart explains.
    pub fn is_overdue(&self) -> bool {
        self.behind_seconds.is_some_and(|seconds| seconds >= GRACE)
    }

    /// One line about them.
    pub fn summary(&self) -> String {
        match self.behind_seconds {
            None => format!("the metadata has an up-to-date copy on {}", count(self.current, "data disk")),
            Some(seconds) => format!(
                "the metadata has had an up-to-date copy on only {} of {} for {}",
                self.current,
                count(self.wanted, "data disk"),
                span(seconds)
            ),
        }
    }
}
