//! One connection of a link, which reconnects with backoff, and the calls that go over it.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use identity::{Credentials, CredentialsError, Role};
use request_id::RequestId;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::MissedTickBehavior;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::calls::Calls;
use crate::frame::{What, code_from_wire};
use crate::limits::Limits;
use crate::liveness::Liveness;
use crate::message::{CallError, Message, Refused, RefusedCode, Repeat};
use crate::rejected::{explain, note_alert, tls_error};
use crate::seek::Seek;
use crate::wire::{Broken, Reader, Socket, Writer, socket};

/// The timeout of an attempt to connect, up to the peer's hello.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest pause where the peer is one of several: if it is gone, another one serves soon.
const SEEK_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The keepalive timeout where the peer is one of several: another one serves soon after it has frozen.
const SEEK_SILENCE: Duration = Duration::from_millis(1_500);

/// The timeout of the first attempt to connect to one of several, doubled with each that fails: a frozen one accepts and
/// says nothing.
const SEEK_WITHIN: Duration = Duration::from_secs(1);

/// A connection that lived as long was a good one: the backoff begins anew.
const GOOD_LIFE: Duration = Duration::from_secs(1);

/// What callers and the connection's task share.
pub(crate) struct Lane {
    /// The peer's role and address, for logs.
    role: Role,
    to: watch::Receiver<Option<SocketAddr>>,
    calls: Mutex<Calls>,
    /// There is a call to send.
    more: Notify,
    /// Places for calls in flight.
    places: Semaphore,
    pulse: Liveness,
    connected: watch::Sender<bool>,
    /// Why one side refuses the other's certificate, since the last attempt to connect.
    mistrust: watch::Sender<Option<String>>,
}

/// The peer that a lane connects to.
#[derive(Clone)]
pub(crate) struct Peer {
    pub to: watch::Receiver<Option<SocketAddr>>,
    /// Sets `to`, if the peer is one of several.
    pub seek: Option<Arc<Seek>>,
    pub role: Role,
    pub who: Arc<Credentials>,
    pub limits: Limits,
}

impl Peer {
    /// Whether another process could serve.
    fn has_others(&self) -> bool {
        self.seek.as_ref().is_some_and(|seek| seek.has_others())
    }

    fn silence(&self) -> Duration {
        let silence = self.limits.silence;
        if self.has_others() { silence.min(SEEK_SILENCE) } else { silence }
    }

    fn connects_within(&self) -> Duration {
        if self.has_others() { SEEK_WITHIN } else { CONNECT_WITHIN }
    }

    /// No replica serves at `address`; one may at the addresses in `told`.
    fn not_at(&self, address: SocketAddr, told: &[SocketAddr]) {
        if let Some(seek) = &self.seek {
            seek.not_at(address, told);
        }
    }

    /// The process at `address` says nothing.
    fn is_silent(&self, address: SocketAddr) {
        if let Some(seek) = &self.seek {
            seek.is_silent(address);
        }
    }
}

/// Resolves the target of a redirect to all of its addresses.
async fn find(place: &str) -> Vec<SocketAddr> {
    if place.is_empty() {
        return Vec::new();
    }
    let found = tokio::time::timeout(CONNECT_WITHIN, tokio::net::lookup_host(place)).await;
    found.ok().and_then(Result::ok).map(Iterator::collect).unwrap_or_default()
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error("{}", explain(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Broken(#[from] Broken),
    #[error("no response within {} s", .0.as_secs())]
    Late(Duration),
}

impl ConnectError {
    /// The message for this error. If the peer rejected this process's certificate, `who` records that and knows why.
    fn report(&self, who: &Credentials, peer: SocketAddr) -> String {
        let rejected = match self {
            ConnectError::Io(why) | ConnectError::Broken(Broken::Io(why)) => note_alert(who, peer, why),
            _ => None,
        };
        rejected.unwrap_or_else(|| self.to_string())
    }

    /// Whether one side refuses the other's certificate.
    fn is_mistrust(&self) -> bool {
        match self {
            ConnectError::Io(why) | ConnectError::Broken(Broken::Io(why)) => {
                matches!(
                    tls_error(why),
                    Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
                )
            }
            ConnectError::Credentials(_) => true,
            ConnectError::Broken(_) | ConnectError::Late(_) => false,
        }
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
    pub(crate) fn new(peer: &Peer) -> Arc<Lane> {
        Arc::new(Lane {
            role: peer.role,
            to: peer.to.clone(),
            calls: Mutex::default(),
            more: Notify::new(),
            places: Semaphore::new(peer.limits.calls.clamp(1, Semaphore::MAX_PERMITS)),
            pulse: Liveness::default(),
            connected: watch::Sender::new(false),
            mistrust: watch::Sender::default(),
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
        let (number, answer) = self.calls().add(Arc::new(message), request_id, repeat != Repeat::Once)?;
        let _waiting = Waiting { lane: self, number };
        self.more.notify_one();
        answer.await.unwrap_or(Err(CallError::Lost))
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects, again and again, and carries calls. Never returns; dropping it ends all calls.
    pub(crate) async fn run(self: Arc<Lane>, mut peer: Peer) {
        let _ending = Ending(self.clone());
        let mut pause = PAUSE_MIN;
        let mut within = peer.connects_within();
        let mut told = false;
        loop {
            let address = *peer.to.borrow_and_update();
            let Some(address) = address else {
                self.calls().unreachable();
                tokio::select! {
                    () = changed(&mut peer.to) => {}
                    () = self.more.notified() => {}
                }
                continue;
            };
            let connecting = connect(address, &peer);
            match tokio::time::timeout(within, connecting).await.unwrap_or(Err(ConnectError::Late(within))) {
                Ok((reader, writer)) => {
                    tracing::debug!(%address, role = %peer.role, "connected");
                    told = false;
                    if let Some(seek) = &peer.seek {
                        seek.reached(address);
                    }
                    let began = Instant::now();
                    self.mistrust.send_replace(None);
                    self.connected.send_replace(true);
                    let end = self.carry(reader, writer, address, &mut peer).await;
                    self.connected.send_replace(false);
                    self.calls().connection_lost();
                    let mut told = Vec::new();
                    match end {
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
                    if began.elapsed() >= GOOD_LIFE {
                        (pause, within) = (PAUSE_MIN, peer.connects_within());
                    }
                }
                Err(why) => {
                    if matches!(why, ConnectError::Late(_)) {
                        within = (within * 2).min(CONNECT_WITHIN);
                        peer.is_silent(address);
                    }
                    self.calls().unreachable();
                    let (is_mistrust, why) = (why.is_mistrust(), why.report(&peer.who, address));
                    self.mistrust.send_replace(is_mistrust.then(|| why.clone()));
                    if !told {
                        tracing::warn!(%address, role = %peer.role, %why, "cannot connect; retrying");
                        told = true;
                    }
                    peer.not_at(address, &[]);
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
        reader: ReadHalf<TlsStream<Socket>>,
        writer: Writer<WriteHalf<TlsStream<Socket>>>,
        address: SocketAddr,
        peer: &mut Peer,
    ) -> Result<(), Broken> {
        self.pulse.beat();
        let silence = peer.silence();
        // Dropping any of them is safe: the connection ends with all.
        tokio::select! {
            // What has come is read before the peer counts as silent: this process may have been stopped.
            biased;
            end = self.take_answers(Reader::new(reader, &self.pulse, silence)) => end,
            end = self.send(writer, peer.limits.ping_every()) => end,
            () = self.pulse.stops(silence) => Err(Broken::Silent),
            () = moved(&mut peer.to, address) => Ok(()),
        }
    }

    async fn take_answers<R: AsyncRead + Unpin>(&self, mut reader: Reader<'_, R>) -> Result<(), Broken> {
        loop {
            let begun = reader.begin().await?;
            let header = begun.header;
            let message = reader.finish(begun).await?;
            let answer = match header.what {
                What::Answer => Ok(message),
                What::Refused if code_from_wire(header.kind) == RefusedCode::Elsewhere => {
                    self.calls().was_not_done(header.call);
                    return Err(Broken::Elsewhere(String::from_utf8_lossy(&message.head).into_owned()));
                }
                What::Refused => Err(Refused {
                    code: code_from_wire(header.kind),
                    why: String::from_utf8_lossy(&message.head).into_owned(),
                }),
                What::Hello | What::Call | What::Ping | What::RequestId => return Err(Broken::Unexpected),
            };
            self.calls().answered(header.call, answer);
        }
    }

    async fn send<W: AsyncWrite + Unpin>(
        &self,
        mut writer: Writer<W>,
        every: Duration,
    ) -> Result<(), Broken> {
        let mut ping = tokio::time::interval(every);
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            loop {
                let Some((number, request_id, message)) = self.calls().next() else { break };
                writer.message(What::Call, number, Some(request_id), &message).await?;
            }
            tokio::select! {
                () = self.more.notified() => {}
                _ = ping.tick() => writer.ping().await?,
            }
        }
    }
}

type Connected = (ReadHalf<TlsStream<Socket>>, Writer<WriteHalf<TlsStream<Socket>>>);

/// A connection over which the peer has said hello: only then has it taken our certificate.
async fn connect(address: SocketAddr, peer: &Peer) -> Result<Connected, ConnectError> {
    let config = peer.who.client(peer.role)?;
    let stream = socket(TcpStream::connect(address).await?)?;
    // TLS needs a server name; the certificate's URI is what is checked.
    let name = ServerName::try_from("holdfast").map_err(io::Error::other)?;
    let stream = TlsConnector::from(config).connect(name, stream).await?;
    let (mut reader, writer) = tokio::io::split(stream);
    let mut writer = Writer::new(writer);
    writer.hello().await?;
    writer.sends_request_ids = Reader::new(&mut reader, &Liveness::default(), CONNECT_WITHIN).hello().await?;
    Ok((reader, writer))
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
