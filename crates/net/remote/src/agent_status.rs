//! What an agent and the metadata leader exchange in heartbeats only for their status documents.

use std::sync::OnceLock;

use parking_lot::Mutex;
use prost::Message;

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
}

/// The agent's side of the exchange.
#[derive(Default)]
pub struct AgentStatus {
    /// The figures for the next heartbeat.
    pub uplink: crate::Uplink,
    counters: OnceLock<Box<dyn Fn() -> Vec<DiskCounters> + Send + Sync>>,
    unused: Mutex<Option<Vec<String>>>,
}

impl AgentStatus {
    /// Sets the source of the counters that heartbeats carry. Only the first call has an effect.
    pub fn count_with(&self, counters: impl Fn() -> Vec<DiskCounters> + Send + Sync + 'static) {
        self.counters.get_or_init(|| Box::new(counters));
    }

    /// Why the cluster does not use disks of this agent; `None` if the last heartbeat was not answered.
    pub fn unused(&self) -> Option<Vec<String>> {
        self.unused.lock().clone()
    }

    pub(crate) fn counters(&self) -> Vec<DiskCounters> {
        self.counters.get().map(|counters| counters()).unwrap_or_default()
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
