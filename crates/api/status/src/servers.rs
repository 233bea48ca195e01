//! The sets of metadata servers. Each partition is stored by the servers of one set, and partition 0 by set 0.

use serde::{Deserialize, Serialize};

use crate::metadata_disk::MetadataDisk;
use crate::{MetadataReport, ReplicaReport, ReplicaState};

/// The most metadata servers of a cluster.
pub const SERVERS_MAX: usize = 48;

/// The sets of servers, as the leader of partition 0 knows them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServersReport {
    /// Whether no new move begins. A running one continues.
    pub paused: bool,
    /// The moves until the partitions are spread evenly, including the running one.
    pub moves_left: u8,
    /// What the running or the next move waits for, if anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// All sets by number, including set 0.
    pub sets: Vec<SetReport>,
}

/// A set of 3 or 5 servers.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SetReport {
    /// Its number.
    pub number: u8,
    /// Whether it is being emptied. It is no longer listed once it is empty.
    pub leaving: bool,
    /// The partitions that it stores, including one that is moving away.
    pub partitions: Vec<u8>,
    /// Its servers.
    pub servers: Vec<ServerReport>,
}

/// A metadata server.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerReport {
    /// Where others reach it.
    pub address: String,
    /// Its node, if the leader has heard from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether it has called the leader in the last seconds, and its disk does not hang.
    pub up: bool,
    /// The partitions of which it has a replica.
    pub partitions: Vec<u8>,
    /// Whether its filesystem is nearly full.
    pub short_of_space: bool,
    /// The memory that it uses; 0 if that is unknown.
    pub resident_bytes: u64,
    /// Its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<MetadataDisk>,
}

impl MetadataReport {
    /// The sets other than set 0.
    pub fn further_sets(&self) -> impl Iterator<Item = &SetReport> {
        let servers = self.partitions.iter().flat_map(|all| &all.servers);
        servers.flat_map(|servers| &servers.sets).filter(|set| set.number > 0)
    }

    /// The replicas of partition 0, and each server of another set as its worst partition sees it. Those have no ID.
    pub fn all_servers(&self) -> Vec<ReplicaReport> {
        let further = |server: &ServerReport| {
            let partitions = self.partitions.iter().flat_map(|all| &all.partitions);
            let own = partitions.flat_map(|one| &one.replicas).filter(|one| one.address == server.address);
            ReplicaReport {
                id: String::new(),
                address: server.address.clone(),
                node: server.node.clone(),
                state: if server.up { ReplicaState::Follows } else { ReplicaState::Away },
                behind: own.clone().filter_map(|one| one.behind).max(),
                lag: own.filter_map(|one| one.lag).max_by_key(|lag| (lag.is_stuck(), lag.seconds)),
                short_of_space: server.short_of_space,
                disk: server.disk.clone(),
            }
        };
        let others = self.further_sets().flat_map(|set| &set.servers).map(further);
        self.replicas.iter().cloned().chain(others).collect()
    }
}
