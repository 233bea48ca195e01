//! Resent requests after a failover (FUSE_NOTIFY_RESEND), and the moment when no more of them come.
//!
//! The kernel puts them before all others, so one thread reads until it meets another request, or none. Only then is it
//! known which requests of the dead server are answered: with several readers one could have such a request and not have
//! begun it when another reads what follows.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use vfs::{Ctx, Filesystem, Op};

/// How often a waiting thread checks whether the reader lives.
const LOOK: Duration = Duration::from_millis(100);

/// The requests that have come again and have no reply yet.
pub(crate) struct ResentRequests {
    /// No more of them come.
    over: AtomicBool,
    running: Mutex<BTreeSet<u64>>,
    came: AtomicU64,
    changed: Condvar,
}

impl ResentRequests {
    /// `are_expected`: an earlier engine served the mount.
    pub(crate) fn new(are_expected: bool) -> ResentRequests {
        ResentRequests {
            over: AtomicBool::new(!are_expected),
            running: Mutex::default(),
            came: AtomicU64::new(0),
            changed: Condvar::new(),
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// An operation of a request begins.
    pub(crate) fn begin(&self, filesystem: &dyn Filesystem, op: &Op, ctx: &Ctx) {
        // The kernel puts these before all others, resent or not: they tell nothing.
        let says_nothing = ctx.unique == 0 || matches!(op, Op::Forget { .. });
        if self.is_over() || says_nothing {
            return;
        }
        if ctx.resent {
            self.running.lock().insert(ctx.unique);
            self.came.fetch_add(1, Ordering::Relaxed);
        } else {
            self.end(filesystem);
        }
    }

    /// A request has its reply.
    pub(crate) fn answered(&self, ctx: &Ctx) {
        if ctx.resent {
            self.running.lock().remove(&ctx.unique);
        }
    }

    /// All have come. Called again it does nothing.
    pub(crate) fn end(&self, filesystem: &dyn Filesystem) {
        let running = self.running.lock();
        if self.is_over() {
            return;
        }
        let still: Vec<u64> = running.iter().copied().collect();
        filesystem.resends_ended(&still);
        let came = self.came.load(Ordering::Relaxed);
        tracing::info!(came, running = still.len(), "the kernel has resent all pending requests");
        self.over.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// Waits until all have come, or `is_gone` says that they are not read any more; it is asked now and then.
    pub(crate) fn wait(&self, is_gone: impl Fn() -> bool) {
        let mut running = self.running.lock();
        while !self.is_over() && !is_gone() {
            self.changed.wait_for(&mut running, LOOK);
        }
    }
}
