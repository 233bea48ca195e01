//! The interface between a protocol adapter, such as FUSE, and the filesystem that it serves.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use types::{Errno, Ino};

use crate::kernel::Kernel;
use crate::op::{Ctx, Op, Outcome};
use crate::resent::StaleKernelState;
use crate::throttle::Throttle;
use crate::vfs::Vfs;

/// The future that produces the result of an operation.
///
/// The adapter polls it once, with a no-op waker, on the thread that read the request. If it is not ready, it moves to
/// the runtime. The first poll therefore must not block and must not rely on its waker.
pub type OpFuture = Pin<Box<dyn Future<Output = Result<Outcome, Errno>> + Send>>;

/// A filesystem that serves the requests of one mount. Any number of operations can run concurrently.
pub trait Filesystem: Send + Sync + 'static {
    /// Runs one operation. [`Op`] documents the expected [`Outcome`]; the kernel receives `EIO` for any other.
    ///
    /// The returned future runs to completion even if the calling process or the mount goes away. It is dropped early
    /// only when the runtime shuts down. A read can be told to end early with an [`Abandonment`](crate::Abandonment).
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture;

    /// Connects the filesystem with its kernel, before the first request.
    fn attach(&self, _kernel: Weak<dyn Kernel>) {}

    /// Returns the throttle, if the volume has a limit. The adapter waits for a [`Ticket`](crate::Ticket) of it before it
    /// calls [`Self::handle`]. Must not block.
    fn throttle(&self) -> Option<Arc<Throttle>> {
        None
    }

    /// Reports that a request was answered, or will not be resent for some other reason. Called only for
    /// [non-idempotent](Op::is_non_idempotent) operations. Must not block.
    fn answered(&self, _unique: u64) {}

    /// Reports that the reply to a request of any kind has been written, so its caller no longer sleeps for it. Must not
    /// block.
    fn replied(&self, _ctx: Ctx) {}

    /// Reports that the kernel has resent all requests that the previous server left unanswered. `running` lists those
    /// that are still in progress. Called once, and only after a failover. Must not block.
    fn resends_ended(&self, _running: &[u64]) {}

    /// Returns the kernel state that the failover left stale. Called once, after [`Self::resends_ended`].
    fn stale_kernel_state(&self) -> StaleKernelState {
        StaleKernelState::default()
    }

    /// Returns whether a file's atime changed since its attributes were last reported. Called when the file is closed.
    /// Must not block.
    fn atime_moved(&self, _ino: Ino) -> bool {
        false
    }

    /// Returns whether the kernel may hold dirty pages of a file, written through a shared mapping. Must not block.
    fn may_be_mapped(&self, _ino: Ino) -> bool {
        true
    }

    /// Lists the known files for which [`Self::may_be_mapped`] is true. Must not block.
    fn mapped(&self) -> Vec<Ino> {
        Vec::new()
    }

    /// Reports that the calling process received a signal (FUSE_INTERRUPT) during an operation that is
    /// [non-idempotent](Op::is_non_idempotent) or waits for a lock. `unique` is the request ID in its [`Ctx`], and
    /// `is_killed` means SIGKILL. Called repeatedly while the operation runs. Must not block.
    ///
    /// Returns a reply to send immediately if the process does not have to wait for the operation to finish. The
    /// operation's own result is then discarded.
    fn interrupt(&self, _unique: u64, _is_killed: bool) -> Option<Result<Outcome, Errno>> {
        None
    }
}

impl Filesystem for Vfs {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        match op {
            Op::StatFs { ino } => Box::pin(async move { self.statfs_in_time(ino).await }),
            op => Box::pin(async move { self.serve_exclusive(op, ctx).await }),
        }
    }

    fn attach(&self, kernel: Weak<dyn Kernel>) {
        self.set_kernel(kernel);
    }

    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.throttle.if_limited()
    }

    fn answered(&self, unique: u64) {
        Vfs::answered(self, unique);
    }

    fn resends_ended(&self, running: &[u64]) {
        Vfs::resends_ended(self, running);
    }

    fn stale_kernel_state(&self) -> StaleKernelState {
        Vfs::stale_kernel_state(self)
    }

    fn atime_moved(&self, ino: Ino) -> bool {
        Vfs::atime_moved(self, ino)
    }

    fn may_be_mapped(&self, ino: Ino) -> bool {
        Vfs::may_be_mapped(self, ino)
    }

    fn mapped(&self) -> Vec<Ino> {
        Vfs::mapped(self)
    }

    fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        Vfs::interrupt(self, unique, is_killed)
    }
}
