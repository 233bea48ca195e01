//! Connections to other agents, from whose disks this one fetches copies (re-replication, repair).

use std::net::SocketAddr;
use std::sync::Arc;

use identity::Credentials;
use parking_lot::Mutex;
use rpc::{ExtraLanes, Limits};
use store::{FragmentStore, StoreAddress};

use crate::agent_link::AgentLink;
use crate::remote_store::{RemoteStore, Said};

/// The default capacity of the LRU cache of connections.
const KEPT: usize = 16;

/// The extra connections of a link to another agent. A rebuild reads from many agents, so it needs fewer than a client.
const EXTRA_LANES: usize = 2;

/// An LRU cache of connections to other agents.
pub(crate) struct PeerAgents {
    who: Arc<Credentials>,
    limits: Limits,
    capacity: usize,
    /// Least recently used first.
    links: Mutex<Vec<(SocketAddr, Arc<AgentLink>)>>,
}

impl PeerAgents {
    pub(crate) fn new(who: Arc<Credentials>, limits: Limits) -> PeerAgents {
        let limits = Limits { extra_lanes: ExtraLanes::at_most(EXTRA_LANES), ..limits };
        PeerAgents { who, limits, capacity: KEPT, links: Mutex::default() }
    }

    /// Sets the capacity of the cache.
    pub(crate) fn keeping(self, capacity: usize) -> PeerAgents {
        PeerAgents { capacity, ..self }
    }

    /// Returns the store of a disk at an address that a peer has sent. It connects only to an agent with a certificate
    /// of this cluster. Needs a tokio runtime.
    pub(crate) fn store(&self, StoreAddress { at, storage, disk }: StoreAddress) -> Arc<dyn FragmentStore> {
        let link = self.link(at);
        link.set_storage(storage);
        RemoteStore::new(disk, link, Said::default())
    }

    fn link(&self, at: SocketAddr) -> Arc<AgentLink> {
        let mut links = self.links.lock();
        let known = links.iter().position(|(known, _)| *known == at).map(|known| links.remove(known));
        let new = || AgentLink::new(at, Arc::clone(&self.who), self.limits.clone());
        let link = known.map_or_else(new, |(_, link)| link);
        if links.len() >= self.capacity {
            links.remove(0);
        }
        links.push((at, Arc::clone(&link)));
        link
    }
}
