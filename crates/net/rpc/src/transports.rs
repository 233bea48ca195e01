//! Which transport each link of this process uses and why, and the counters of all connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use identity::{Name, Role};
use parking_lot::Mutex;

use crate::lanes::Lanes;

/// What carries a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    /// TCP, which every link has.
    Tcp,
    /// RDMA, beside TCP.
    Rdma,
}

impl Transport {
    /// Both, in the order of the arrays that have an entry for each.
    pub const ALL: [Transport; 2] = [Transport::Tcp, Transport::Rdma];

    /// Its name in status and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Transport::Tcp => "tcp",
            Transport::Rdma => "rdma",
        }
    }

    /// The transport of a connection, by whether it carries the frames that set up RDMA.
    pub(crate) fn with_control(has_control: bool) -> Transport {
        if has_control { Transport::Tcp } else { Transport::Rdma }
    }
}

/// Why calls use TCP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// RDMA has not been tried: no call that may use it has been answered, or the peer is at another site.
    NotNeeded,
    /// RDMA is disabled in this process.
    Off,
    /// This process has no RDMA device.
    NoDevice,
    /// This process cannot load rdma-core.
    NoLibraries,
    /// This process cannot lock more memory.
    NoMemory,
    /// The peer cannot use RDMA.
    Peer,
    /// Both ends have RDMA, but could not connect.
    Unreachable,
    /// The RDMA connection failed while TCP kept working.
    Lost,
}

impl Reason {
    /// Its name in status and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::NotNeeded => "not-needed",
            Reason::Off => "off",
            Reason::NoDevice => "no-device",
            Reason::NoLibraries => "no-libraries",
            Reason::NoMemory => "no-memory",
            Reason::Peer => "peer",
            Reason::Unreachable => "unreachable",
            Reason::Lost => "lost",
        }
    }
}

/// A reason, with its details.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fallback {
    /// The machine-readable reason.
    pub reason: Reason,
    /// The human-readable details.
    pub why: String,
}

impl Fallback {
    pub(crate) fn new(reason: Reason, why: impl ToString) -> Fallback {
        Fallback { reason, why: why.to_string() }
    }
}

/// The bytes of messages over one transport, without framing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    /// Bytes sent by this process.
    pub sent: u64,
    /// Bytes received by this process.
    pub received: u64,
}

/// A link of this process.
#[derive(Clone, Debug)]
pub struct LinkState {
    /// The peer's role.
    pub role: Role,
    /// The peer's node, once it has been reached.
    pub node: Option<String>,
    /// The peer's TCP address.
    pub address: Option<SocketAddr>,
    /// RDMA if at least one of the link's connections has it, and `None` without a connection.
    pub transport: Option<Transport>,
    /// Why one or both connections use only TCP. A connection that has not needed RDMA counts only if the other has not
    /// either.
    pub fallback: Option<Fallback>,
    /// The link's traffic, indexed by transport.
    pub traffic: [Traffic; 2],
}

/// The connections of this process.
#[derive(Clone, Debug)]
pub struct Transports {
    /// The links to servers, oldest first.
    pub links: Vec<LinkState>,
    /// The open connections from clients, by transport.
    pub accepted: [u64; 2],
    /// The traffic of all links and servers since the start, by transport.
    pub traffic: [Traffic; 2],
    /// How often an RDMA connection of a link failed while TCP kept working.
    pub fallbacks: u64,
    /// The size of all RDMA buffers.
    pub locked_bytes: u64,
}

static LINKS: Mutex<BTreeMap<u64, Arc<Lanes>>> = Mutex::new(BTreeMap::new());
static NEXT_LINK: AtomicU64 = AtomicU64::new(0);
static ACCEPTED: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];
static TRAFFIC: Counters = Counters([const { [const { AtomicU64::new(0) }; 2] }; 2]);
static FALLBACKS: AtomicU64 = AtomicU64::new(0);

/// Describes the connections of this process.
pub fn transports() -> Transports {
    let links: Vec<_> = LINKS.lock().values().cloned().collect();
    Transports {
        links: links.iter().map(|lanes| link_state(lanes)).collect(),
        accepted: ACCEPTED.each_ref().map(|count| count.load(Ordering::Relaxed)),
        traffic: TRAFFIC.read(),
        fallbacks: FALLBACKS.load(Ordering::Relaxed),
        locked_bytes: rdma::locked_bytes() as u64,
    }
}

pub(crate) fn link_state(lanes: &Lanes) -> LinkState {
    let [small, large] = [&lanes.small, &lanes.large].map(|lane| lane.state.route.lock().clone());
    let transport = [Transport::Rdma, Transport::Tcp]
        .into_iter()
        .find(|transport| [small.transport, large.transport].contains(&Some(*transport)));
    let not_needed = || Fallback::new(Reason::NotNeeded, "no request on this link has needed RDMA");
    LinkState {
        role: lanes.small.role,
        node: small.node.or(large.node),
        address: *lanes.small.to.borrow(),
        transport,
        fallback: large
            .fallback
            .or(small.fallback)
            .or_else(|| (transport == Some(Transport::Tcp)).then(not_needed)),
        traffic: lanes.small.traffic.read(),
    }
}

/// Counts the bytes of a message that this process sent or received.
pub(crate) fn count(transport: Transport, sent: usize, received: usize) {
    TRAFFIC.add(transport, sent, received);
}

pub(crate) fn count_fallback() {
    FALLBACKS.fetch_add(1, Ordering::Relaxed);
}

/// Bytes sent and received, by transport.
#[derive(Default)]
pub(crate) struct Counters([[AtomicU64; 2]; 2]);

impl Counters {
    pub(crate) fn add(&self, transport: Transport, sent: usize, received: usize) {
        for (counter, bytes) in self.0[transport as usize].iter().zip([sent, received]) {
            if bytes > 0 {
                counter.fetch_add(bytes as u64, Ordering::Relaxed);
            }
        }
    }

    fn read(&self) -> [Traffic; 2] {
        self.0.each_ref().map(|[sent, received]| Traffic {
            sent: sent.load(Ordering::Relaxed),
            received: received.load(Ordering::Relaxed),
        })
    }
}

/// What a lane reports about itself.
#[derive(Default)]
pub(crate) struct LaneState {
    route: Mutex<Route>,
}

#[derive(Clone, Default)]
struct Route {
    node: Option<String>,
    transport: Option<Transport>,
    fallback: Option<Fallback>,
}

impl LaneState {
    pub(crate) fn connected(&self, peer: Option<&Name>) {
        let node = peer.map(|name| name.node.clone());
        *self.route.lock() = Route { node, transport: Some(Transport::Tcp), fallback: None };
    }

    pub(crate) fn disconnected(&self) {
        let mut route = self.route.lock();
        (route.transport, route.fallback) = (None, None);
    }

    /// Notes that the lane uses RDMA, or why it does not.
    pub(crate) fn set(&self, fallback: Option<Fallback>) {
        let mut route = self.route.lock();
        route.transport = Some(if fallback.is_some() { Transport::Tcp } else { Transport::Rdma });
        route.fallback = fallback;
    }
}

/// Lists a link in [`transports`] until it is dropped.
pub(crate) struct Registration(u64);

impl Registration {
    pub(crate) fn new(lanes: Arc<Lanes>) -> Registration {
        let number = NEXT_LINK.fetch_add(1, Ordering::Relaxed);
        LINKS.lock().insert(number, lanes);
        Registration(number)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        LINKS.lock().remove(&self.0);
    }
}

/// Counts a connection from a client until it is dropped.
pub(crate) struct Accepted(Transport);

impl Accepted {
    pub(crate) fn new(transport: Transport) -> Accepted {
        ACCEPTED[transport as usize].fetch_add(1, Ordering::Relaxed);
        Accepted(transport)
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        ACCEPTED[self.0 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}
