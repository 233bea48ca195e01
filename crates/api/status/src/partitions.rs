//! The partitions of the metadata.

use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};

use crate::{ReplicaReport, Report, UpState};

/// The partitions of the metadata, as the leader of partition 0 knows them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PartitionsReport {
    /// The number of partitions that are in use.
    pub count: u8,
    /// The number that was requested. It is higher while partitions are being added.
    pub wanted: u8,
    /// All requested partitions, by number.
    pub partitions: Vec<PartitionReport>,
    /// The sets of servers, if there is more than one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<crate::servers::ServersReport>,
}

/// One partition: a Raft group with some of the volumes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PartitionReport {
    /// Its number.
    pub number: u8,
    /// What it does.
    pub state: PartitionState,
    /// The address of its leader, if it has one.
    pub leader: Option<String>,
    /// Its volumes that are not deleted.
    pub volumes: u64,
    /// The log index of its last applied entry.
    pub applied: u64,
    /// Its replicas, as its leader knows them; empty without a leader.
    pub replicas: Vec<ReplicaReport>,
    /// The set of servers that stores it.
    #[serde(default, skip_serializing_if = "is_first_set")]
    pub set: u8,
    /// The set to which it is moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<u8>,
    /// The addresses of its voters, old and new ones while they change. Empty without a leader, or with only one set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<String>,
    /// What is wrong with it and what to do, if anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Why it accepts only deletions, if its servers are short of space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<String>,
}

fn is_first_set(set: &u8) -> bool {
    *set == 0
}

/// The work and the size of one process's replica of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaCounters {
    /// The partition's number.
    pub partition: u8,
    /// The commands that it has applied since it was opened. A mount's journal batch is one command.
    pub applied_commands: u64,
    /// The bytes that those commands take in the log.
    pub command_bytes: u64,
    /// Its rows, including old versions and tombstones that are not compacted yet.
    pub stored_rows: u64,
}

/// How the thread of a partition's leader has spent the last minute. A partition has only that one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderLoad {
    /// The partition's number.
    pub partition: u8,
    /// The share of the time in which it ran.
    pub running_percent: u8,
    /// The share of the time in which it had work, but waited for a core.
    pub waiting_percent: u8,
}

impl LeaderLoad {
    /// The share of the time in which it had work.
    pub fn busy_percent(&self) -> u8 {
        self.running_percent.saturating_add(self.waiting_percent).min(100)
    }
}

states! {
    /// What a partition does.
    PartitionState {
        /// It is being set up, and has no volumes yet.
        Starting = "starting",
        /// It has a leader.
        Serving = "serving",
        /// It has no leader, so the applications that use its volumes wait.
        Unavailable = "unavailable",
    }
}

impl PartitionReport {
    /// The field `problem` with its code.
    pub fn to_problem(&self) -> Option<Problem> {
        let code = match self.state {
            PartitionState::Unavailable => Code::PartitionUnavailable,
            _ => Code::PartitionDegraded,
        };
        Some(Problem::new(code, self.problem.as_ref()?).about(self.number))
    }
}

impl Report {
    /// The partitions that report a lack of space. There are none in a cluster with only one partition.
    pub fn read_only_partitions(&self) -> impl Iterator<Item = &PartitionReport> {
        let all = self.metadata.iter().flat_map(|metadata| &metadata.partitions);
        all.flat_map(|all| &all.partitions).filter(|one| one.read_only.is_some())
    }

    /// Whether the volumes of a partition accept only deletions. That is true of all if the state is `read-only` and names none.
    pub fn is_read_only(&self, partition: u8) -> bool {
        self.read_only_partitions().any(|one| one.number == partition)
            || self.state == UpState::ReadOnly && self.read_only_partitions().next().is_none()
    }
}
