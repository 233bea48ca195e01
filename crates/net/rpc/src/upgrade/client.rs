//! The client's side: requests RDMA once a lane is in use, falls back to TCP when it fails, and retries with backoff.

use std::time::{Duration, Instant};

use identity::{Name, Role};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use types::Backoff;

use super::{
    EXTRA_WINDOW, NO_MEMORY_FOR_EXTRA_LANE, SETUP_TIMEOUT, has_memory_for_extra_lane, offer_from_wire,
    window_to_wire,
};
use crate::fabric::Duplex;
use crate::lane::Lane;
use crate::liveness::Liveness;
use crate::message::Message;
use crate::peer::{CONNECT_WITHIN, ConnectError, Connected, Peer};
use crate::transports::{self, Fallback, Reason};
use crate::wire::{Broken, Reader};

/// The first pause before RDMA is tried again, in intervals of pings. It doubles with each failure.
const PAUSE_MIN_PINGS: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The backoff starts again after a connection that lasted this long. A flapping fabric must not delay calls often.
const GOOD_LIFE: Duration = Duration::from_secs(60);

/// What the TCP connection's reader and writer share with [`Upgrade`].
#[derive(Default)]
pub(crate) struct Control {
    /// A call that may use RDMA has been answered. Until then the lane locks no memory.
    pub is_needed: Notify,
    exchange: Mutex<Exchange>,
}

/// The latest request.
#[derive(Default)]
struct Exchange {
    number: u64,
    unsent: Option<Message>,
    offer: Option<oneshot::Sender<Message>>,
}

impl Control {
    fn request(&self, request: Message) -> oneshot::Receiver<Message> {
        let (offer, later) = oneshot::channel();
        let mut exchange = self.exchange.lock();
        *exchange = Exchange { number: exchange.number + 1, unsent: Some(request), offer: Some(offer) };
        later
    }

    /// The request to send, with its number.
    pub(crate) fn take_request(&self) -> Option<(u64, Message)> {
        let mut exchange = self.exchange.lock();
        Some((exchange.number, exchange.unsent.take()?))
    }

    /// Passes an offer on, unless its request has timed out.
    pub(crate) fn offered(&self, number: u64, message: Message) {
        let mut exchange = self.exchange.lock();
        let is_latest = exchange.number == number;
        if let Some(offer) = exchange.offer.take_if(|_| is_latest) {
            let _ = offer.send(message);
        }
    }
}

/// RDMA beside one TCP connection of a lane.
pub(crate) struct Upgrade<'a> {
    pub lane: &'a Lane,
    pub peer: Peer,
    pub control: &'a Control,
    /// The peer's name, as proven over TCP.
    pub name: Option<Name>,
    pub answers_rdma_requests: bool,
}

impl Upgrade<'_> {
    /// Returns only when the peer redirects a call, which ends the TCP connection too.
    pub(crate) async fn run(&self) -> Broken {
        if self.peer.role == Role::Replicator {
            // The peer is at another site.
            return std::future::pending().await;
        }
        self.control.is_needed.notified().await;
        let pause_min = self.peer.limits.ping_every() * PAUSE_MIN_PINGS;
        let (mut backoff, mut logged) = (Backoff::new(pause_min, PAUSE_MAX), None);
        loop {
            // Boxed, so that a lane without RDMA does not have room for a second TLS connection.
            let (fallback, life) = match Box::pin(self.attempt()).await {
                Ok(outcome) => outcome,
                Err(redirect) => return redirect,
            };
            self.lane.state.set(Some(fallback.clone()));
            if life >= GOOD_LIFE {
                backoff.reset();
            }
            // If the peer has ended, its TCP connection ends meanwhile, and this was no failure of RDMA.
            sleep(pause_min).await;
            if fallback.reason == Reason::Lost {
                transports::count_fallback();
            }
            if logged.replace(fallback.reason) != Some(fallback.reason) || fallback.reason == Reason::Lost {
                self.log(&fallback);
            }
            sleep(backoff.next_pause().saturating_sub(pause_min)).await;
        }
    }

    fn log(&self, Fallback { reason, why }: &Fallback) {
        let peer = self.lane;
        match reason {
            Reason::NotNeeded | Reason::Off | Reason::NoDevice => tracing::debug!(%peer, why, "using TCP"),
            Reason::Lost => tracing::warn!(%peer, why, "lost an RDMA connection; using TCP"),
            _ if peer.is_extra() => tracing::debug!(%peer, why, "an extra connection cannot use RDMA"),
            _ => tracing::info!(%peer, why, "cannot use RDMA; using TCP"),
        }
    }

    /// Connects, and carries calls until RDMA fails. Returns why and after how long, or the peer's redirect.
    async fn attempt(&self) -> Result<(Fallback, Duration), Broken> {
        let late = || Err(Fallback::new(Reason::Unreachable, "timed out setting up the connection"));
        let connected = tokio::time::timeout(SETUP_TIMEOUT, self.connect()).await.unwrap_or_else(|_| late());
        let Connected { reader, writer, .. } = match connected {
            Ok(connected) => connected,
            Err(fallback) => return Ok((fallback, Duration::ZERO)),
        };
        let (lane, limits, began, pulse) =
            (self.lane, &self.peer.limits, Instant::now(), Liveness::default());
        tracing::debug!(peer = %lane, "using RDMA");
        pulse.beat();
        lane.calls().rdma_connected();
        lane.state.set(None);
        // Dropping any of them is safe: the RDMA connection ends with all.
        let end = tokio::select! {
            biased;
            end = lane.take_answers(Reader::new(reader, &pulse, limits.silence), None) => end,
            end = lane.send(writer, limits.ping_every(), None) => end,
            () = only_tcp_is_heard(&pulse, &lane.pulse, limits.ping_every()) => Err(Broken::Silent),
        };
        match end.err().unwrap_or(Broken::Closed) {
            redirect @ Broken::Elsewhere(_) => Err(redirect),
            why => {
                lane.fall_back();
                Ok((Fallback::new(Reason::Lost, why), began.elapsed()))
            }
        }
    }

    async fn connect(&self) -> Result<Connected<Box<dyn Duplex>>, Fallback> {
        let (fabric, window) = (&self.peer.fabric, self.lane.window);
        if self.lane.is_extra() && !has_memory_for_extra_lane() {
            return Err(Fallback::new(Reason::NoMemory, NO_MEMORY_FOR_EXTRA_LANE));
        }
        fabric.probe(window).await?;
        let declined = |why: &str| Fallback::new(Reason::Peer, format!("the peer cannot use RDMA: {why}"));
        if !self.answers_rdma_requests {
            return Err(declined("it runs an older release"));
        }
        let kind = if self.lane.is_extra() { EXTRA_WINDOW } else { window_to_wire(window) };
        let offer = self.control.request(Message { kind, ..Message::default() });
        self.lane.wake_tcp_sender();
        let offer = offer.await.map_err(|_| declined("it did not answer"))?;
        let stream = fabric.connect(offer_from_wire(&offer).map_err(|why| declined(&why))?, window).await?;
        let greeted = tokio::time::timeout(CONNECT_WITHIN, self.peer.greet(async { Ok(stream) })).await;
        match greeted.unwrap_or(Err(ConnectError::Late(CONNECT_WITHIN))) {
            Ok(connected) if connected.name == self.name => Ok(connected),
            Ok(_) => Err(Fallback::new(Reason::Unreachable, "another process answered at the RDMA address")),
            Err(why) => Err(Fallback::new(Reason::Unreachable, format!("the handshake failed: {why}"))),
        }
    }
}

/// Returns once RDMA has been silent for two pings, and TCP is then heard three more times. If either process merely
/// stalls, both transports are silent, and RDMA is kept.
async fn only_tcp_is_heard(rdma: &Liveness, tcp: &Liveness, ping_every: Duration) {
    loop {
        rdma.stops(ping_every * 2).await;
        let (silent_since, mut last, mut times) = (rdma.heard(), tcp.heard(), 0);
        while rdma.heard() == silent_since {
            if times == 3 {
                return;
            }
            sleep(ping_every / 2).await;
            times += u32::from(std::mem::replace(&mut last, tcp.heard()) != last);
        }
    }
}
