//! The disk under a metadata replica, as the writes of its Raft logs show it.

use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};
use crate::{MetadataReport, ReplicaReport};

/// The section of the manual.
pub const PAGE: &str = "docs/troubleshooting.md#slow-or-hung-metadata-disk";

states! {
    /// How a metadata disk answers.
    MetadataDiskState {
        /// Nothing is wrong with it.
        Ok = "ok",
        /// It is much slower than that of another replica, or too slow in itself.
        Slow = "slow",
        /// A write has been waiting for seconds.
        Hung = "hung",
    }
}

/// The disk of a metadata process. All its partitions share it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct MetadataDisk {
    /// Its node, in a cluster.
    pub node: Option<String>,
    /// The directory of the metadata.
    pub path: String,
    /// The kernel's name of the block device, such as `nvme0n1p2`, if the filesystem has one.
    pub device: Option<String>,
    /// How it answers. Only a leader compares it with others.
    pub state: MetadataDiskState,
    /// The typical duration of a durable write; `None` after too few writes in the last minute.
    pub latency_microseconds: Option<u64>,
    /// The age of the oldest unfinished write.
    pub waiting_ms: u64,
    /// Whether the replica has recently given up a leadership because this disk was slow.
    pub on_probation: bool,
    /// Whether it has hung in the last 10 minutes.
    pub has_hung: bool,
}

impl Default for MetadataDisk {
    fn default() -> MetadataDisk {
        MetadataDisk {
            node: None,
            path: String::new(),
            device: None,
            state: MetadataDiskState::Ok,
            latency_microseconds: None,
            waiting_ms: 0,
            on_probation: false,
            has_hung: false,
        }
    }
}

impl MetadataDisk {
    /// Whether its state is `hung`.
    pub fn is_hung(&self) -> bool {
        self.state == MetadataDiskState::Hung
    }

    /// Whether its replica should lead only if it must.
    pub fn is_avoided(&self) -> bool {
        self.state != MetadataDiskState::Ok || self.on_probation || self.has_hung
    }

    /// What is wrong with it, if anything.
    pub fn to_problem(&self) -> Option<Problem> {
        let (code, what) = match self.state {
            MetadataDiskState::Hung => (
                Code::MetadataDiskHung,
                format!("hangs: a write has waited for {} s", self.waiting_ms / 1_000),
            ),
            MetadataDiskState::Slow => {
                let ms = self.latency_microseconds.unwrap_or(0) / 1_000;
                (Code::MetadataDiskSlow, format!("is slow: a write takes {ms} ms"))
            }
            MetadataDiskState::Ok | MetadataDiskState::Unknown => return None,
        };
        let device = self.device.as_ref().map(|device| format!(" {device}")).unwrap_or_default();
        let node = self.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        Some(Problem::new(code, format!("the metadata disk{device}{node} ({}) {what}", self.path)))
    }
}

impl ReplicaReport {
    /// Whether its disk is known to hang.
    pub fn has_hung_disk(&self) -> bool {
        self.disk.as_ref().is_some_and(MetadataDisk::is_hung)
    }

    /// Whether its disk gives it no reason to pass on a leadership.
    pub fn is_fit_to_lead(&self) -> bool {
        !self.short_of_space && !self.disk.as_ref().is_some_and(MetadataDisk::is_avoided)
    }
}

impl MetadataReport {
    /// The disks that this process knows: its own, and on the leader those of the other servers.
    pub fn disks(&self) -> Vec<&MetadataDisk> {
        let further = self.further_sets().flat_map(|set| &set.servers).map(|server| &server.disk);
        let of_replicas: Vec<_> =
            self.replicas.iter().map(|replica| &replica.disk).chain(further).flatten().collect();
        if of_replicas.is_empty() { self.disk.iter().collect() } else { of_replicas }
    }
}
