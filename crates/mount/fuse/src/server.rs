//! Runs operations and sends their replies.
//!
//! On the thread that read the request as far as it goes without waiting; what has to wait moves to the runtime with
//! its reply, so that the thread reads on. How many wait at once is bounded by the kernel: each is a system call of a
//! waiting process, or counts against the [background limit](crate::background).
//!
//! One sync at a time is waited for on the thread that read it, which does the work of the tasks that it waits for:
//! that is quicker than to wake them. The other threads read on meanwhile, and syncs that come meanwhile are done as
//! everything else.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use inline_poll::Scope;
use namespace::Cred;
use request_id::{RequestId, SLOW, warn_limited};
use tokio::runtime::Handle as Runtime;
use types::Errno;
use vfs::{Ctx, Filesystem, Op, Outcome, StaleKernelState};

use crate::answer::Answer;
use crate::background::BackgroundLimit;
use crate::listing::Estimate;
use crate::resent_requests::ResentRequests;
use crate::stats::{FuseStats, OpKind};

/// What serves the requests of one mount.
pub(crate) struct Server {
    shared: Arc<Shared>,
    runtime: Runtime,
    pub(crate) names_fit: Estimate,
    pub(crate) plus_fit: Estimate,
    /// A thread that reads requests waits for a sync.
    waits: AtomicBool,
    /// Whether another thread reads meanwhile.
    may_wait: bool,
}

/// What an operation needs to its end.
struct Shared {
    filesystem: Arc<dyn Filesystem>,
    stats: Arc<FuseStats>,
    background: Arc<BackgroundLimit>,
    resent_requests: ResentRequests,
}

/// An operation that is run.
struct Running {
    request_id: RequestId,
    kind: OpKind,
    start: Instant,
    ctx: Ctx,
    is_non_idempotent: bool,
    /// Whether the figures count it as waiting.
    is_waiting: bool,
}

impl Server {
    /// `threads` read requests. `resumes`: an earlier engine served the mount.
    pub(crate) fn new(
        filesystem: Arc<dyn Filesystem>,
        runtime: Runtime,
        stats: Arc<FuseStats>,
        background: Arc<BackgroundLimit>,
        threads: usize,
        resumes: bool,
    ) -> Server {
        Server {
            shared: Arc::new(Shared {
                filesystem,
                stats,
                background,
                resent_requests: ResentRequests::new(resumes),
            }),
            runtime,
            // What a buffer of 32 KiB, which C libraries use, holds of names of a dozen letters.
            names_fit: Estimate::new(700),
            plus_fit: Estimate::new(180),
            waits: AtomicBool::new(false),
            may_wait: threads > 1,
        }
    }

    /// Runs an operation and sends its answer, now if it is ready.
    pub(crate) fn run(&self, ctx: Ctx, op: Op, mut answer: impl Answer) {
        let shared = &self.shared;
        let request_id = RequestId::generate();
        let mut running = Running {
            request_id,
            kind: OpKind::from(&op),
            start: Instant::now(),
            ctx,
            is_non_idempotent: ctx.unique != 0 && op.is_non_idempotent(),
            is_waiting: false,
        };
        shared.stats.begin();
        shared.resent_requests.begin(shared.filesystem.as_ref(), &op, &ctx);
        let _in_runtime = self.runtime.enter();
        let is_sync = match &op {
            Op::Write { flags, .. } => flags.sync,
            op => matches!(op, Op::Fsync { .. } | Op::FsyncDir { .. } | Op::SyncFs),
        };
        let mut future = request_id.during(|| Arc::clone(&shared.filesystem).handle(op, ctx));
        let mut poll = || request_id.during(|| future.as_mut().poll(&mut Context::from_waker(Waker::noop())));
        let place = is_sync.then(|| SyncPermit::take(self)).flatten();
        // Ends after the reply: what it wakes then has time.
        let scope = place.as_ref().map(|_| {
            answer.waits();
            running.note_wait(shared);
            Scope::enter()
        });
        let mut polled = poll();
        // Where nothing is left to help with, another thread is polling it.
        while polled.is_pending() && scope.as_ref().is_some_and(Scope::help) {
            polled = poll();
        }
        // Before the reply, after which the next sync may come at once, to another thread.
        drop(place);
        match polled {
            Poll::Ready(result) => shared.finish(&running, result, answer),
            Poll::Pending => {
                answer.waits();
                running.note_wait(shared);
                let shared = Arc::clone(shared);
                self.runtime.spawn(async move {
                    let future = vfs::Abandonment::scope(answer.abandonment(), future);
                    let result = request_id.scope(future).await;
                    shared.finish(&running, result, answer);
                });
            }
        }
    }

    /// What comes again after a take-over.
    pub(crate) fn resent_requests(&self) -> &ResentRequests {
        &self.shared.resent_requests
    }

    /// Takes over the background limit of an earlier engine. Call it once, when all resent requests have come.
    pub(crate) fn resume_background_limit(&self) {
        self.shared.background.resume();
    }

    /// No request is there to be read: all have come that come again.
    pub(crate) fn resends_ended(&self) {
        self.shared.resent_requests.end(self.shared.filesystem.as_ref());
    }

    /// What is to be put right with the kernel after a take-over.
    pub(crate) fn stale_kernel_state(&self) -> StaleKernelState {
        self.shared.filesystem.stale_kernel_state()
    }

    /// The caller of a change is gone: see [`Filesystem::interrupt`].
    pub(crate) fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        self.shared.filesystem.interrupt(unique, is_killed)
    }
}

/// The one place of a thread that waits.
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
    fn finish(&self, running: &Running, result: Result<Outcome, Errno>, answer: impl Answer) {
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
    /// Counts the operation as waiting, unless it waits for a file lock, which may rightly take hours.
    fn note_wait(&mut self, shared: &Shared) {
        if !self.is_waiting && self.kind != OpKind::SetLock {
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
        } else if took > SLOW && self.kind != OpKind::SetLock {
            warn_limited!(%request_id, op, pid, ?took, "a file operation was slow");
        } else {
            tracing::debug!(%request_id, op, pid, ?took, ?error, "a file operation ended");
        }
    }
}

/// The context of operations of the adapter itself.
pub(crate) fn internal() -> Ctx {
    Ctx { cred: Cred { uid: 0, gid: 0 }, pid: 0, unique: 0, resent: false }
}
