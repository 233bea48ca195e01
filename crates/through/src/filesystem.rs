//! The [`Filesystem`] implementation for shared mounts.

use std::sync::Arc;

use types::Errno;
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome};

use crate::through::Through;

impl Filesystem for Through {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        Box::pin(async move { Through::handle(&self, op, ctx).await })
    }

    fn answered(&self, unique: u64) {
        Through::answered(self, unique);
    }

    fn resends_ended(&self, running: &[u64]) {
        Through::have_come(self, running);
    }

    fn interrupt(&self, unique: u64, _is_killed: bool) -> Option<Result<Outcome, Errno>> {
        Through::interrupt(self, unique);
        None
    }
}
