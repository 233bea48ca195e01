//! What an agent and the metadata leader exchange in heartbeats, apart from the state of the disks.

use std::sync::OnceLock;

use parking_lot::Mutex;
use prost::Message;
use store::{DiskId, StorageAddress};
use types::DeviceClass;

/// The counters of a disk.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DiskCounters {
    /// The disk's ID.
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    /// Fragments on it.
    #[prost(uint64, tag = "2")]
    pub fragments: u64,
    /// Bytes withheld from use because corruption was found there.
    #[prost(uint64, tag = "3")]
    pub withheld: u64,
    /// Checkpoints of its index since the agent started.
    #[prost(uint64, tag = "4")]
    pub checkpoints: u64,
    /// Its device or file; empty from an agent of release 0.2.
    #[prost(string, tag = "5")]
    pub path: String,
    /// Whether it has a copy of the metadata, which `fragments` leaves out.
    #[prost(bool, tag = "6")]
    pub has_metadata_copy: bool,
}

/// The class of a disk.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClassHead {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(string, tag = "2")]
    pub class: String,
    /// The class comes from the agent's flags, not from the device.
    #[prost(bool, tag = "3")]
    pub is_stated: bool,
}

/// An agent's place on the storage network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum StorageNetwork {
    /// The agent has none configured.
    #[default]
    None,
    /// The agent serves at this address too.
    Attached(StorageAddress),
    /// The agent has no address in this network.
    Missing(String),
}

/// The agent's side of the exchange.
#[derive(Default)]
pub struct AgentStatus {
    /// The figures for the next heartbeat.
    pub uplink: crate::Uplink,
    counters: OnceLock<Box<dyn Fn() -> Vec<DiskCounters> + Send + Sync>>,
    unused: Mutex<Option<Vec<String>>>,
    classes: Mutex<Vec<ClassHead>>,
    storage_network: Mutex<StorageNetwork>,
}

impl AgentStatus {
    /// Sets the source of the counters that heartbeats carry. Call it once, before the first heartbeat: the leader takes a
    /// disk without fragments for empty.
    pub fn count_with(&self, counters: impl Fn() -> Vec<DiskCounters> + Send + Sync + 'static) {
        self.counters.get_or_init(|| Box::new(counters));
    }

    /// Why the cluster does not use disks of this agent; `None` if the last heartbeat was not answered.
    pub fn unused(&self) -> Option<Vec<String>> {
        self.unused.lock().clone()
    }

    /// Adds the class of a disk to the heartbeats. Call it once for each disk, before a heartbeat announces it.
    pub fn add_class(&self, disk: DiskId, class: DeviceClass, is_stated: bool) {
        self.classes.lock().push(ClassHead { disk: disk.0.to_vec(), class: class.to_string(), is_stated });
    }

    /// Sets what heartbeats say about the storage network.
    pub fn set_storage_network(&self, network: StorageNetwork) {
        *self.storage_network.lock() = network;
    }

    /// What heartbeats say about the storage network.
    pub fn storage_network(&self) -> StorageNetwork {
        self.storage_network.lock().clone()
    }

    pub(crate) fn classes(&self) -> Vec<ClassHead> {
        self.classes.lock().clone()
    }

    /// The counters of these disks, which are all 0 without a source.
    pub(crate) fn counters<'a>(&self, disks: impl Iterator<Item = &'a DiskId>) -> Vec<DiskCounters> {
        let zero = |disk: &DiskId| DiskCounters { disk: disk.0.to_vec(), ..DiskCounters::default() };
        self.counters.get().map_or_else(|| disks.map(zero).collect(), |counters| counters())
    }

    /// Notes the unused disks in the answer to a heartbeat, or that there was no answer.
    pub(crate) fn note(&self, now: Option<Vec<String>>) {
        let mut unused = self.unused.lock();
        for why in now.iter().flatten().filter(|_| *unused != now) {
            tracing::error!(why, "the cluster does not use a disk of this agent");
        }
        *unused = now;
    }
}
