//! Refuses the kernel's rollback of a failed write, which would truncate the file to a size that other mounts may have
//! changed.
//!
//! Linux rolls back when an asynchronous write past its cached size fails (`fuse_do_truncate` in fs/fuse/file.c), even
//! if no write request was sent, as with an unreadable buffer. The SETATTR looks like that of ftruncate(2), but its
//! caller is in a different system call. Obeying it would destroy what others have appended, whereas refusing it leaves
//! at most a part of the failed write.

use std::collections::VecDeque;

use namespace::SetAttr;
use parking_lot::Mutex;
use types::Ino;
use vfs::Ctx;

use crate::mount::SharedMount;

/// Failed writes that are remembered: more than the requests that a kernel has in flight.
const FAILED_MAX: usize = 1_024;

/// Failed writes that the kernel may roll back, by file and caller. They are the evidence when the caller cannot be
/// inspected, as in another PID namespace.
#[derive(Default)]
pub(crate) struct Rollbacks(Mutex<VecDeque<(Ino, u32)>>);

impl Rollbacks {
    /// Notes that a write has failed, or was cut short, which fails an asynchronous one.
    pub(crate) fn expect(&self, ino: Ino, ctx: Ctx) {
        let mut failed = self.0.lock();
        if failed.len() == FAILED_MAX {
            failed.pop_front();
        }
        failed.push_back((ino, ctx.pid));
    }

    /// Whether a write of this caller has failed since the last call.
    fn take(&self, ino: Ino, ctx: Ctx) -> bool {
        let mut failed = self.0.lock();
        let before = failed.len();
        failed.retain(|noted| *noted != (ino, ctx.pid));
        failed.len() < before
    }
}

impl SharedMount {
    /// Whether this SETATTR is such a rollback, and not an application's truncate(2).
    pub(crate) async fn is_rollback(&self, ino: Ino, ctx: Ctx, set: &SetAttr) -> bool {
        if set.size.is_none() || *set != (SetAttr { size: set.size, ..SetAttr::default() }) {
            return false;
        }
        let is_expected = self.rollbacks.take(ino, ctx);
        ctx.is_rolled_back(&*self.clock).await.unwrap_or(is_expected)
    }
}
