//! The client side of a connection: a link to one peer, which connects by itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use identity::{Credentials, Role};
use rdma::Window;
use request_id::RequestId;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::call_log::CallLog;
use crate::fabric;
use crate::lane::{Lane, OnDemand};
use crate::limits::Limits;
use crate::message::{CallError, Later, Message, Repeat, SMALL_MAX};
use crate::peer::Peer;
use crate::seek::Seek;
use crate::transports::{self, LinkState, Registration};

/// A link to one peer, whose address may change. It connects by itself, and again after each loss; calls wait
/// meanwhile.
pub struct Link {
    small: Arc<Lane>,
    large: Arc<Lane>,
    to: watch::Receiver<Option<SocketAddr>>,
    runtime: Handle,
    tasks: Vec<AbortHandle>,
    _registration: Registration,
}

impl Link {
    /// Begins to connect to a process of `role` in this process's cluster, wherever `to` says that it is. Has to be called in
    /// a runtime of tokio, with I/O and time, and works there until the last `Arc` is dropped: calls without an answer
    /// then end with [`CallError::Lost`] or [`CallError::NotSent`].
    pub fn new(
        to: watch::Receiver<Option<SocketAddr>>,
        role: Role,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Arc<Link> {
        Link::begin(Peer { to, seek: None, role, who, limits, fabric: fabric::rdma() })
    }

    /// As [`Link::new`], to the one of several processes that serves: it is looked for wherever `among` says that one of them is, and
    /// looked for again whenever it is lost or says that another one serves.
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
        let runtime = Handle::current();
        let small = Lane::new(&peer, Window::Small, None);
        let on_demand = peer.limits.idle.map(|idle| OnDemand { idle, lasting: small.clone() });
        let large = Lane::new(&peer, Window::Large, on_demand);
        let lanes = [&small, &large].map(|lane| runtime.spawn(lane.clone().run(peer.clone())).abort_handle());
        let follows = peer.seek.clone().map(|seek| runtime.spawn(seek.follow()).abort_handle());
        let tasks = lanes.into_iter().chain(follows).collect();
        let _registration = Registration::new([small.clone(), large.clone()]);
        Arc::new(Link { small, large, to: peer.to, runtime, tasks, _registration })
    }

    /// Calls the peer. The call begins when the future is first polled, which may be on any thread; dropping it
    /// forgets the call, which the peer may still do. As many calls as [`Limits::calls`] are in flight at once, small
    /// and large ones apart; others wait for their turn.
    ///
    /// The call carries the request ID that is current when this function is called, or a new one.
    pub fn call(&self, call: Message, repeat: Repeat) -> Later<Result<Message, CallError>> {
        self.call_on(call, repeat, false)
    }

    /// As [`Link::call`], of a call whose answer is large: it goes with the large ones, so that small answers do not wait for
    /// it.
    pub fn fetch(&self, call: Message, repeat: Repeat) -> Later<Result<Message, CallError>> {
        self.call_on(call, repeat, true)
    }

    fn call_on(&self, call: Message, repeat: Repeat, is_large: bool) -> Later<Result<Message, CallError>> {
        let (head, bulk) = match call.lengths() {
            Ok(lengths) => lengths,
            Err(why) => return Box::pin(async move { Err(why.into()) }),
        };
        let lane = if head + bulk <= SMALL_MAX && !is_large { &self.small } else { &self.large };
        let (lane, began) = (lane.clone(), Instant::now());
        let request_id = RequestId::current_or_new();
        let log = CallLog { request_id, kind: call.kind, began };
        let patience = match repeat {
            Repeat::Within(span) => Patience::Until(began.checked_add(span)),
            Repeat::WhileHeard(silence) => {
                Patience::WhileHeard { lanes: [self.small.clone(), self.large.clone()], silence, began }
            }
            Repeat::UntilAnswered | Repeat::Once => Patience::Until(None),
        };
        if let Patience::Until(None) = patience {
            return Box::pin(async move {
                let sent = log.sent(&lane);
                sent.end(lane.call(call, request_id, repeat).await)
            });
        }
        let runtime = self.runtime.clone();
        Box::pin(async move {
            // A timer needs its runtime, and the polling thread may have none.
            let (late, is_late) = oneshot::channel::<()>();
            let timer = runtime.spawn(async move {
                patience.ends().await;
                drop(late);
            });
            let _timer = Timer(timer.abort_handle());
            let sent = log.sent(&lane);
            sent.end(tokio::select! {
                biased;
                answer = lane.call(call, request_id, repeat) => answer,
                _ = is_late => Err(CallError::TimedOut),
            })
        })
    }

    /// The last known address of the peer.
    pub fn address(&self) -> Option<SocketAddr> {
        *self.to.borrow()
    }

    /// Time since the peer was last heard; while connected it sends a frame about twice a second. `None` if it never was.
    pub fn heard(&self) -> Option<Duration> {
        heard([&self.small, &self.large])
    }

    /// Waits for a connection. An error says why there can be none before a certificate is exchanged: one side
    /// refuses the other's.
    pub async fn meet(&self) -> Result<(), String> {
        let (mut connected, mut mistrust) = (self.small.connected(), self.small.mistrust());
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
        transports::link_state([&self.small, &self.large])
    }

    /// Whether there is a connection now.
    pub fn connected(&self) -> watch::Receiver<bool> {
        self.small.connected()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

fn heard(lanes: [&Arc<Lane>; 2]) -> Option<Duration> {
    lanes.into_iter().filter_map(|lane| lane.heard()).min()
}

/// How long a call waits for its answer.
enum Patience {
    Until(Option<Instant>),
    WhileHeard { lanes: [Arc<Lane>; 2], silence: Duration, began: Instant },
}

impl Patience {
    /// Returns when it is over.
    async fn ends(self) {
        match self {
            Patience::Until(None) => std::future::pending().await,
            Patience::Until(Some(deadline)) => tokio::time::sleep_until(deadline.into()).await,
            Patience::WhileHeard { lanes: [small, large], silence, began } => loop {
                let silent = heard([&small, &large]).unwrap_or_else(|| began.elapsed());
                match silence.checked_sub(silent) {
                    Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
                    _ => return,
                }
            },
        }
    }
}

struct Timer(AbortHandle);

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.abort();
    }
}
