//! The lanes of a link, and the choice among them.
//!
//! One connection is limited by one core's TLS, and often by one path through the network. So a large call takes the lane with
//! the fewest bytes in flight, and while even that lane has a backlog, one more is opened. An extra lane gets calls only once it
//! is connected. It never reconnects: when it is idle or lost, it ends, and its calls move to another lane.
//!
//! A call stays on its lane, so a burst would queue up on the first one. Its calls therefore wait briefly for the next lane.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rdma::Window;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use crate::lane::{Kind, Lane, Load, Origin};
use crate::message::{CallError, Message, RetryPolicy, SMALL_MAX};
use crate::patience::Task;
use crate::peer::Peer;
use crate::share::{Admitted, Share};

/// A lane has a backlog from this many bytes of calls and expected answers.
const BACKLOG: usize = 2 << 20;

/// The longest total time that a call waits for new lanes instead of joining a backlog.
const LANE_WAIT: Duration = Duration::from_millis(250);

/// The most extra lanes of a link. With this many, all lanes have a backlog only when a [`Share`] is full.
const EXTRA_MAX: usize = Share::BYTES / BACKLOG - 1;

/// The extra lanes allowed even to a process with few threads, for networks that limit each connection's rate.
const EXTRA_OF_FEW_THREADS: usize = 8;

/// The extra lanes of all clients of one server. It is half of the default of [`Limits::connections`](crate::Limits).
const EXTRA_OF_ALL: usize = 2048;

/// How many extra connections each link may open under load; none by default. Clones share the number.
#[derive(Clone, Debug, Default)]
pub struct ExtraLanes(Arc<AtomicUsize>);

impl ExtraLanes {
    /// A limit of `count`, at most 15.
    pub fn at_most(count: usize) -> ExtraLanes {
        ExtraLanes(Arc::new(count.min(EXTRA_MAX).into()))
    }

    /// Sets the limit so that this many clients together leave room for everyone's first two connections.
    pub fn set_clients(&self, clients: u32) {
        self.0.store(extra_limit(clients, budget::sizing().threads), Ordering::Relaxed);
    }

    /// The current limit.
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

fn extra_limit(clients: u32, threads: usize) -> usize {
    (EXTRA_OF_ALL / clients.max(1) as usize).min(threads.clamp(EXTRA_OF_FEW_THREADS, EXTRA_MAX))
}

pub(crate) struct Lanes {
    pub small: Arc<Lane>,
    pub large: Arc<Lane>,
    pub runtime: Handle,
    peer: Peer,
    /// Oldest first; `None` once the link is closed.
    extra: Mutex<Option<Vec<Extra>>>,
}

struct Extra {
    lane: Arc<Lane>,
    task: AbortHandle,
    opened: Instant,
}

impl Lanes {
    /// The lanes of a new link. The caller runs `small` and `large`.
    pub(crate) fn new(peer: &Peer) -> Arc<Lanes> {
        let small = Lane::new(peer, Window::Small, Kind::Lasting, Arc::default());
        let on_demand = |idle| Kind::OnDemand { idle, lasting: small.clone() };
        let kind = peer.limits.idle.map_or(Kind::Lasting, on_demand);
        let large = Lane::new(peer, Window::Large, kind, small.traffic.clone());
        let (runtime, extra) = (Handle::current(), Mutex::new(Some(Vec::new())));
        Arc::new(Lanes { small, large, runtime, peer: peer.clone(), extra })
    }

    /// Ends the extra lanes, and opens no more.
    pub(crate) fn close(&self) {
        let extra = self.extra.lock().take();
        extra.iter().flatten().for_each(|extra| extra.task.abort());
    }

    /// The number of open TCP connections.
    pub(crate) fn connections(&self) -> usize {
        let extra = self.extra.lock();
        let extra = extra.iter().flatten().map(|extra| &extra.lane);
        extra.chain([&self.small, &self.large]).filter(|lane| lane.is_connected()).count()
    }

    /// Time since the peer was last heard on a lane that outlives its connections.
    pub(crate) fn heard(&self) -> Option<Duration> {
        [&self.small, &self.large].into_iter().filter_map(|lane| lane.heard()).min()
    }

    /// Makes a call that moves `bytes`, once `share` has room for it.
    ///
    /// A caller may stop polling for long, as a buffered stream does, and must not keep the share from the others meanwhile. So a
    /// call runs as a task if it has to wait for the share, or keeps its part for a retry on another lane.
    pub(crate) async fn call(
        self: Arc<Self>,
        message: Arc<Message>,
        origin: Origin,
        repeat: RetryPolicy,
        bytes: usize,
        share: Option<Arc<Share>>,
    ) -> Result<Message, CallError> {
        let Some(share) = share else {
            return self.call_admitted(message, origin, repeat, bytes, None).await;
        };
        if bytes <= SMALL_MAX
            && let Some(admitted) = share.try_admit_small(origin.volume)
        {
            return self.small.call(message, origin, repeat, None, Some(Arc::new(admitted))).await;
        }
        let lanes = Arc::clone(&self);
        let task = self.runtime.spawn(async move {
            let admitted = Some(Arc::new(share.admit(origin.volume, bytes).await));
            lanes.call_admitted(message, origin, repeat, bytes, admitted).await
        });
        let _task = Task(task.abort_handle());
        task.await.unwrap_or(Err(CallError::Lost))
    }

    /// Makes a call on the lane for small calls, or on one of those for large ones.
    async fn call_admitted(
        &self,
        message: Arc<Message>,
        origin: Origin,
        repeat: RetryPolicy,
        bytes: usize,
        admitted: Option<Arc<Admitted>>,
    ) -> Result<Message, CallError> {
        if bytes <= SMALL_MAX {
            return self.small.call(message, origin, repeat, None, admitted).await;
        }
        let load =
            if repeat.survives_loss() { self.assign(bytes).await } else { Load::new(&self.large, bytes) };
        let lane = load.lane();
        let answer = lane.call(message.clone(), origin, repeat, Some(load), admitted.clone()).await;
        match answer {
            Err(first @ (CallError::Lost | CallError::NotSent)) if lane.is_extra() => {
                let load = Some(Load::new(&self.large, bytes));
                let again = self.large.call(message, origin, repeat, load, admitted).await;
                // The link was closed. Only the first lane knows whether the call was sent.
                again.map_err(|why| if why == CallError::NotSent { first } else { why })
            }
            answer => answer,
        }
    }

    /// Adds `bytes` to a lane without a backlog if there is one soon, and otherwise to the least loaded one.
    async fn assign(&self, bytes: usize) -> Load {
        let deadline = Instant::now() + LANE_WAIT;
        loop {
            let (load, connecting) = self.choose(bytes);
            let Some(lane) = connecting.filter(|_| Instant::now() < deadline) else { return load };
            drop(load);
            let mut connected = lane.connected();
            // Calls are also polled on threads without a runtime.
            let wait = {
                let _entered = self.runtime.enter();
                timeout_at(deadline, connected.wait_for(|connected| *connected))
            };
            drop(wait.await);
        }
    }

    /// Adds `bytes` to the least loaded lane, and opens another if they all have a backlog. In that case it also returns the lane
    /// that is about to connect.
    fn choose(&self, bytes: usize) -> (Load, Option<Arc<Lane>>) {
        let mut extra = self.extra.lock();
        let (Some(extra), Some(idle)) = (extra.as_mut(), self.peer.limits.idle) else {
            return (Load::new(&self.large, bytes), None);
        };
        extra.retain(|extra| !extra.task.is_finished());
        let (limit, needs_rdma) = (self.peer.limits.extra_lanes.get(), self.large.has_rdma());
        let is_usable = |lane: &&Arc<Lane>| lane.is_connected() && (!needs_rdma || lane.has_rdma());
        // Ties go to the oldest lane, so that the newest become idle first. So do those above a lowered limit.
        let (mut least, mut usable) = (&self.large, 0);
        for lane in extra.iter().take(limit).map(|extra| &extra.lane).filter(is_usable) {
            usable += 1;
            if lane.load() < least.load() {
                least = lane;
            }
        }
        let (has_backlog, load) = (least.load() >= BACKLOG, Load::new(least, bytes));
        // Open one lane at a time: a lane that is still connecting, or was refused, blocks the next.
        if has_backlog && usable == extra.len() && usable < limit && self.large.is_connected() {
            let kind = Kind::Extra { idle, first: self.large.clone() };
            let lane = Lane::new(&self.peer, Window::Large, kind, self.small.traffic.clone());
            let task = self.runtime.spawn(lane.clone().run_extra(self.peer.clone())).abort_handle();
            extra.push(Extra { lane, task, opened: Instant::now() });
        }
        let newest = extra.last().filter(|extra| extra.opened.elapsed() < LANE_WAIT).map(|extra| &extra.lane);
        let awaited = has_backlog && usable < limit;
        let connecting = [&self.large].into_iter().chain(newest).find(|lane| awaited && !lane.is_connected());
        (load, connecting.cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::{ExtraLanes, extra_limit};

    #[test]
    fn many_threads_get_more_extra_lanes_and_many_clients_fewer() {
        assert_eq!([2, 8, 12, 16, 64].map(|threads| extra_limit(0, threads)), [8, 8, 12, 15, 15]);
        let lanes = ExtraLanes::default();
        for (clients, expected) in [(256, 8), (257, 7), (1_000, 2), (2_048, 1), (2_049, 0)] {
            lanes.clone().set_clients(clients);
            assert_eq!(lanes.get(), expected, "{clients} clients");
        }
    }
}
