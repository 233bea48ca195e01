//! Lets a dying process exit from a shared mount during an outage.
//!
//! Closes and lock calls need the metadata service, and no signal ends the wait for their replies. So a dying caller is answered after
//! a while, and its request goes on. Later requests that depend on the file's locks wait for it: a close must release what it is
//! granted, and the kernel gives the ID of a dead lock owner to the next process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use types::{Backoff, Errno, Ino};
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome};

/// How long the first dying caller waits. That outlasts an election, so other nodes still find the locks of an exited process free.
const PATIENCE: Duration = Duration::from_secs(8);

/// The first and the longest interval at which the caller of a waiting request is checked.
const LOOK_FIRST: Duration = Duration::from_millis(10);
const LOOK_MAX: Duration = Duration::from_secs(1);

/// The most requests that go on after their replies. Further ones wait.
const UNFINISHED_MAX: usize = 65_536;

/// The requests of dying callers that were answered early, and still run.
pub(super) struct DyingCallers {
    /// Each with its file and its request ID.
    unfinished: Mutex<BTreeSet<(Ino, u64)>>,
    /// Their number, so that other requests need no lock.
    count: AtomicUsize,
    is_dying: fn(u32) -> bool,
}

impl DyingCallers {
    /// `is_dying` tells whether a thread is killed, or exits.
    pub(super) fn new(is_dying: fn(u32) -> bool) -> Arc<DyingCallers> {
        Arc::new(DyingCallers { unfinished: Mutex::default(), count: AtomicUsize::new(0), is_dying })
    }

    /// Starts an operation on the filesystem.
    pub(super) fn handle(self: &Arc<Self>, filesystem: Arc<dyn Filesystem>, op: Op, ctx: Ctx) -> OpFuture {
        let (ino, early) = match op {
            Op::Flush { ino, .. } | Op::Unlock { ino, .. } => (ino, Ok(Outcome::Done)),
            Op::SetLock { ino, .. } => (ino, Err(Errno::EINTR)),
            Op::GetLock { ino, .. } | Op::Release { ino, .. } => {
                return self.in_order(ino, filesystem, op, ctx);
            }
            op => return filesystem.handle(op, ctx),
        };
        let (callers, mut work) = (Arc::clone(self), self.in_order(ino, Arc::clone(&filesystem), op, ctx));
        Box::pin(async move {
            if let Some(result) = callers.wait_while_wanted(ctx.pid, &mut work).await {
                return result;
            }
            callers.change(|unfinished| unfinished.insert((ino, ctx.unique)));
            let wants_lock = early.is_err();
            tokio::spawn(async move {
                // Nobody else repeats the interrupt of an answered request, and the filesystem misses one that comes too early.
                while timeout(LOOK_MAX, &mut work).await.is_err() {
                    if wants_lock {
                        filesystem.interrupt(ctx.unique, true);
                    }
                }
                callers.change(|unfinished| unfinished.remove(&(ino, ctx.unique)));
            });
            early
        })
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<(Ino, u64)>) -> bool) {
        let mut unfinished = self.unfinished.lock();
        change(&mut unfinished);
        self.count.store(unfinished.len(), Ordering::SeqCst);
    }

    /// Starts an operation once the file's present unfinished requests have ended.
    fn in_order(self: &Arc<Self>, ino: Ino, filesystem: Arc<dyn Filesystem>, op: Op, ctx: Ctx) -> OpFuture {
        let mut earlier = match self.count() {
            0 => Vec::new(),
            _ => Vec::from_iter(self.unfinished.lock().range((ino, 0)..=(ino, u64::MAX)).copied()),
        };
        if earlier.is_empty() {
            return filesystem.handle(op, ctx);
        }
        let callers = Arc::clone(self);
        Box::pin(async move {
            let mut backoff = Backoff::new(LOOK_FIRST, LOOK_MAX);
            while !earlier.is_empty() {
                sleep(backoff.next_pause()).await;
                let unfinished = callers.unfinished.lock();
                earlier.retain(|request| unfinished.contains(request));
            }
            filesystem.handle(op, ctx).await
        })
    }

    /// The result of `work`; `None` if its caller is dying, and should wait no longer.
    async fn wait_while_wanted(&self, pid: u32, work: &mut OpFuture) -> Option<Result<Outcome, Errno>> {
        let (mut backoff, mut dying_since) = (Backoff::new(LOOK_FIRST, LOOK_MAX), None);
        loop {
            if let Ok(result) = timeout(backoff.next_pause(), &mut *work).await {
                return Some(result);
            }
            if dying_since.is_none() && (self.is_dying)(pid) {
                dying_since = Some(Instant::now());
            }
            // A process closes its files one after the other, and only the first close waits.
            let patience = if self.count() == 0 { PATIENCE } else { Duration::ZERO };
            if self.count() < UNFINISHED_MAX && dying_since.is_some_and(|since| since.elapsed() >= patience) {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use namespace::{Lock, LockKind, LockOwner, LockRange};
    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;
    use vfs::Handle;

    use super::*;

    const DYING: u32 = 1;
    const ALIVE: u32 = 2;

    /// Requests end when it has a permit.
    struct Outage {
        permits: Semaphore,
        begun: Mutex<Vec<u64>>,
        interrupted: Mutex<BTreeSet<u64>>,
    }

    impl Filesystem for Outage {
        fn handle(self: Arc<Self>, _: Op, ctx: Ctx) -> OpFuture {
            self.begun.lock().push(ctx.unique);
            Box::pin(async move {
                drop(self.permits.acquire().await);
                Ok(Outcome::Done)
            })
        }

        fn interrupt(&self, unique: u64, _: bool) -> Option<Result<Outcome, Errno>> {
            self.interrupted.lock().insert(unique);
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dying_caller_is_answered_and_its_requests_still_precede_later_ones() {
        let (begun, interrupted) = Default::default();
        let outage = Arc::new(Outage { permits: Semaphore::new(0), begun, interrupted });
        let callers = DyingCallers::new(|pid| pid == DYING);
        let call = |unique, op, pid| {
            tokio::spawn(callers.handle(outage.clone(), op, Ctx { unique, pid, ..crate::server::internal() }))
        };
        let close = |ino| Op::Flush { ino: Ino(ino), handle: Handle(0), owner: 1 };
        let (owner, range) =
            (LockOwner { kind: LockKind::Record, id: 1 }, LockRange { start: 0, last: 9, exclusive: true });
        let lock =
            || Op::SetLock { ino: Ino(7), lock: Lock { owner, range, pid: 1, handle: 0 }, waits: true };

        let (first, alive) = (call(1, lock(), DYING), call(2, close(8), ALIVE));
        sleep(PATIENCE).await;
        assert!(!first.is_finished(), "an election must not end it");
        assert_eq!(first.await.expect("no panic"), Err(Errno::EINTR));
        let closed = timeout(2 * LOOK_FIRST, call(3, close(7), DYING)).await.expect("no second wait");
        assert_eq!(closed.expect("no panic"), Ok(Outcome::Done));
        let waiting = [alive, call(4, lock(), ALIVE), call(5, close(9), ALIVE)];
        sleep(2 * PATIENCE).await;
        assert!(!waiting.iter().any(JoinHandle::is_finished));
        assert_eq!(*outage.begun.lock(), [1, 2, 5]);
        assert_eq!(*outage.interrupted.lock(), BTreeSet::from([1]));

        outage.permits.add_permits(1);
        for call in waiting {
            assert_eq!(call.await.expect("no panic"), Ok(Outcome::Done));
        }
        assert_eq!((callers.count(), &outage.begun.lock()[..]), (0, &[1, 2, 5, 3, 4][..]));
    }
}
