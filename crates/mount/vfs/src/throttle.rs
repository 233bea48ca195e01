//! Holds a mount to its share of the volume's limits.
//!
//! A protocol adapter gets a [`Ticket`] for each request, and waits for it before it runs the request. So a waiting request has not
//! begun, and holds no lock of the engine. It may hold locks of the kernel, though. Work that others depend on, and that may need
//! those locks, therefore takes a [`Waiver`].
//!
//! Each limit has a [`TokenBucket`] and a queue, which is a fair mutex. Only the first request of a queue has a timer.
//!
//! | module | has |
//! |---|---|
//! | `ticket` | what each operation costs, and its way through the queues |
//! | `runs` | adjacent buffered writes, which count as one operation |
//! | `speculative` | how cache fills and wasted read-ahead pay |
//! | `waivers` | which requests pass for work that others wait for |
//! | `deferred` | how write-back pays that has passed for a lock |

mod deferred;
mod runs;
mod speculative;
#[cfg(test)]
mod tests;
mod ticket;
mod waivers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use budget::{ThrottleStats, TokenBucket};
use namespace::{Demand, LimitShares};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use types::VolumeOptions;
use types::limits::{LimitKind, Limits};

use self::deferred::Deferred;
use self::runs::Runs;
pub use self::ticket::Ticket;
pub use self::waivers::Waiver;
use self::waivers::Waivers;
use crate::in_flight::InFlight;
use crate::vfs::Vfs;

/// The limits of one mount, and the requests that wait for them.
pub struct Throttle {
    /// The only thing that a request reads if the volume has no limit.
    is_limited: AtomicBool,
    state: Mutex<State>,
    /// The first waiting request of each limit holds its mutex.
    queues: [tokio::sync::Mutex<()>; 3],
    /// Held by background work while it waits, so that it has only one place in the queues.
    background: tokio::sync::Mutex<()>,
    /// Makes the first requests look at their buckets again.
    changed: Notify,
    /// There is a new waiver or pass.
    waived: Notify,
    /// A queue is no longer empty.
    queued: Notify,
    write_backs: InFlight,
    created: Instant,
}

#[derive(Default)]
struct State {
    /// In the order of [`LimitKind::ALL`].
    buckets: [TokenBucket; 3],
    /// The last shares from the leader.
    shares: Option<LimitShares>,
    waivers: Waivers,
    deferred: Deferred,
    runs: Runs,
    /// The bytes of wasted read-ahead that have been charged, or arose without a limit.
    wasted: u64,
}

impl State {
    fn bucket(&mut self, kind: LimitKind) -> &mut TokenBucket {
        &mut self.buckets[kind as usize]
    }

    fn waiting(&self) -> u64 {
        self.buckets.iter().map(|bucket| u64::from(bucket.waiting())).sum()
    }
}

/// Counts a request as waiting, until this is dropped.
struct Waiting<'a>(&'a Throttle, LimitKind);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state().bucket(self.1).leave();
    }
}

impl Default for Throttle {
    fn default() -> Throttle {
        let (is_limited, state, queues, background, changed, waived, queued, write_backs) =
            Default::default();
        Throttle {
            is_limited,
            state,
            queues,
            background,
            changed,
            waived,
            queued,
            write_backs,
            created: Instant::now(),
        }
    }
}

impl Throttle {
    /// The throttle, if the volume has a limit.
    pub fn if_limited(self: &Arc<Self>) -> Option<Arc<Throttle>> {
        self.is_limited.load(Ordering::Relaxed).then(|| Arc::clone(self))
    }

    /// The write-backs of mapped pages, by node ID. One counts while it has a ticket, and a shared mount adds those that it serves.
    pub fn write_backs(&self) -> &InFlight {
        &self.write_backs
    }

    /// Applies the limits of a volume, also to the requests that are waiting.
    pub fn follow(&self, options: &VolumeOptions) {
        let mut limits = options.limits();
        // The users of a block volume see no names, so this limit would delay only the driver that attaches it.
        limits.metadata_ops.take_if(|_| options.is_block());
        let mut state = self.state();
        LimitKind::ALL.into_iter().for_each(|kind| state.bucket(kind).set_limit(limits.get(kind)));
        self.is_limited.store(!limits.is_unlimited(), Ordering::Relaxed);
        self.changed.notify_waiters();
    }

    /// Takes back the payment for a read of `bytes` that has caused no work outside this mount.
    pub(crate) fn refund_read(&self, bytes: u64) {
        if self.is_limited.load(Ordering::Relaxed) {
            let mut state = self.state();
            state.bucket(LimitKind::Bytes).correct(bytes, 0);
            state.bucket(LimitKind::Iops).correct(1, 0);
            self.changed.notify_waiters();
        }
    }

    /// The mount's report to the leader. It covers the time since the last one.
    pub fn demand(&self) -> Demand {
        let mut state = self.state();
        Demand { wanted: state.buckets.each_mut().map(TokenBucket::demand).into(), held: state.shares }
    }

    /// Applies the leader's answer. Before the first one, the mount has the whole limits.
    pub fn set_shares(&self, shares: LimitShares) {
        let mut state = self.state();
        state.shares = Some(shares);
        for (bucket, share) in state.buckets.iter_mut().zip(<[u32; 3]>::from(shares)) {
            bucket.set_share(share);
        }
        self.changed.notify_waiters();
    }

    /// Resolves when a request is waiting. Cancel safe.
    pub async fn until_waiting(&self) {
        let queued = self.queued.notified();
        if self.state().waiting() == 0 {
            queued.await;
        }
    }

    /// The limits, and how much they have delayed this mount.
    pub fn stats(&self) -> ThrottleStats {
        let mut state = self.state();
        ThrottleStats {
            limits: Limits::from_fn(|kind| state.bucket(kind).limit()),
            share: Limits::from_fn(|kind| state.bucket(kind).own_limit()),
            throttled: state.buckets.each_ref().map(TokenBucket::throttled),
            waiting: state.waiting(),
        }
    }

    /// The state, with its buckets at the present time.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let now = self.created.elapsed();
        state.buckets.iter_mut().for_each(|bucket| bucket.advance(now));
        state
    }

    /// Waits in the queue of one limit, and pays. Cancel safe.
    async fn take(&self, kind: LimitKind, cost: u64) {
        let _waiting = {
            let mut state = self.state();
            if state.bucket(kind).try_take(cost) {
                return;
            }
            if state.waiting() == 0 {
                self.queued.notify_waiters();
            }
            state.bucket(kind).join();
            Waiting(self, kind)
        };
        let _first = self.queues[kind as usize].lock().await;
        loop {
            // Before the state is read, so that no change is missed.
            let changed = self.changed.notified();
            let Err(wait) = self.state().bucket(kind).take(cost) else { return };
            let _ = timeout(wait, changed).await;
        }
    }
}

impl Vfs {
    /// The limits of this mount. [`Vfs::handle`] does not apply them.
    pub fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }
}
