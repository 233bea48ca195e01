//! The connections of a process, and their transports.

use serde::{Deserialize, Serialize};

states! {
    /// What carries the requests of a link.
    LinkTransport {
        /// Only TCP.
        Tcp = "tcp",
        /// RDMA, for at least one of the link's two connections.
        Rdma = "rdma",
        /// The peer cannot be reached.
        None = "none",
    }
}

/// The connections of a process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkReport {
    /// The links that it has opened to servers.
    pub links: Vec<LinkReport>,
    /// Its use of TCP.
    pub tcp: TransportReport,
    /// Its use of RDMA.
    pub rdma: TransportReport,
    /// How often an RDMA connection of a link failed while TCP kept working, since the start.
    pub rdma_fallbacks: u64,
    /// The memory that is locked for RDMA buffers.
    pub rdma_locked_bytes: u64,
}

/// What a process does over one transport.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TransportReport {
    /// The open connections from other processes.
    pub accepted: u64,
    /// Bytes of requests and responses sent since the start, without framing.
    pub sent_bytes: u64,
    /// The same for those received.
    pub received_bytes: u64,
}

/// A link to a server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LinkReport {
    /// The server's role, such as `agent`.
    pub role: String,
    /// Its node, once it has been reached.
    pub node: Option<String>,
    /// Its TCP address, if that is known.
    pub address: Option<String>,
    /// What carries the requests.
    pub transport: LinkTransport,
    /// Why one or both connections use only TCP, as a keyword; docs/operate/rdma.md lists them.
    pub reason: Option<String>,
    /// The same in a sentence.
    pub why: Option<String>,
    /// Bytes of requests and responses over TCP, in both directions.
    pub tcp_bytes: u64,
    /// The same over RDMA.
    pub rdma_bytes: u64,
}

impl LinkReport {
    /// The server's node, or else its address.
    pub fn peer(&self) -> &str {
        self.node.as_deref().or(self.address.as_deref()).unwrap_or("unknown")
    }
}
