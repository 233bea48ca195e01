//! Tracks the requests that the kernel resends after a failover (FUSE_NOTIFY_RESEND), and detects the last of them.
//!
//! The kernel queues resent requests ahead of all others. So a single thread reads until it gets a new request or
//! finds the queue empty. Only then is it known which of the dead engine's requests were already answered. With
//! several readers, one could hold a resent request that it has not started while another already reads a new one.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use vfs::{Ctx, Filesystem, Op};

/// How often a waiting thread checks whether the reader is still alive.
const LOOK: Duration = Duration::from_millis(100);

/// The resent requests that have not been answered yet.
pub(crate) struct ResentRequests {
    /// Whether all resent requests have arrived.
    over: AtomicBool,
    running: Mutex<BTreeSet<u64>>,
    came: AtomicU64,
    changed: Condvar,
}

impl ResentRequests {
    /// `are_expected` says whether an earlier engine served the mount, so that resent requests may arrive.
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

    /// Records the start of an operation. The first request that is not resent ends the resend phase.
    pub(crate) fn begin(&self, filesystem: &dyn Filesystem, op: &Op, ctx: &Ctx) {
        // Ignore internal operations, and FORGET requests, which the kernel may send ahead of resent requests.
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

    /// Records that a request has been answered.
    pub(crate) fn answered(&self, ctx: &Ctx) {
        if ctx.resent {
            self.running.lock().remove(&ctx.unique);
        }
    }

    /// Ends the resend phase, and tells the filesystem which resent requests are still running. Later calls do
    /// nothing.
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

    /// Waits until the resend phase is over, or until `is_gone`, which is polled, reports that the reader has exited.
    pub(crate) fn wait(&self, is_gone: impl Fn() -> bool) {
        let mut running = self.running.lock();
        while !self.is_over() && !is_gone() {
            self.changed.wait_for(&mut running, LOOK);
        }
    }
}
