//! The [`Filesystem`] implementation for shared mounts.

use std::sync::Arc;

use types::Errno;
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome, Throttle};

use crate::mount::SharedMount;

impl Filesystem for SharedMount {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        Box::pin(async move { SharedMount::serve(&self, op, ctx).await })
    }

    fn attach(&self, kernel: std::sync::Weak<dyn vfs::Kernel>) {
        self.vfs.set_kernel(kernel);
    }

    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.vfs.throttle().if_limited()
    }

    fn answered(&self, unique: u64) {
        self.vfs.answered(unique);
    }

    fn replied(&self, ctx: Ctx) {
        self.lifetimes.wakeups.note_reply(ctx);
    }

    fn resends_ended(&self, running: &[u64]) {
        self.vfs.resends_ended(running);
    }

    fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        self.interrupt_lock(unique, is_killed);
        self.vfs.interrupt(unique, is_killed)
    }
}
