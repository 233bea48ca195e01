//! The disks of a standalone process, in the map that its gateways follow.

use std::net::SocketAddr;
use std::sync::Arc;

use super::Nodes;
use crate::agent_server::AgentServer;
use crate::map::locality::STANDALONE;
use crate::map_delta::NodeDisks;

/// Disks that the placement driver uses directly, and the address at which other processes reach them.
pub(super) struct OwnDisks(SocketAddr, Arc<AgentServer>);

impl OwnDisks {
    pub(super) fn node(&self) -> NodeDisks {
        NodeDisks {
            name: STANDALONE.into(),
            zone: String::new(),
            at: self.0.to_string(),
            storage: String::new(),
            disks: self.1.disk_heads(),
        }
    }
}

impl Nodes {
    /// Publishes the disks of this process, which `server` serves at `at`. Only the first call counts.
    pub fn publish_own_disks(&self, at: SocketAddr, server: Arc<AgentServer>) {
        server.trust_callers();
        self.own_disks.get_or_init(|| OwnDisks(at, server));
        self.publish();
    }
}
