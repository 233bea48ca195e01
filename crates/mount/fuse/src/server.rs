//! Runs operations and sends their replies.
//!
//! An operation runs on the thread that read its request until it has to wait. It then moves to the async runtime
//! with its reply, and the thread reads the next request. The kernel bounds the number of waiting operations: each is
//! either a blocked system call, or counts against the [background limit](crate::background).
//!
//! One sync at a time stays on its reader thread instead. That thread polls the tasks that the sync waits for, which
//! is faster than waking their threads. The other readers continue meanwhile, and handle further syncs like any other
//! operation.

mod dying;
mod persist;
mod throttled;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use fuse_mount::SyncMethod;
use inline_poll::Scope;
use namespace::Cred;
use request_id::{RequestId, SLOW, warn_limited};
use tokio::runtime::Handle as Runtime;
use types::Errno;
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome, StaleKernelState, Ticket};

use self::dying::DyingCallers;
use self::persist::Persisting;
use self::throttled::Throttled;
use crate::answer::Answer;
use crate::background::BackgroundLimit;
use crate::listing::Estimate;
use crate::parked::spawn_when_woken;
use crate::resent_requests::ResentRequests;
use crate::resume::HeldMount;
use crate::stats::{FuseStats, OpKind};

/// Runs the operations of one mount.
pub(crate) struct Server {
    shared: Arc<Shared>,
    runtime: Runtime,
    pub(crate) names_fit: Estimate,
    pub(crate) plus_fit: Estimate,
    /// Whether a reader thread is currently waiting for a sync.
    waits: AtomicBool,
    /// Whether there are other reader threads, so that one may wait for a sync.
    may_wait: bool,
}

/// The state that an operation needs until it completes, even after moving to the runtime.
struct Shared {
    filesystem: Arc<dyn Filesystem>,
    stats: Arc<FuseStats>,
    background: Arc<BackgroundLimit>,
    resent_requests: ResentRequests,
    throttled: Throttled,
    /// `None` unless changes wait until they are durable.
    persisting: Option<Arc<Persisting>>,
    /// `None` on an exclusive mount, whose closes and locks need no service.
    dying: Option<Arc<DyingCallers>>,
}

/// The bookkeeping of an operation in progress.
struct Running {
    request_id: RequestId,
    kind: OpKind,
    start: Instant,
    ctx: Ctx,
    is_non_idempotent: bool,
    /// Whether the metrics count this operation as waiting.
    is_waiting: bool,
    /// What it costs, if the volume has a limit.
    ticket: Option<Ticket>,
}

impl Server {
    /// `threads` is the minimum number of reader threads.
    pub(crate) fn new(
        filesystem: Arc<dyn Filesystem>,
        runtime: Runtime,
        stats: Arc<FuseStats>,
        background: Arc<BackgroundLimit>,
        threads: usize,
        kept: &HeldMount,
    ) -> Server {
        Server {
            shared: Arc::new(Shared {
                filesystem,
                stats,
                background,
                resent_requests: ResentRequests::new(kept.was_served),
                persisting: (kept.sync_method() == SyncMethod::AtClose).then(Arc::default),
                dying: kept.agreed.is_shared().then(|| DyingCallers::new(crate::callers::is_dying)),
                throttled: Throttled::default(),
            }),
            runtime,
            // The number of 12-character names that fit in the 32 KiB buffer that C libraries use.
            names_fit: Estimate::new(700),
            plus_fit: Estimate::new(180),
            waits: AtomicBool::new(false),
            may_wait: threads > 1,
        }
    }

    /// Runs an operation and sends its reply: on this thread if it completes without waiting, and otherwise from the
    /// runtime.
    pub(crate) fn run(&self, ctx: Ctx, op: Op, mut answer: impl Answer) {
        let shared = &self.shared;
        let request_id = RequestId::generate();
        let (ticket, is_throttled) = shared.ticket(&op, ctx);
        let mut running = Running {
            request_id,
            kind: OpKind::from(&op),
            start: Instant::now(),
            ctx,
            is_non_idempotent: ctx.unique != 0 && op.is_non_idempotent(),
            is_waiting: false,
            ticket,
        };
        shared.stats.begin();
        shared.resent_requests.begin(shared.filesystem.as_ref(), &op, &ctx);
        if is_throttled {
            return self.run_throttled(running, op, answer);
        }
        let _in_runtime = self.runtime.enter();
        let is_sync = match &op {
            Op::Write { flags, .. } => flags.sync,
            op => matches!(op, Op::Fsync { .. } | Op::FsyncDir { .. } | Op::SyncFs | Op::SyncAccepted),
        };
        let mut future = request_id.during(|| shared.handle(op, ctx));
        let mut poll = || request_id.during(|| future.as_mut().poll(&mut Context::from_waker(Waker::noop())));
        let place = is_sync.then(|| SyncPermit::take(self)).flatten();
        // The scope ends after the reply is sent, so that the wake-ups that it has deferred do not delay the reply.
        let scope = place.as_ref().map(|_| {
            answer.waits();
            running.note_wait(shared);
            Scope::enter()
        });
        // A lone read sends its call from this thread. Those of many wait for the runtime, and share system calls.
        let is_lone_read = running.kind == OpKind::Read && shared.background.reads() == 0;
        let sending = is_lone_read.then(Scope::enter);
        let mut polled = poll();
        // Stop when there is no task left to help with. Another thread is then doing the work.
        while polled.is_pending() && scope.as_ref().is_some_and(Scope::help) {
            polled = poll();
        }
        // Release the permit before replying, because the next sync may then arrive at once on another thread.
        drop(place);
        match polled {
            Poll::Ready(result) => shared.finish(&running, result, answer),
            Poll::Pending => {
                answer.waits();
                running.note_wait(shared);
                let shared = Arc::clone(shared);
                let is_read = running.kind == OpKind::Read;
                let rest = async move {
                    let future = vfs::Abandonment::scope(answer.abandonment(), future);
                    let result = request_id.scope(future).await;
                    shared.finish(&running, result, answer);
                };
                if is_read {
                    spawn_when_woken(&self.runtime, rest);
                    // On one machine, the call may wait for a flush.
                    if let Some((scope, _place)) =
                        sending.and_then(|scope| Some((scope, SyncPermit::take(self)?)))
                    {
                        while scope.help() {}
                    }
                } else {
                    self.runtime.spawn(rest);
                }
            }
        }
    }

    /// See [`Filesystem::attach`].
    pub(crate) fn attach(&self, kernel: std::sync::Weak<dyn vfs::Kernel>) {
        self.shared.filesystem.attach(kernel);
    }

    /// The kernel's limit on background requests.
    pub(crate) fn background(&self) -> &BackgroundLimit {
        &self.shared.background
    }

    /// Whether `op` will wait until its change is durable.
    pub(crate) fn persists(&self, op: &Op) -> bool {
        self.shared.persisting.is_some() && persist::awaited_by(op).is_some()
    }

    /// The tracker of the requests that are resent after a failover.
    pub(crate) fn resent_requests(&self) -> &ResentRequests {
        &self.shared.resent_requests
    }

    /// Takes over the background limit of an earlier engine. Call it once, when all resent requests have come.
    pub(crate) fn resume_background_limit(&self) {
        self.shared.background.resume();
    }

    /// Ends the resend phase, because no more resent requests are queued.
    pub(crate) fn resends_ended(&self) {
        self.shared.resent_requests.end(self.shared.filesystem.as_ref());
    }

    /// The kernel cache entries that must be invalidated after a failover.
    pub(crate) fn stale_kernel_state(&self) -> StaleKernelState {
        self.shared.filesystem.stale_kernel_state()
    }

    /// Tells the filesystem that a request's caller was interrupted; see [`Filesystem::interrupt`].
    pub(crate) fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        let persisting = self.shared.persisting.as_ref();
        if self.hurry(unique) || persisting.is_some_and(|all| all.interrupt(unique, is_killed)) {
            return None;
        }
        self.shared.filesystem.interrupt(unique, is_killed)
    }
}

/// The right to wait for a sync on a reader thread. Only one thread of a mount has it at a time.
struct SyncPermit<'a>(&'a AtomicBool);

impl SyncPermit<'_> {
    fn take(server: &Server) -> Option<SyncPermit<'_>> {
        let others_read = server.may_wait && server.resent_requests().is_over();
        let free = others_read && !server.waits.swap(true, Ordering::AcqRel);
        free.then(|| SyncPermit(&server.waits))
    }
}

impl Drop for SyncPermit<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Shared {
    fn begin(&self, op: Op, ctx: Ctx) -> OpFuture {
        let filesystem = Arc::clone(&self.filesystem);
        match &self.dying {
            Some(dying) => dying.handle(filesystem, op, ctx),
            None => filesystem.handle(op, ctx),
        }
    }

    fn finish(&self, running: &Running, result: Result<Outcome, Errno>, answer: impl Answer) {
        if let Some(ticket) = &running.ticket {
            ticket.settle(&result);
        }
        let told = match result {
            Ok(outcome) => answer.succeed(outcome),
            Err(error) => {
                answer.fail(error);
                Err(error)
            }
        };
        self.filesystem.replied(running.ctx);
        if running.is_non_idempotent {
            self.filesystem.answered(running.ctx.unique);
        }
        self.resent_requests.answered(&running.ctx);
        let took = running.start.elapsed();
        running.log(told.as_ref().err().copied(), took);
        if running.is_waiting {
            self.stats.end_wait(running.ctx.unique, running.start);
            if running.kind == OpKind::Read {
                self.background.end_read();
            }
        }
        self.stats.end(running.kind, told, took);
    }
}

impl Running {
    /// Counts the operation as waiting, unless it may rightly take long.
    fn note_wait(&mut self, shared: &Shared) {
        if !self.is_waiting && !self.kind.may_take_long() {
            self.is_waiting = true;
            shared.stats.begin_wait(self.ctx.unique, self.start);
            if self.kind == OpKind::Read {
                shared.background.begin_read();
            }
        }
    }

    /// Warns of an I/O error or a slow operation. Other errors, and waits for a lock, are normal results.
    fn log(&self, error: Option<Errno>, took: Duration) {
        let (request_id, op, pid) = (self.request_id, self.kind.name(), self.ctx.pid);
        if error == Some(Errno::EIO) {
            warn_limited!(%request_id, op, pid, ?took, "a file operation failed with EIO");
        } else if took > SLOW && !self.kind.may_take_long() {
            warn_limited!(%request_id, op, pid, ?took, "a file operation was slow");
        } else {
            tracing::debug!(%request_id, op, pid, ?took, ?error, "a file operation ended");
        }
    }
}

/// The context for operations that the FUSE layer issues itself, without a kernel request.
pub(crate) fn internal() -> Ctx {
    Ctx { cred: Cred { uid: 0, gid: 0 }, pid: 0, unique: 0, resent: false }
}
