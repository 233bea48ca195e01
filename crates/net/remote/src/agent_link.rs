//! A link to an agent that connects at the first call and closes when it is idle, so that sockets and pings follow use.
//!
//! If both ends are on the storage network, calls go there first. The primary address alone decides whether the agent is alive.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use identity::{Credentials, Role};
use parking_lot::Mutex;
use request_id::RequestId;
use rpc::{BoxFuture, CallError, Limits, Link, Message, RetryPolicy, Share};
use store::{DiskId, StorageAddress};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use crate::remote_store::{SILENCE, SmallReads};
use crate::storage_link::{self, StorageLink};

/// A link closes after one whole period of this length without a call.
const IDLE: Duration = Duration::from_secs(20);

/// The expected size of an answer that is large or slow, but otherwise unknown. It selects the lanes for large calls.
pub(crate) const LARGE: usize = 68 << 10;

/// What all users of one disk share on a link.
pub(crate) struct DiskShare {
    pub calls: Arc<Share>,
    /// Held by the one put that is being sent again because the agent was busy.
    pub retry: Semaphore,
    pub small_reads: SmallReads,
}

/// An on-demand link to one agent.
pub(crate) struct AgentLink {
    me: Weak<AgentLink>,
    to: watch::Sender<Option<SocketAddr>>,
    /// Where both are needed, `open` is locked first.
    storage: Mutex<Option<StorageAddress>>,
    who: Arc<Credentials>,
    limits: Limits,
    /// Calls come from threads without a runtime too.
    runtime: Handle,
    idle: Duration,
    open: Mutex<Option<Open>>,
    disks: Mutex<Vec<(DiskId, Weak<DiskShare>)>>,
    bucket: Arc<Share>,
}

/// Each call in flight holds a clone.
#[derive(Clone)]
struct Open {
    link: Arc<Link>,
    storage: Option<Arc<StorageLink>>,
    since: Instant,
    /// Whether there was a call in the current period.
    is_used: bool,
}

impl Open {
    fn is_silent(&self) -> bool {
        self.link.heard().unwrap_or_else(|| self.since.elapsed()) > SILENCE
    }
}

impl AgentLink {
    /// A closed link to the agent at `at`. Call it in the tokio runtime that is to run its connections.
    pub(crate) fn new(at: SocketAddr, who: Arc<Credentials>, limits: Limits) -> Arc<AgentLink> {
        AgentLink::closing_after(IDLE, at, who, limits)
    }

    /// As [`AgentLink::new`], with another idle period.
    pub(crate) fn closing_after(
        idle: Duration,
        at: SocketAddr,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Arc<AgentLink> {
        Arc::new_cyclic(|me| AgentLink {
            me: Weak::clone(me),
            to: watch::Sender::new(Some(at)),
            storage: Mutex::default(),
            who,
            limits: limits.for_disks(),
            runtime: Handle::current(),
            idle,
            open: Mutex::default(),
            disks: Mutex::default(),
            bucket: Arc::default(),
        })
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        *self.to.borrow()
    }

    pub(crate) fn set_address(&self, at: SocketAddr) {
        self.to.send_if_modified(|now| now.replace(at) != Some(at));
    }

    pub(crate) fn storage(&self) -> Option<StorageAddress> {
        *self.storage.lock()
    }

    /// Sets the agent's address on the storage network. Calls in flight keep their route.
    pub(crate) fn set_storage(&self, address: Option<StorageAddress>) {
        let before = std::mem::replace(&mut *self.storage.lock(), address);
        if before != address
            && let Some(open) = &mut *self.open.lock()
        {
            self.update_storage_link(open);
        }
    }

    /// Opens or closes the link over the storage network, after either end has joined or left that network.
    fn update_storage_link(&self, open: &mut Open) {
        let wanted = self.storage().filter(storage_link::is_attached);
        if wanted != open.storage.as_ref().map(|link| link.address) {
            let (_entered, who) = (self.runtime.enter(), Arc::clone(&self.who));
            open.storage = wanted
                .map(|address| Arc::new(StorageLink::open(address, &open.link, who, self.limits.clone())));
        }
    }

    /// Whether the agent was called and has not been heard for [`SILENCE`]. Such a link stays open and keeps reconnecting, so
    /// that only the first call waits for a dead agent, and its return is noticed.
    pub(crate) fn is_silent(&self) -> bool {
        self.open.lock().as_ref().is_some_and(Open::is_silent)
    }

    /// Replaces a silent link, because the agent is known to be back. Calls would otherwise fail until the link's backoff ends.
    pub(crate) fn forget_silence(&self) {
        if let Some(open) = self.open.lock().as_mut().filter(|open| open.is_silent()) {
            *open = self.new_link();
        }
    }

    /// Whether it is open and has reached the agent, so that its pings show since when the agent has been silent.
    pub(crate) fn was_heard(&self) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.link.heard().is_some())
    }

    /// Sends an idempotent call, and repeats it for as long as the agent is heard. `is_large`: whether a large answer is expected.
    pub(crate) fn call(&self, call: Message, is_large: bool) -> BoxFuture<Result<Message, CallError>> {
        self.transfer(call, if is_large { LARGE } else { 0 }, None)
    }

    /// As [`AgentLink::call`], for a read from the bucket. It counts against the bucket's share of the link.
    pub(crate) fn read_bucket(
        &self,
        call: Message,
        answer_bytes: usize,
    ) -> BoxFuture<Result<Message, CallError>> {
        self.transfer(call, answer_bytes.max(LARGE), Some(Arc::clone(&self.bucket)))
    }

    /// The part of this link that the reads and puts of `disk` may use.
    pub(crate) fn share_of(&self, disk: DiskId) -> Arc<DiskShare> {
        let mut disks = self.disks.lock();
        let known = disks.iter().filter(|(id, _)| *id == disk).find_map(|(_, share)| share.upgrade());
        known.unwrap_or_else(|| {
            let (calls, small_reads) = Default::default();
            let share = Arc::new(DiskShare { calls, retry: Semaphore::new(1), small_reads });
            disks.retain(|(_, share)| share.strong_count() > 0);
            disks.push((disk, Arc::downgrade(&share)));
            share
        })
    }

    /// Starts a task, also from a thread without a runtime.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Sleeps, also on a thread without a runtime.
    pub(crate) async fn sleep(&self, span: Duration) {
        let _ = self.runtime.spawn(async move { tokio::time::sleep(span).await }).await;
    }

    /// As [`AgentLink::call`], with the arguments of [`Link::transfer`].
    pub(crate) fn transfer(
        &self,
        call: Message,
        answer_bytes: usize,
        share: Option<Arc<Share>>,
    ) -> BoxFuture<Result<Message, CallError>> {
        let Some(open) = self.connect() else {
            return Box::pin(std::future::ready(Err(CallError::TimedOut)));
        };
        let retry = RetryPolicy::WhileHeard(SILENCE);
        let Some(storage) = open.storage.as_ref().filter(|storage| storage.works()) else {
            let answer = open.link.transfer(call, retry, answer_bytes, share);
            return Box::pin(async move {
                let _in_flight = open;
                answer.await
            });
        };
        let copy = Message { kind: call.kind, head: call.head.clone(), bulk: call.bulk.clone() };
        let (request_id, volume) = (RequestId::current_or_new(), budget::current_volume());
        let answer = request_id.during(|| storage.transfer(copy, answer_bytes, share.clone()));
        Box::pin(async move {
            // A refusal is retried too: another agent may have answered at the storage address.
            match answer.await {
                Err(_) if !open.is_silent() => {}
                answer => return answer,
            }
            let send = || request_id.during(|| open.link.transfer(call, retry, answer_bytes, share));
            budget::with_volume(volume, send).await
        })
    }

    /// The open link; `None` while the agent is silent.
    fn connect(&self) -> Option<Open> {
        let mut open = self.open.lock();
        let open = open.get_or_insert_with(|| {
            self.spawn(close_when_idle(Weak::clone(&self.me), self.idle));
            self.new_link()
        });
        open.is_used = true;
        (!open.is_silent()).then(|| open.clone())
    }

    fn new_link(&self) -> Open {
        let _entered = self.runtime.enter();
        let link = Link::new(self.to.subscribe(), Role::Agent, Arc::clone(&self.who), self.limits.clone());
        let mut open = Open { link, storage: None, since: Instant::now(), is_used: true };
        self.update_storage_link(&mut open);
        open
    }

    /// Ends a period, and returns whether that has closed the link.
    fn end_period(&self) -> bool {
        let is_idle = |open: &mut Open| {
            self.update_storage_link(open);
            // A broken storage link stays open, so that only the first call waits for it.
            let is_broken = open.storage.as_ref().is_some_and(|storage| !storage.works());
            let is_busy = is_broken || Arc::strong_count(&open.link) > 1;
            !std::mem::replace(&mut open.is_used, is_busy) && !is_busy && !open.is_silent()
        };
        self.open.lock().take_if(is_idle).is_some()
    }

    #[cfg(test)]
    pub(crate) fn has_storage_link(&self) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.storage.is_some())
    }

    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        self.open.lock().is_some()
    }
}

async fn close_when_idle(link: Weak<AgentLink>, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        if link.upgrade().is_none_or(|link| link.end_period()) {
            return;
        }
    }
}
