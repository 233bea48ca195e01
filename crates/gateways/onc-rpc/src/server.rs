//! Accepts connections, and decides which clients are served.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::connection;
use crate::limits::Limits;
use crate::limits::pool::Memory;
use crate::message::Peer;
use crate::program::Program;

/// The most connections from outside the allowed networks. They do not count against [`Limits::connections`].
const OUTSIDERS_MAX: usize = 512;

/// The pause after accept(2) fails, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The shortest time between two log lines about refused clients.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// Why a client is not served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum Refusal {
    #[error("its address is not in an allowed network")]
    Network,
    #[error("its source port is not below 1024; mount with `resvport`, or allow unprivileged ports")]
    Port,
    #[error("the server has too many connections")]
    Connections,
    #[error("it sent a message that is too large or not an RPC call")]
    Malformed,
}

/// Decides which clients are served, and learns what happens to them.
pub trait Admission: Send + Sync + 'static {
    /// Whether an address is in an allowed network.
    fn allows(&self, address: IpAddr) -> bool;

    /// Whether any source port is accepted. Then every user of a client machine can claim any user ID.
    fn allows_unprivileged_ports(&self) -> bool;

    /// Reports a connection from an allowed network. The returned guard is dropped when the connection has ended.
    fn connected(&self) -> Box<dyn Send>;

    /// Reports that a connection or a call was refused.
    fn refused(&self, refusal: Refusal);
}

/// A server for several programs on one port.
pub struct Server {
    pub(crate) programs: Vec<Arc<dyn Program>>,
    pub(crate) admission: Arc<dyn Admission>,
    pub(crate) limits: Limits,
    pub(crate) call_memory: Memory,
    /// Separate from `call_memory`, so that calls which wait for it cannot use it up.
    pub(crate) reply_memory: Memory,
    pub(crate) shared_calls: Arc<Semaphore>,
    clients: Semaphore,
    outsiders: Semaphore,
    is_stopping: watch::Sender<bool>,
    last_warning: Mutex<Option<Instant>>,
}

impl Server {
    /// Creates a server that does not listen yet.
    pub fn new(
        programs: Vec<Arc<dyn Program>>,
        admission: Arc<dyn Admission>,
        limits: Limits,
    ) -> Arc<Server> {
        Arc::new(Server {
            programs,
            admission,
            limits,
            call_memory: Memory::new(limits.memory),
            reply_memory: Memory::new(limits.memory),
            shared_calls: Arc::new(Semaphore::new(limits.shared_calls)),
            clients: Semaphore::new(limits.connections),
            outsiders: Semaphore::new(OUTSIDERS_MAX),
            is_stopping: watch::Sender::new(false),
            last_warning: Mutex::new(None),
        })
    }

    /// Serves clients until `stop` resolves. Then answers the calls that have started, so that none is resent and run twice.
    ///
    /// Dropping the future closes all connections at once.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, stop: impl Future<Output = ()>) {
        let mut tasks = JoinSet::new();
        tokio::select! {
            () = self.accept(listener, &mut tasks) => {}
            () = stop => {}
        }
        self.is_stopping.send_replace(true);
        tasks.join_all().await;
    }

    /// Runs `work`, but drops it and succeeds when the server stops.
    pub(crate) async fn until_stop(&self, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let mut is_stopping = self.is_stopping.subscribe();
        tokio::select! {
            biased;
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => Ok(()),
            outcome = work => outcome,
        }
    }

    #[border::boxed]
    async fn accept(self: &Arc<Self>, listener: TcpListener, tasks: &mut JoinSet<()>) {
        for connection in 1.. {
            match listener.accept().await {
                Ok((stream, from)) => {
                    let address = SocketAddr::new(from.ip().to_canonical(), from.port());
                    tasks.spawn(self.clone().admit(stream, Peer { address, connection }));
                }
                Err(error) => {
                    if self.may_warn() {
                        tracing::warn!(%error, "cannot accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
            while tasks.try_join_next().is_some() {}
        }
    }

    async fn admit(self: Arc<Self>, stream: TcpStream, peer: Peer) {
        let is_allowed = self.admission.allows(peer.address.ip());
        let places = if is_allowed { &self.clients } else { &self.outsiders };
        let Ok(_place) = places.try_acquire() else { return self.note_refusal(peer, Refusal::Connections) };
        if is_allowed {
            let _guard = self.admission.connected();
            connection::serve(&self, stream, peer).await;
        } else if let Err(error) = self.until_stop(connection::serve_outsider(&self, stream, peer)).await {
            tracing::debug!(client = %peer.address, %error, "a connection ended");
        }
    }

    pub(crate) fn note_refusal(&self, peer: Peer, refusal: Refusal) {
        self.admission.refused(refusal);
        if self.may_warn() {
            tracing::warn!(client = %peer.address, "refused a client: {refusal}");
        }
    }

    fn may_warn(&self) -> bool {
        let mut last = self.last_warning.lock();
        let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
