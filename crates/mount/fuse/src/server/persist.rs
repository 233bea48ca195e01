//! Makes changes durable before their replies, on a mount that sync(2) does not reach ([`fuse_mount::SyncMethod::AtClose`]).
//!
//! The change has happened by the time that it waits. So a killed caller gets its result at once.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use types::Ino;
use vfs::{Ctx, Op, OpFuture};

use super::{Shared, internal};

/// The requests that will wait, by ID, each with whether it is a close and with the signal that its caller was killed.
#[derive(Default)]
pub(super) struct Persisting(Mutex<HashMap<u64, (bool, Arc<Notify>)>>);

impl Persisting {
    /// Notes an interrupt. Returns whether the request is a close, of whose interrupts the filesystem is not told.
    pub(super) fn interrupt(&self, unique: u64, is_killed: bool) -> bool {
        let waiting = self.0.lock().get(&unique).cloned();
        waiting.is_some_and(|(is_close, killed)| {
            if is_killed {
                killed.notify_one();
            }
            is_close
        })
    }
}

/// The inode whose writes must be durable with `op`, if it has to wait. The root stands for names and attributes alone.
pub(super) fn awaited_by(op: &Op) -> Option<Ino> {
    match op {
        Op::Flush { ino, handle, .. } if handle.writes() => Some(*ino),
        // The close will wait.
        Op::Create { open: Some(flags), .. } if flags.write => None,
        Op::Create { .. }
        | Op::Unlink { .. }
        | Op::Rmdir { .. }
        | Op::Rename { .. }
        | Op::Link { .. }
        | Op::SetAttr { .. }
        | Op::SetXattr { .. }
        | Op::RemoveXattr { .. } => Some(Ino::ROOT),
        _ => None,
    }
}

impl Shared {
    /// Starts an operation on the filesystem.
    pub(super) fn handle(&self, op: Op, ctx: Ctx) -> OpFuture {
        let (Some(persisting), Some(ino)) = (&self.persisting, awaited_by(&op)) else {
            return self.begin(op, ctx);
        };
        let (is_close, killed) = (matches!(op, Op::Flush { .. }), Arc::new(Notify::new()));
        persisting.0.lock().insert(ctx.unique, (is_close, Arc::clone(&killed)));
        let (persisting, filesystem) = (Arc::clone(persisting), Arc::clone(&self.filesystem));
        let change = self.begin(op, ctx);
        Box::pin(async move {
            let mut result = change.await;
            if result.is_ok() {
                // In a task, because it must run to its end.
                let persisted = tokio::spawn(filesystem.handle(Op::Persist { ino }, internal()));
                tokio::select! {
                    persisted = persisted => match persisted {
                        // The kernel must learn of any other change, whatever becomes of it.
                        Ok(Err(errno)) if is_close => result = Err(errno),
                        Ok(_) => {}
                        // The runtime is shutting down, and the next engine will answer.
                        Err(_) => std::future::pending().await,
                    },
                    () = killed.notified() => {}
                }
            }
            persisting.0.lock().remove(&ctx.unique);
            result
        })
    }
}
