//! The client side of a connection: a link to one peer, which connects by itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use identity::{Credentials, Role};
use inline_poll::InlinePolled;
use request_id::RequestId;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::call_log::CallLog;
use crate::fabric;
use crate::lane::Origin;
use crate::lanes::Lanes;
use crate::limits::Limits;
use crate::message::{BULK_MAX, BoxFuture, CallError, HEAD_MAX, Message, RetryPolicy, SMALL_MAX};
use crate::patience::Timers;
use crate::peer::Peer;
use crate::seek::Seek;
use crate::share::Share;
use crate::transports::{self, LinkState, Registration};

/// A link to one peer, whose address may change. It connects by itself, and again after each loss; calls wait
/// meanwhile.
pub struct Link {
    lanes: Arc<Lanes>,
    timers: Arc<Timers>,
    to: watch::Receiver<Option<SocketAddr>>,
    tasks: Vec<AbortHandle>,
    _registration: Registration,
}

impl Link {
    /// Starts connecting to the process of this cluster that has `role` and whose address `to` publishes.
    ///
    /// Call it in a tokio runtime with I/O and timers. The link runs there until the last `Arc` is dropped; unanswered
    /// calls then fail with [`CallError::Lost`] or [`CallError::NotSent`].
    pub fn new(
        to: watch::Receiver<Option<SocketAddr>>,
        role: Role,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Arc<Link> {
        Link::begin(Peer { to, seek: None, role, who, limits, fabric: fabric::rdma() })
    }

    /// Like [`Link::new`], but connects to the leader among the addresses in `among`. The link searches again whenever
    /// it loses the connection or is redirected.
    pub fn among(
        among: watch::Receiver<Vec<SocketAddr>>,
        role: Role,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Arc<Link> {
        let seek = Seek::new(among);
        Link::begin(Peer { to: seek.place(), seek: Some(seek), role, who, limits, fabric: fabric::rdma() })
    }

    pub(crate) fn begin(peer: Peer) -> Arc<Link> {
        let lanes = Lanes::new(&peer);
        let [small, large] = [&lanes.small, &lanes.large].map(|lane| lane.clone().run(peer.clone()));
        // A thread that has nothing else to do sends its small call itself, instead of waking the runtime.
        let running = [tokio::spawn(InlinePolled::new(small)), tokio::spawn(large)];
        let follows = peer.seek.clone().map(|seek| tokio::spawn(seek.follow()).abort_handle());
        let tasks = running.iter().map(|task| task.abort_handle()).chain(follows).collect();
        let (timers, _registration) =
            (Arc::new(Timers::new(lanes.clone())), Registration::new(lanes.clone()));
        Arc::new(Link { lanes, timers, to: peer.to, tasks, _registration })
    }

    /// Calls the peer. The call starts when the future is first polled, on any thread. Dropping the future abandons the
    /// call, but the peer may still execute it. Calls beyond [`Limits::calls`] per connection wait.
    ///
    /// The call carries the request ID that is current when this function is called, or a new one. It waits its turn
    /// as a call of the [current volume](budget::with_volume).
    pub fn call(&self, call: Message, repeat: RetryPolicy) -> BoxFuture<Result<Message, CallError>> {
        self.transfer(call, repeat, 0, None)
    }

    /// Like [`Link::call`], for a call with a large response. It uses a lane for large calls, so it does not delay
    /// small responses.
    pub fn fetch(&self, call: Message, repeat: RetryPolicy) -> BoxFuture<Result<Message, CallError>> {
        self.transfer(call, repeat, SMALL_MAX + 1, None)
    }

    /// As [`Link::call`], for a call whose answer has about `answer_bytes`. It first waits for room in `share`.
    pub fn transfer(
        &self,
        call: Message,
        repeat: RetryPolicy,
        answer_bytes: usize,
        share: Option<Arc<Share>>,
    ) -> BoxFuture<Result<Message, CallError>> {
        let bytes = match call.lengths() {
            Ok((head, bulk)) => answer_bytes.min(HEAD_MAX + BULK_MAX).max(head + bulk),
            Err(why) => return Box::pin(async move { Err(why.into()) }),
        };
        let (lanes, timers, began) = (self.lanes.clone(), self.timers.clone(), Instant::now());
        let request_id = RequestId::current_or_new();
        let origin = Origin { request_id, volume: budget::current_volume() };
        let log = CallLog { request_id, kind: call.kind, began };
        Box::pin(async move {
            let sent = log.sent(if bytes <= SMALL_MAX { &lanes.small } else { &lanes.large });
            let answered = Arc::clone(&lanes).call(Arc::new(call), origin, repeat, bytes, share);
            sent.end(tokio::select! {
                biased;
                answer = answered => answer,
                () = timers.expire(repeat, began) => Err(CallError::TimedOut),
            })
        })
    }

    /// The number of its open TCP connections.
    pub fn connections(&self) -> usize {
        self.lanes.connections()
    }

    /// The last known address of the peer.
    pub fn address(&self) -> Option<SocketAddr> {
        *self.to.borrow()
    }

    /// Time since the peer was last heard; while connected it sends a frame about twice a second. `None` if it never was.
    pub fn heard(&self) -> Option<Duration> {
        self.lanes.heard()
    }

    /// Waits for a connection. Fails with the reason if either side rejects the other's certificate, which must then be
    /// replaced.
    pub async fn meet(&self) -> Result<(), String> {
        let (mut connected, mut mistrust) = (self.lanes.small.connected(), self.lanes.small.mistrust());
        // Dropping either wait loses nothing.
        tokio::select! {
            met = connected.wait_for(|connected| *connected) => met.map(|_| ()).map_err(|_| "the link is closed".into()),
            why = mistrust.wait_for(Option::is_some) => {
                Err(why.ok().and_then(|why| why.clone()).unwrap_or_else(|| "the link is closed".into()))
            }
        }
    }

    /// The transport that this link uses, and why.
    pub fn state(&self) -> LinkState {
        transports::link_state(&self.lanes)
    }

    /// Whether there is a connection now.
    pub fn connected(&self) -> watch::Receiver<bool> {
        self.lanes.small.connected()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.lanes.close();
    }
}
