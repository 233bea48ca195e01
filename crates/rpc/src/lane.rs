//! One connection of a link, which reconnects with backoff, and the calls that go over it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use identity::Role;
use rdma::Window;
use request_id::RequestId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, Semaphore, watch};

use crate::calls::Calls;
use crate::frame::{What, code_from_wire};
use crate::liveness::{Liveness, Pings};
use crate::message::{CallError, Message, Refused, RefusedCode, Repeat};
use crate::peer::{CONNECT_WITHIN, ConnectError, Connected, Peer, find};
use crate::transports::{LaneState, Transport};
use crate::upgrade::client::{Control, Upgrade};
use crate::wire::{Broken, Reader, Socket, Writer};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest pause where the peer is one of several: if it is gone, another one serves soon.
const SEEK_PAUSE_MAX: Duration = Duration::from_millis(100);

/// A connection that lived as long was a good one: the backoff begins anew.
const GOOD_LIFE: Duration = Duration::from_secs(1);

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
    on_demand: Option<OnDemand>,
    /// Ends the current connection.
    reconnect: Notify,
}

/// Makes a lane connect only while it has calls.
pub(crate) struct OnDemand {
    /// The connection closes after one whole period of this length without a call in flight.
    pub idle: Duration,
    /// The link's other lane, which finds the peer and shows that it is alive.
    pub lasting: Arc<Lane>,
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
    pub(crate) fn new(peer: &Peer, window: Window, on_demand: Option<OnDemand>) -> Arc<Lane> {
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
            on_demand,
            reconnect: Notify::new(),
        })
    }

    pub(crate) fn mistrust(&self) -> watch::Receiver<Option<String>> {
        self.mistrust.subscribe()
    }

    pub(crate) fn connected(&self) -> watch::Receiver<bool> {
        self.connected.subscribe()
    }

    pub(crate) fn heard(&self) -> Option<Duration> {
        self.pulse.since()
    }

    /// Waits for a place, then for the answer.
    pub(crate) async fn call(
        &self,
        message: Message,
        request_id: RequestId,
        repeat: Repeat,
    ) -> Result<Message, CallError> {
        let _place = self.places.acquire().await.map_err(|_| CallError::NotSent)?;
        let (number, transport, answer) = self.calls().add(Arc::new(message), request_id, repeat)?;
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
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects, again and again, and carries calls. Never returns; dropping it ends all calls.
    pub(crate) async fn run(self: Arc<Lane>, mut peer: Peer) {
        let _ending = Ending(self.clone());
        let mut pause = PAUSE_MIN;
        let mut within = peer.connects_within();
        let (mut told, mut failing_since) = (false, None);
        loop {
            while self.on_demand.is_some() && self.calls().idle_after().is_some() {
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
                () = moved(&mut to, address), if self.on_demand.is_some() => continue,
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
                        (pause, within) = (PAUSE_MIN, peer.connects_within());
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
                    match &self.on_demand {
                        // Pings over an older connection must not hide that the peer accepts no new one.
                        Some(demand) if is_mistrust || is_overdue => {
                            demand.lasting.reconnect.notify_waiters();
                            failing_since = None;
                        }
                        Some(_) => {}
                        None if is_late => peer.is_silent(address),
                        None => peer.not_at(address, &[]),
                    }
                }
            }
            if peer.seek.is_some() {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(SEEK_PAUSE_MAX);
                continue;
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
                () = changed(&mut peer.to) => pause = PAUSE_MIN,
            }
        }
    }

    /// Sends calls and takes answers until the connection breaks, or the peer is at another address.
    async fn carry(
        &self,
        connection: Connected<Socket>,
        address: SocketAddr,
        peer: &mut Peer,
    ) -> Result<(), Broken> {
        let Connected { reader, writer, name, answers_rdma_requests } = connection;
        self.pulse.beat();
        self.state.connected(name.as_ref());
        let (silence, control) = (peer.silence(), Control::default());
        let upgrade =
            Upgrade { lane: self, peer: peer.clone(), control: &control, name, answers_rdma_requests };
        // Dropping any of them is safe: the connection ends with all.
        tokio::select! {
            // What has come is read before the peer counts as silent: this process may have been stopped.
            biased;
            end = self.take_answers(Reader::new(reader, &self.pulse, silence), Some(&control)) => end,
            end = self.send(writer, peer.limits.ping_every(), Some(&control)) => end,
            () = self.pulse.stops(silence) => Err(Broken::Silent),
            () = moved(&mut peer.to, address) => Ok(()),
            () = self.becomes_idle() => Err(Broken::Idle),
            () = self.reconnect.notified() => Ok(()),
            // Last, because a busy RDMA connection uses up the task's turn.
            why = upgrade.run() => Err(why),
        }
    }

    /// Returns when a connection on demand is no longer in use.
    async fn becomes_idle(&self) {
        let Some(OnDemand { idle: period, .. }) = self.on_demand else { return std::future::pending().await };
        loop {
            let before = self.calls().idle_after();
            tokio::time::sleep(period).await;
            if before.is_some() && self.calls().idle_after() == before {
                return;
            }
        }
    }

    /// Reads the answers of one transport. Only TCP has `control`.
    pub(crate) async fn take_answers<R: AsyncRead + Unpin>(
        &self,
        mut reader: Reader<'_, R>,
        control: Option<&Control>,
    ) -> Result<(), Broken> {
        let transport = Transport::with_control(control.is_some());
        loop {
            let begun = reader.begin().await?;
            let header = begun.header;
            let message = reader.finish(begun).await?;
            let answer = match (header.what, control) {
                (What::Answer, _) => {
                    self.state.count(transport, 0, header.head + header.bulk);
                    Ok(message)
                }
                (What::Refused, _) if code_from_wire(header.kind) == RefusedCode::Elsewhere => {
                    self.calls().was_not_done(header.call);
                    return Err(Broken::Elsewhere(String::from_utf8_lossy(&message.head).into_owned()));
                }
                (What::Refused, _) => Err(Refused {
                    code: code_from_wire(header.kind),
                    why: String::from_utf8_lossy(&message.head).into_owned(),
                }),
                (What::RdmaOffer, Some(control)) => {
                    control.offered(header.call, message);
                    continue;
                }
                _ => return Err(Broken::Unexpected),
            };
            let mut calls = self.calls();
            if let Some(control) = control.filter(|_| calls.allows_rdma(header.call)) {
                control.is_needed.notify_one();
            }
            calls.answered(header.call, answer);
        }
    }

    /// Sends the calls of one transport, and pings. Only TCP has `control`.
    pub(crate) async fn send<W: AsyncWrite + Unpin>(
        &self,
        mut writer: Writer<W>,
        every: Duration,
        control: Option<&Control>,
    ) -> Result<(), Broken> {
        let transport = Transport::with_control(control.is_some());
        let mut pings = Pings::new(every);
        loop {
            loop {
                if let Some((number, request)) = control.and_then(Control::take_request) {
                    writer.message(What::RdmaRequest, number, None, &request).await?;
                }
                let Some((number, request_id, message)) = self.calls().next(transport) else { break };
                self.state.count(transport, message.bytes(), 0);
                writer.message(What::Call, number, Some(request_id), &message).await?;
                pings.postpone();
            }
            tokio::select! {
                () = self.more[transport as usize].notified() => {}
                () = pings.due() => writer.ping().await?,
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
