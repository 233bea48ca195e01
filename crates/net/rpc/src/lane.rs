//! One connection of a link, which reconnects with backoff, and the calls that go over it.

mod carry;
mod reconnect;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use budget::FairSemaphore;
use identity::Role;
use parking_lot::{Mutex, MutexGuard};
use rdma::Window;
use request_id::RequestId;
use tokio::sync::{Notify, watch};
use types::VolumeId;

use crate::calls::{Calls, Charge};
use crate::liveness::Liveness;
use crate::message::{CallError, Message, RetryPolicy};
use crate::peer::{CONNECT_WITHIN, ConnectError, Peer};
use crate::share::{Admitted, fair_limit};
use crate::transports::{Counters, LaneState, Transport};
use crate::wire::Broken;

/// How long a link opens no extra lane after one has failed.
const EXTRA_PAUSE: Duration = Duration::from_secs(5);

/// What callers and the connection's task share.
pub(crate) struct Lane {
    /// The peer's role and address, for logs.
    pub role: Role,
    pub to: watch::Receiver<Option<SocketAddr>>,
    calls: Mutex<Calls>,
    /// Signals, for each transport, that a call is ready to send.
    more: [Notify; 2],
    /// Limits the number of calls in flight. Calls wait here and not at the server, which would stop reading for all volumes.
    places: FairSemaphore,
    /// Keepalive state of the TCP connection. RDMA is tracked separately, so that its failure does not make the peer
    /// look dead.
    pub pulse: Liveness,
    /// The size of its RDMA buffers.
    pub window: Window,
    pub state: LaneState,
    connected: watch::Sender<bool>,
    /// Why one side refuses the other's certificate, since the last attempt to connect.
    mistrust: watch::Sender<Option<String>>,
    kind: Kind,
    /// The bytes of large calls in flight and of their expected answers.
    load: AtomicUsize,
    /// The bytes of all lanes of the link.
    pub traffic: Arc<Counters>,
    /// Ends the current connection.
    reconnect: Notify,
}

/// When a lane is connected. A lane with an `idle` period disconnects after one whole period without a call in flight.
pub(crate) enum Kind {
    /// The lane is always connected.
    Lasting,
    /// The lane connects while it has calls. `lasting` is the link's permanent lane, which finds and monitors the peer.
    OnDemand { idle: Duration, lasting: Arc<Lane> },
    /// The lane connects only once, to take load from the lane `first`.
    Extra { idle: Duration, first: Arc<Lane> },
}

/// What a call is made for.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub request_id: RequestId,
    pub volume: VolumeId,
}

/// Bytes that count as a lane's load until this is dropped.
pub(crate) struct Load {
    lane: Arc<Lane>,
    bytes: usize,
}

impl Load {
    pub(crate) fn new(lane: &Arc<Lane>, bytes: usize) -> Load {
        lane.load.fetch_add(bytes, Ordering::Relaxed);
        Load { lane: lane.clone(), bytes }
    }

    pub(crate) fn lane(&self) -> Arc<Lane> {
        self.lane.clone()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.lane.load.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Forgets its call when dropped.
struct Waiting<'a> {
    lane: &'a Lane,
    number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.lane.calls().forget(self.number);
    }
}

/// A guard that fails all calls of a lane when the lane's task ends for any reason.
struct Ending(Arc<Lane>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.connected.send_replace(false);
        self.0.calls().end_all();
        self.0.places.close();
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self.to.borrow() {
            Some(address) => write!(f, "{} at {address}", self.role),
            None => write!(f, "{} at an unknown address", self.role),
        }
    }
}

impl Lane {
    pub(crate) fn new(peer: &Peer, window: Window, kind: Kind, traffic: Arc<Counters>) -> Arc<Lane> {
        Arc::new(Lane {
            role: peer.role,
            to: peer.to.clone(),
            calls: Mutex::default(),
            more: Default::default(),
            places: fair_limit(peer.limits.calls),
            pulse: Liveness::default(),
            window,
            state: LaneState::default(),
            connected: watch::Sender::new(false),
            mistrust: watch::Sender::default(),
            kind,
            load: AtomicUsize::new(0),
            traffic,
            reconnect: Notify::new(),
        })
    }

    pub(crate) fn mistrust(&self) -> watch::Receiver<Option<String>> {
        self.mistrust.subscribe()
    }

    pub(crate) fn connected(&self) -> watch::Receiver<bool> {
        self.connected.subscribe()
    }

    pub(crate) fn is_connected(&self) -> bool {
        *self.connected.borrow()
    }

    pub(crate) fn has_rdma(&self) -> bool {
        self.calls().has_rdma()
    }

    pub(crate) fn is_extra(&self) -> bool {
        matches!(self.kind, Kind::Extra { .. })
    }

    fn is_on_demand(&self) -> bool {
        matches!(self.kind, Kind::OnDemand { .. })
    }

    pub(crate) fn load(&self) -> usize {
        self.load.load(Ordering::Relaxed)
    }

    pub(crate) fn heard(&self) -> Option<Duration> {
        self.pulse.since()
    }

    /// Waits until another call may be in flight, sends the call, and waits for its response.
    pub(crate) async fn call(
        &self,
        message: Arc<Message>,
        Origin { request_id, volume }: Origin,
        repeat: RetryPolicy,
        load: Option<Load>,
        admitted: Option<Arc<Admitted>>,
    ) -> Result<Message, CallError> {
        let _place = self.places.acquire(volume, 1).await.ok_or(CallError::NotSent)?;
        let charge = Charge { _load: load, admitted };
        let (number, transport, answer) = self.calls().add(message, request_id, repeat, charge)?;
        let _waiting = Waiting { lane: self, number };
        self.more[transport as usize].notify_one();
        answer.await.unwrap_or(Err(CallError::Lost))
    }

    /// Sends the calls that used RDMA again, over TCP.
    pub(crate) fn fall_back(&self) {
        self.calls().rdma_lost();
        self.wake_tcp_sender();
    }

    pub(crate) fn wake_tcp_sender(&self) {
        self.more[Transport::Tcp as usize].notify_one();
    }

    pub(crate) fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock()
    }

    /// Connects once, and carries calls until the connection is idle or lost. That ends all calls.
    pub(crate) async fn run_extra(self: Arc<Lane>, mut peer: Peer) {
        let ending = Ending(self.clone());
        let Some(address) = *peer.to.borrow_and_update() else { return };
        let connected = tokio::time::timeout(CONNECT_WITHIN, peer.connect(address)).await;
        let why = match connected.unwrap_or(Err(ConnectError::Late(CONNECT_WITHIN))) {
            Ok(connection) => {
                self.connected.send_replace(true);
                match self.carry(connection, address, &mut peer).await {
                    Ok(()) | Err(Broken::Idle) => return,
                    Err(why) => why.into(),
                }
            }
            Err(why) => why,
        };
        drop(ending);
        tracing::debug!(%address, role = %peer.role, %why, "an extra connection failed; using the others");
        tokio::time::sleep(EXTRA_PAUSE).await;
    }
}

/// Waits until the peer's address changes. Never returns once the sender is dropped.
async fn changed(to: &mut watch::Receiver<Option<SocketAddr>>) {
    if to.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Returns once the peer is known to be at another address. While none is known, the connection may still be good.
async fn moved(to: &mut watch::Receiver<Option<SocketAddr>>, from: SocketAddr) {
    loop {
        changed(to).await;
        if to.borrow_and_update().is_some_and(|now| now != from) {
            return;
        }
    }
}
