//! One connection of a link, which reconnects with backoff, and the calls that go over it.

mod carry;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use identity::Role;
use parking_lot::{Mutex, MutexGuard};
use rdma::Window;
use request_id::RequestId;
use tokio::sync::{Notify, Semaphore, watch};
use types::Backoff;

use crate::calls::{Calls, Charge};
use crate::liveness::Liveness;
use crate::message::{CallError, Message, RetryPolicy};
use crate::peer::{CONNECT_WITHIN, ConnectError, Peer, find};
use crate::share::Admitted;
use crate::transports::{Counters, LaneState, Transport};
use crate::wire::Broken;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest pause where the peer is one of several: if it is gone, another one serves soon.
const SEEK_PAUSE_MAX: Duration = Duration::from_millis(100);

/// A connection that lived as long was a good one: the backoff begins anew.
const GOOD_LIFE: Duration = Duration::from_secs(1);

/// How long a link opens no extra lane after one has failed.
const EXTRA_PAUSE: Duration = Duration::from_secs(5);

/// What callers and the connection's task share.
pub(crate) struct Lane {
    /// The peer's role and address, for logs.
    pub role: Role,
    pub to: watch::Receiver<Option<SocketAddr>>,
    calls: Mutex<Calls>,
    /// There is a call to send, by transport.
    more: [Notify; 2],
    /// Places for calls in flight.
    places: Semaphore,
    /// What is heard over TCP. RDMA has its own, so that its failure does not make the peer look silent.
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

/// When a lane has a connection. One with `idle` closes it after one whole period of that length without a call in flight.
pub(crate) enum Kind {
    /// Always.
    Lasting,
    /// While it has calls. `lasting` is the link's lane that finds the peer and shows that it is alive.
    OnDemand { idle: Duration, lasting: Arc<Lane> },
    /// Once, to take load from the lane `first`.
    Extra { idle: Duration, first: Arc<Lane> },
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

/// Ends all calls of a lane whose task ends, in whatever way.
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
            places: Semaphore::new(peer.limits.calls.clamp(1, Semaphore::MAX_PERMITS)),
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

    /// Waits for a place, then for the answer.
    pub(crate) async fn call(
        &self,
        message: Arc<Message>,
        request_id: RequestId,
        repeat: RetryPolicy,
        load: Option<Load>,
        admitted: Option<Arc<Admitted>>,
    ) -> Result<Message, CallError> {
        // `acquire` may yield although a place is free, and `admitted` would stay here until the next poll.
        let _place = match self.places.try_acquire() {
            Ok(place) => place,
            Err(_) => self.places.acquire().await.map_err(|_| CallError::NotSent)?,
        };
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

    /// Connects, again and again, and carries calls. Never returns; dropping it ends all calls.
    pub(crate) async fn run(self: Arc<Lane>, mut peer: Peer) {
        let _ending = Ending(self.clone());
        let mut backoff =
            Backoff::new(PAUSE_MIN, if peer.seek.is_some() { SEEK_PAUSE_MAX } else { PAUSE_MAX });
        let mut within = peer.connects_within();
        let (mut told, mut failing_since) = (false, None);
        loop {
            while self.is_on_demand() && self.calls().idle_after().is_some() {
                failing_since = None;
                self.more[Transport::Tcp as usize].notified().await;
            }
            let address = *peer.to.borrow_and_update();
            let Some(address) = address else {
                self.calls().unreachable();
                tokio::select! {
                    () = changed(&mut peer.to) => {}
                    () = self.more[Transport::Tcp as usize].notified() => {}
                }
                continue;
            };
            let mut to = peer.to.clone();
            let connected = tokio::select! {
                connected = tokio::time::timeout(within, peer.connect(address)) => connected,
                () = moved(&mut to, address), if self.is_on_demand() => continue,
            };
            match connected.unwrap_or(Err(ConnectError::Late(within))) {
                Ok(connection) => {
                    tracing::debug!(%address, role = %peer.role, "connected");
                    (told, failing_since) = (false, None);
                    if let Some(seek) = &peer.seek {
                        seek.reached(address);
                    }
                    let began = Instant::now();
                    self.mistrust.send_replace(None);
                    self.connected.send_replace(true);
                    let end = self.carry(connection, address, &mut peer).await;
                    self.connected.send_replace(false);
                    self.state.disconnected();
                    self.calls().connection_lost();
                    if began.elapsed() >= GOOD_LIFE {
                        backoff.reset();
                        within = peer.connects_within();
                    }
                    let mut told = Vec::new();
                    match end {
                        Err(Broken::Idle) => continue,
                        Err(Broken::Elsewhere(place)) => {
                            tracing::debug!(%address, role = %peer.role, place, "redirected to another server");
                            told = find(&place).await;
                        }
                        Err(why) => {
                            tracing::info!(%address, role = %peer.role, %why, "lost a connection");
                            if matches!(why, Broken::Silent) {
                                peer.is_silent(address);
                            }
                        }
                        Ok(()) => {}
                    }
                    peer.not_at(address, &told);
                }
                Err(why) => {
                    let is_late = matches!(why, ConnectError::Late(_));
                    if is_late {
                        within = (within * 2).min(CONNECT_WITHIN);
                    }
                    self.calls().unreachable();
                    let (is_mistrust, why) = (why.is_mistrust(), why.report(&peer.who, address));
                    self.mistrust.send_replace(is_mistrust.then(|| why.clone()));
                    if !told {
                        tracing::warn!(%address, role = %peer.role, %why, "cannot connect; retrying");
                        told = true;
                    }
                    let is_overdue =
                        failing_since.get_or_insert_with(Instant::now).elapsed() >= peer.limits.silence;
                    match &self.kind {
                        // Pings over an older connection must not hide that the peer accepts no new one.
                        Kind::OnDemand { lasting, .. } if is_mistrust || is_overdue => {
                            lasting.reconnect.notify_waiters();
                            failing_since = None;
                        }
                        Kind::OnDemand { .. } | Kind::Extra { .. } => {}
                        Kind::Lasting if is_late => peer.is_silent(address),
                        Kind::Lasting => peer.not_at(address, &[]),
                    }
                }
            }
            if peer.seek.is_some() {
                tokio::time::sleep(backoff.next_pause()).await;
                continue;
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_pause()) => {}
                () = changed(&mut peer.to) => backoff.reset(),
            }
        }
    }
}

/// Returns at each change, and never once the sender is gone.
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
