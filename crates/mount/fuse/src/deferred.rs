//! A stand-in for a filesystem that is not open yet. It keeps the requests, and later passes them on in their order.
//!
//! That lets an engine read a mount's requests while it waits for the metadata service. It must, in order to release killed callers
//! and to drop the kernel's caches.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;
use tokio::time::timeout;
use types::{Errno, Ino};
use vfs::{Ctx, Filesystem, Kernel, Op, OpFuture, Outcome, StaleKernelState, Throttle};

/// How long a close waits on an exclusive mount. It could only report an earlier error, as the next sync will, and its caller cannot be killed.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// A filesystem whose calls wait until [`Deferred::open`] or [`Deferred::fail`].
#[derive(Default)]
pub struct Deferred {
    /// Whether closes release locks, as on a shared mount, so that none may be dropped.
    has_locks: bool,
    inner: OnceLock<Arc<dyn Filesystem>>,
    queue: Mutex<VecDeque<Call>>,
    /// Set under the queue's lock, when `inner` has got all earlier calls.
    is_open: AtomicBool,
    opened: Condvar,
}

/// A call of [`Filesystem`] whose order matters.
enum Call {
    Attach(Weak<dyn Kernel>),
    Handle(Op, Ctx, oneshot::Sender<OpFuture>),
    Answered(u64),
    ResendsEnded(Vec<u64>),
}

impl Call {
    fn make(self, inner: &Arc<dyn Filesystem>) {
        match self {
            Call::Attach(kernel) => inner.attach(kernel),
            Call::Handle(op, ctx, begun) => {
                let mut work = Arc::clone(inner).handle(op, ctx);
                if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    work = Box::pin(ready(result));
                }
                // The receiver is gone only when the runtime shuts down.
                let _ = begun.send(work);
            }
            Call::Answered(unique) => inner.answered(unique),
            Call::ResendsEnded(running) => inner.resends_ended(&running),
        }
    }
}

/// The filesystem of a mount that cannot be opened.
struct Failed;

impl Filesystem for Failed {
    fn handle(self: Arc<Self>, _: Op, _: Ctx) -> OpFuture {
        Box::pin(ready(Err(Errno::EIO)))
    }
}

impl Deferred {
    /// For a mount that `is_shared`, or an exclusive one.
    pub fn new(is_shared: bool) -> Deferred {
        Deferred { has_locks: is_shared, ..Deferred::default() }
    }

    /// Passes all calls on to `inner`. Call it at most once, within the runtime.
    pub fn open(&self, inner: Arc<dyn Filesystem>) {
        let inner = self.inner.get_or_init(|| inner);
        let next = || {
            let mut queue = self.queue.lock();
            self.is_open.store(queue.is_empty(), Ordering::Release);
            queue.pop_front()
        };
        std::iter::from_fn(next).for_each(|call| call.make(inner));
        self.opened.notify_all();
    }

    /// Like [`Deferred::open`], but all operations fail with `EIO`.
    pub fn fail(&self) {
        self.open(Arc::new(Failed));
    }

    fn opened(&self) -> Option<&Arc<dyn Filesystem>> {
        self.inner.get().filter(|_| self.is_open.load(Ordering::Acquire))
    }

    /// Removes a waiting operation. Returns whether there was one.
    fn withdraw(&self, unique: u64) -> bool {
        let mut queue = self.queue.lock();
        let at =
            queue.iter().position(|call| matches!(call, Call::Handle(_, ctx, _) if ctx.unique == unique));
        at.and_then(|at| queue.remove(at)).is_some()
    }

    fn make_in_turn(&self, call: Call) {
        let mut queue = self.queue.lock();
        match self.opened() {
            Some(inner) => {
                drop(queue);
                call.make(inner);
            }
            None => queue.push_back(call),
        }
    }
}

impl Filesystem for Deferred {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        if let Some(inner) = self.opened() {
            return Arc::clone(inner).handle(op, ctx);
        }
        let (begun, mut work) = oneshot::channel();
        let may_be_dropped = !self.has_locks && matches!(op, Op::Flush { .. });
        self.make_in_turn(Call::Handle(op, ctx, begun));
        Box::pin(async move {
            if may_be_dropped {
                match timeout(CLOSE_WAIT, &mut work).await {
                    Ok(Ok(work)) => return work.await,
                    Ok(Err(_)) => return Ok(Outcome::Done),
                    Err(_) if self.withdraw(ctx.unique) => return Ok(Outcome::Done),
                    Err(_) => {}
                }
            }
            work.await.map_err(|_| Errno::EINTR)?.await
        })
    }

    fn attach(&self, kernel: Weak<dyn Kernel>) {
        self.make_in_turn(Call::Attach(kernel));
    }

    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.opened()?.throttle()
    }

    fn answered(&self, unique: u64) {
        // Without the queue's lock once it is open, because every change of the mount comes here.
        match self.opened() {
            Some(inner) => inner.answered(unique),
            None => self.make_in_turn(Call::Answered(unique)),
        }
    }

    fn replied(&self, ctx: Ctx) {
        self.inner.get().inspect(|inner| inner.replied(ctx));
    }

    fn resends_ended(&self, running: &[u64]) {
        self.make_in_turn(Call::ResendsEnded(running.to_vec()));
    }

    /// Blocks until the filesystem is open.
    fn stale_kernel_state(&self) -> StaleKernelState {
        self.opened.wait_while(&mut self.queue.lock(), |_| self.opened().is_none());
        self.opened().map(|inner| inner.stale_kernel_state()).unwrap_or_default()
    }

    fn atime_moved(&self, ino: Ino) -> bool {
        self.opened().is_some_and(|inner| inner.atime_moved(ino))
    }

    fn may_be_mapped(&self, ino: Ino) -> bool {
        self.opened().is_none_or(|inner| inner.may_be_mapped(ino))
    }

    fn mapped(&self) -> Vec<Ino> {
        self.opened().map(|inner| inner.mapped()).unwrap_or_default()
    }

    fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        if let Some(inner) = self.opened() {
            return inner.interrupt(unique, is_killed);
        }
        // A resent request may have taken effect. The kernel gives those up with `EINTR` too while no engine runs, and
        // `stale_kernel_state` corrects its caches.
        if is_killed {
            self.withdraw(unique);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Log(Mutex<Vec<String>>);

    impl Filesystem for Log {
        fn handle(self: Arc<Self>, _: Op, ctx: Ctx) -> OpFuture {
            Box::pin(async move {
                self.0.lock().push(format!("run {}", ctx.unique));
                Ok(Outcome::Done)
            })
        }

        fn resends_ended(&self, running: &[u64]) {
            self.0.lock().push(format!("resent {running:?}"));
        }
    }

    fn call(deferred: &Arc<Deferred>, unique: u64, resent: bool) -> OpFuture {
        Arc::clone(deferred).handle(Op::SyncFs, Ctx { unique, resent, ..crate::server::internal() })
    }

    #[tokio::test]
    async fn calls_begin_in_their_order_unless_their_callers_were_killed_first() {
        let (deferred, log) = (Arc::new(Deferred::default()), Arc::new(Log::default()));
        let [resent, killed_resent] = [2, 3].map(|unique| call(&deferred, unique, true));
        deferred.resends_ended(&[2, 3]);
        let [killed, signaled] = [4, 6].map(|unique| call(&deferred, unique, false));
        for (unique, is_killed) in [(2, false), (3, true), (4, true), (6, false)] {
            deferred.interrupt(unique, is_killed);
        }
        assert_eq!([killed_resent.await, killed.await], [Err(Errno::EINTR), Err(Errno::EINTR)]);
        deferred.open(log.clone());
        assert_eq!(*log.0.lock(), ["run 2", "resent [2, 3]", "run 6"]);
        for work in [signaled, resent, call(&deferred, 8, false)] {
            assert_eq!(work.await, Ok(Outcome::Done));
        }
    }

    #[tokio::test]
    async fn a_close_does_not_wait_for_the_filesystem() {
        let (deferred, log) = (Arc::new(Deferred::default()), Arc::new(Log::default()));
        let close = Op::Flush { ino: Ino(7), handle: vfs::Handle(0), owner: 1 };
        assert_eq!(Arc::clone(&deferred).handle(close, crate::server::internal()).await, Ok(Outcome::Done));
        deferred.open(log.clone());
        assert!(log.0.lock().is_empty(), "it must not use up the report of an error");
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_that_releases_locks_is_never_dropped() {
        let (deferred, log) = (Arc::new(Deferred::new(true)), Arc::new(Log::default()));
        let close = Op::Flush { ino: Ino(7), handle: vfs::Handle(0), owner: 1 };
        let mut work = Arc::clone(&deferred).handle(close, crate::server::internal());
        assert!(timeout(10 * CLOSE_WAIT, &mut work).await.is_err());
        deferred.open(log.clone());
        assert_eq!((work.await, log.0.lock().len()), (Ok(Outcome::Done), 1));
    }

    #[tokio::test]
    async fn all_calls_fail_if_the_filesystem_cannot_be_opened() {
        let deferred = Arc::new(Deferred::default());
        let waiting = call(&deferred, 2, false);
        deferred.fail();
        assert_eq!([waiting.await, call(&deferred, 4, false).await], [Err(Errno::EIO), Err(Errno::EIO)]);
    }
}
