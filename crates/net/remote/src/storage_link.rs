//! A link to an agent's address on the storage network, beside the link to its primary address.
//!
//! Calls prefer this link, and are sent again over the primary link when it fails. A failure of the storage network thus
//! costs a pause and bandwidth, but no copy and no lease. There are two ways to notice one:
//!
//! - The link falls silent, as when a cable is pulled.
//! - A periodic call that is larger than any packet gets no answer. With mismatched MTUs, pings pass and data does not.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use identity::{Credentials, Role};
use ipnet::IpNet;
use parking_lot::Mutex;
use rpc::{CallError, Limits, Link, Message, RetryPolicy, Share};
use store::StorageAddress;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::kind;
use crate::remote_store::SILENCE;

/// The size of an echo and of its answer, which is more than a jumbo frame holds.
const ECHO_BYTES: usize = 16 << 10;

const ECHO_TIMEOUT: Duration = Duration::from_secs(5);

/// The pauses after an echo that was answered, and after one that was not.
const ECHO_INTERVAL: Duration = Duration::from_secs(10);
const ECHO_RETRY: Duration = Duration::from_secs(1);

/// The most addresses in a process's report.
const REPORTED_MAX: usize = 64;

/// One entry for each [`Bypass`].
static BYPASSED: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

/// The addresses on the storage network that this process cannot reach, although it reaches their agents otherwise.
pub fn unreachable_storage_addresses() -> Vec<String> {
    let mut all = BYPASSED.lock().clone();
    all.sort();
    all.dedup();
    all.iter().take(REPORTED_MAX).map(ToString::to_string).collect()
}

/// The address as `IP:PORT/PREFIX`, or an empty text for none.
pub(crate) fn to_wire(address: Option<StorageAddress>) -> String {
    address.map(|StorageAddress { at, prefix }| format!("{at}/{prefix}")).unwrap_or_default()
}

/// The inverse of [`to_wire`]. A malformed address counts as none, because the primary address is enough.
pub(crate) fn from_wire(text: &str) -> Option<StorageAddress> {
    let (at, prefix) = text.rsplit_once('/')?;
    Some(StorageAddress { at: at.parse().ok()?, prefix: prefix.parse().ok()? })
}

/// The call ECHO, and its answer.
pub(crate) fn echo() -> Message {
    Message { kind: kind::ECHO, head: vec![0; ECHO_BYTES], bulk: Vec::new() }
}

/// Whether this process is on the network of `address`: its packets to it would have a source address in that network.
pub(crate) fn is_attached(StorageAddress { at, prefix }: &StorageAddress) -> bool {
    let any: IpAddr = if at.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting a UDP socket chooses a route, and sends nothing.
    let source =
        UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(at).and_then(|()| socket.local_addr()));
    source
        .is_ok_and(|source| IpNet::new(at.ip(), *prefix).is_ok_and(|network| network.contains(&source.ip())))
}

/// An open link over the storage network.
pub(crate) struct StorageLink {
    pub(crate) address: StorageAddress,
    link: Arc<Link>,
    since: Instant,
    /// Whether the last echo failed.
    is_broken: watch::Receiver<bool>,
    monitor: AbortHandle,
}

impl StorageLink {
    /// Connects to the agent that `primary` reaches too. Needs a tokio runtime.
    pub(crate) fn open(
        address: StorageAddress,
        primary: &Arc<Link>,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> StorageLink {
        let link = Link::new(watch::channel(Some(address.at)).1, Role::Agent, who, limits);
        let (verdict, is_broken) = watch::channel(false);
        let monitor = tokio::spawn(monitor(address.at, Arc::clone(&link), Arc::downgrade(primary), verdict));
        StorageLink { address, link, since: Instant::now(), is_broken, monitor: monitor.abort_handle() }
    }

    /// Whether calls should try it.
    pub(crate) fn works(&self) -> bool {
        !*self.is_broken.borrow() && self.link.heard().unwrap_or_else(|| self.since.elapsed()) <= SILENCE
    }

    /// As [`Link::transfer`]. The call times out when the link falls silent or an echo fails.
    pub(crate) fn transfer(
        &self,
        call: Message,
        answer_bytes: usize,
        share: Option<Arc<Share>>,
    ) -> impl Future<Output = Result<Message, CallError>> + Send + use<> {
        let answer = self.link.transfer(call, RetryPolicy::WhileHeard(SILENCE), answer_bytes, share);
        let mut is_broken = self.is_broken.clone();
        async move {
            // Dropping the call is safe, because it is idempotent and the caller sends it again.
            tokio::select! {
                biased;
                answer = answer => answer,
                _ = is_broken.wait_for(|is_broken| *is_broken) => Err(CallError::TimedOut),
            }
        }
    }
}

impl Drop for StorageLink {
    fn drop(&mut self) {
        self.monitor.abort();
    }
}

/// Sends echoes and publishes whether they fail. Never returns.
async fn monitor(at: SocketAddr, link: Arc<Link>, primary: Weak<Link>, is_broken: watch::Sender<bool>) {
    let mut bypass = None;
    loop {
        let is_answered = link.call(echo(), RetryPolicy::Within(ECHO_TIMEOUT)).await.is_ok();
        let is_heard = |primary: &Arc<Link>| primary.heard().is_some_and(|silence| silence <= SILENCE);
        let live_agent = primary.upgrade().filter(is_heard).and_then(|primary| primary.state().node);
        // Two agents have the same address if each node assigns addresses by itself.
        let is_other_agent = live_agent.is_some() && link.state().node != live_agent;
        let has_failed = !is_answered || is_other_agent;
        is_broken.send_if_modified(|was_broken| std::mem::replace(was_broken, has_failed) != has_failed);
        match live_agent.filter(|_| has_failed) {
            Some(node) if bypass.is_none() => {
                tracing::warn!(node, %at, "cannot reach an agent on the storage network; using the primary network");
                bypass = Some(Bypass::new(at));
            }
            Some(_) => {}
            None => {
                if bypass.take().is_some() && !has_failed {
                    tracing::info!(%at, "using the storage network again");
                }
            }
        }
        tokio::time::sleep(if has_failed { ECHO_RETRY } else { ECHO_INTERVAL }).await;
    }
}

/// Lists an address in [`unreachable_storage_addresses`] until it is dropped.
struct Bypass(SocketAddr);

impl Bypass {
    fn new(at: SocketAddr) -> Bypass {
        BYPASSED.lock().push(at);
        Bypass(at)
    }
}

impl Drop for Bypass {
    fn drop(&mut self) {
        let mut all = BYPASSED.lock();
        if let Some(index) = all.iter().position(|at| *at == self.0) {
            all.swap_remove(index);
        }
    }
}
