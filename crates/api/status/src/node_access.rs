//! Which volumes each node may use: the grants that the operator sends, and what the leader has refused.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

states! {
    /// What happens to a request for a volume that its node has no grant for.
    AccessMode {
        /// It is refused.
        Enforce = "enforce",
        /// It is served, and logged.
        Audit = "audit",
    }
    /// What a node has tried without a grant.
    Attempt {
        /// It has asked for a volume that it does not have open.
        Open = "open",
        /// It has used a session that is still open.
        Use = "use",
        /// It has changed a volume that it may only read.
        Write = "write",
    }
    /// What a cluster waits for before it enforces node access by itself.
    EnforcementWait {
        /// The upgrade can still be rolled back.
        Level = "level",
        /// A request of the last hour would have been refused.
        Refusals = "refusals",
        /// The leader has audited for less than an hour.
        Audit = "audit",
    }
}

/// All grants of a Kubernetes cluster. They replace the previous ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Grants {
    /// `None` enforces them if the cluster began with a release that has grants, and otherwise after a clean audit.
    pub mode: Option<AccessMode>,
    /// The names of the nodes that need no grants.
    pub exempt: BTreeSet<String>,
    /// By the name of the node or gateway.
    pub nodes: BTreeMap<String, NodeGrants>,
}

/// The volumes of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeGrants {
    /// Those that it may read.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub read: BTreeSet<GrantedVolume>,
    /// Those that it may read and change.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub write: BTreeSet<GrantedVolume>,
}

/// A volume in a grant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum GrantedVolume {
    /// By its ID, as a PersistentVolume has it.
    Id(u32),
    /// By its name, as the command line of a gateway has it.
    Name(String),
}

/// The limits of nodes, as the leader knows them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeAccessReport {
    /// The mode of all nodes. `None` outside Kubernetes.
    pub mode: Option<AccessMode>,
    /// Why the mode is still `audit`, unless somebody has chosen that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enforcement_waits_for: Option<EnforcementWait>,
    /// The nodes that need no grants.
    pub exempt: Vec<String>,
    /// The nodes whose join tokens have named their volumes.
    pub limited: Vec<String>,
    /// The time since the operator last sent the grants, or since this process leads. `None` outside Kubernetes.
    pub grants_age_seconds: Option<u64>,
    /// The pairs of a node and a volume that were recently refused, or would have been, and still have no grant.
    pub refused: u64,
    /// The most recent of those.
    pub refusals: Vec<UngrantedRequest>,
}

/// The requests of one node for one volume that were refused, or would have been.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UngrantedRequest {
    /// The name of the node or gateway.
    pub node: String,
    /// The name of the volume, or its ID if that is unknown.
    pub volume: String,
    /// What the node tried last.
    pub attempt: Attempt,
    /// The time since then.
    pub age_seconds: u64,
}

impl NodeAccessReport {
    /// Whether the refusals were only logged.
    pub fn is_audit(&self) -> bool {
        self.mode == Some(AccessMode::Audit)
    }
}

impl EnforcementWait {
    /// What has to happen, as a clause after "until".
    pub fn until(self) -> &'static str {
        match self {
            EnforcementWait::Level => "the feature level is raised",
            EnforcementWait::Refusals | EnforcementWait::Audit | EnforcementWait::Unknown => {
                "an hour has passed without a request that would be refused"
            }
        }
    }
}

impl std::fmt::Display for UngrantedRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let UngrantedRequest { node, volume, .. } = self;
        match self.attempt {
            Attempt::Open | Attempt::Unknown => write!(f, "{node} asked for volume {volume}"),
            Attempt::Use => write!(f, "{node} has volume {volume} open"),
            Attempt::Write => write!(f, "{node} wrote to volume {volume}, which it may only read"),
        }
    }
}
