//! Requests that decide which nodes the cluster refuses.

use serde::{Deserialize, Serialize};

/// A request about the nodes that the cluster refuses. The answer lists all of them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum AccessRequest {
    /// Changes nothing.
    List,
    /// Refuses the certificates of these nodes until they are admitted.
    Revoke {
        /// Their names.
        nodes: Vec<String>,
    },
    /// Accepts the certificates of these nodes again.
    Admit {
        /// Their names.
        nodes: Vec<String>,
    },
    /// Reports all Node objects of Kubernetes. A node that was in an earlier report is refused while it is missing.
    Sync {
        /// Their names.
        nodes: Vec<String>,
    },
    /// Sets the volumes that each node of Kubernetes may use. The answer is `Done`.
    Grant(crate::node_access::Grants),
}

states! {
    /// Why the cluster refuses a node.
    RefusalReason {
        /// An administrator has revoked it.
        Revoked = "revoked",
        /// Its Node object was deleted.
        Deleted = "deleted",
    }
}

/// A node whose certificates the cluster refuses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedNode {
    /// Its name.
    pub name: String,
    /// Why it is refused.
    pub reason: RefusalReason,
    /// Since when, in seconds since 1970.
    pub since: u64,
    /// The author of the request.
    pub by: String,
    /// Whether the leader has heard from a node of this name recently.
    pub seen: bool,
}
