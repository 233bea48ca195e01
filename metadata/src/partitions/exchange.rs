//! What the main leader and the leader of another partition tell each other. Both messages are JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use status::{LeaseReport, ReplicaReport};

use crate::backend::HeldLeases;
use crate::node_access::{Table, Ungranted};

/// The term of a main leader, and the number of its table of grants. Zeros stand for no table.
pub(super) type GrantsVersion = [u64; 2];

/// From the main leader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Briefing {
    /// The generation of the main leader's own replica of the partition. A lower one is from before a recovery.
    pub(super) generation: u32,
    /// The generation of partition 0. A server outside set 0 refuses any other than its own.
    pub(super) main_generation: u32,
    /// Whether the partition has its number and knows all nodes, so that it may serve clients.
    pub(super) is_ready: bool,
    /// For how many milliseconds each node has been silent.
    pub(super) silences: BTreeMap<u64, u64>,
    /// The same for the nodes that are not listed.
    pub(super) other_silence: u64,
    /// The names of removed nodes.
    pub(super) refused: BTreeSet<String>,
    /// The numbers of the nodes that will not return.
    pub(super) departed: BTreeSet<u64>,
    /// The address of the replica that should lead the partition.
    pub(super) successor: Option<String>,
    /// The bytes in the trash of the other partitions, whose volumes use the same disks.
    pub(super) other_trash: u64,
    /// Whether the partition's set has no room for intents, while other sets have.
    pub(super) pauses_intents: bool,
    /// The version of the nodes' grants. A main leader of release 0.3 has none.
    pub(super) grants_version: Option<GrantsVersion>,
    /// The grants, unless the partition has reported that version.
    pub(super) grants: Option<Table>,
}

/// From the partition's leader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Standing {
    /// Its Raft term.
    pub(super) term: u64,
    /// Counts the answers in this term. After a gap, sessions on any volume may have ended.
    pub(super) serial: u64,
    /// The volumes on which sessions have ended since the last answer; `None` stands for any volume.
    pub(super) ended: BTreeSet<Option<u32>>,
    /// The index of the last applied entry.
    pub(super) applied: u64,
    pub(super) replicas: Vec<ReplicaReport>,
    /// The addresses of the voters. A leader of release 0.3 reports none.
    pub(super) voters: Vec<String>,
    /// Its committed members, unless they are changing.
    pub(super) roster: Option<meta_raft::Roster>,
    pub(super) leases: LeaseReport,
    /// By volume. A leader of release 0.3 reports none.
    pub(super) held: BTreeMap<u32, HeldLeases>,
    /// The sessions that it has fenced.
    pub(super) fenced: u64,
    /// The bytes of the intents that it has logged since the last answer.
    pub(super) intent_bytes: u64,
    /// Its log is too full for intents.
    pub(super) is_log_full: bool,
    /// The bytes in its trash. A leader of release 0.3 reports none.
    pub(super) trash_bytes: Option<u64>,
    /// Why it refuses changes that are not essential, if it does.
    pub(super) read_only: Option<String>,
    /// Why it refuses all changes, if it does.
    pub(super) out_of_room: Option<String>,
    /// The version of the grants that it has. A leader of release 0.3 reports none.
    pub(super) grants_version: Option<GrantsVersion>,
    /// The latest requests that had no grant.
    pub(super) refusals: Vec<Ungranted>,
    /// The load of its thread. A leader of release 0.3 reports none.
    pub(super) load: Option<status::partitions::LeaderLoad>,
}

impl Standing {
    /// The address of the partition's leader.
    pub(super) fn leader(&self) -> Option<&str> {
        let leader = self.replicas.iter().find(|replica| replica.state == status::ReplicaState::Leads);
        leader.map(|replica| replica.address.as_str())
    }
}
