//! Gates, which keep callers from the names in a directory that could not be expired yet.
//!
//! Before the kernel uses a cached name, it checks the caller's permission on the directory, and for that it needs valid attributes
//! (`fuse_permission` in fs/fuse/dir.c). Invalidating attributes takes no lock, and no late caller undoes it. So after that each walk
//! through the directory sends a GETATTR, and the engine holds it back until the names are expired. Their leases can be returned
//! meanwhile.
//!
//! A call that changes the directory checks the permission again after it has taken the lock, which the expiry needs. It has passed
//! the directory before the gate was closed, so it began before the names were removed, and may go on. Its kernel stack shows that.
//! A caller whose stack cannot be read waits until the names have run out.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use types::{Backoff, Errno};
use vfs::Ctx;

use super::{Lifetimes, PATIENCE};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// The longest interval between two inspections of a waiting caller.
const LOOK_MAX: Duration = Duration::from_millis(200);

/// The directories whose gates are closed, each with a count of the reasons.
#[derive(Default)]
pub(super) struct Gates {
    closed: Mutex<HashMap<NodeId, u32>>,
    opened: Notify,
}

/// Keeps gates closed until it is dropped.
pub(super) struct Closed(Arc<Gates>, Vec<NodeId>);

impl Drop for Closed {
    fn drop(&mut self) {
        let mut closed = self.0.closed.lock();
        for dir in &self.1 {
            match closed.get_mut(dir) {
                Some(reasons) if *reasons > 1 => *reasons -= 1,
                _ => _ = closed.remove(dir),
            }
        }
        self.0.opened.notify_waiters();
    }
}

impl Gates {
    /// The caller must invalidate the directories' attributes next.
    pub(super) fn close(self: &Arc<Self>, dirs: Vec<NodeId>) -> Closed {
        let mut closed = self.closed.lock();
        dirs.iter().for_each(|dir| *closed.entry(*dir).or_default() += 1);
        Closed(Arc::clone(self), dirs)
    }

    pub(super) fn is_closed(&self, dir: NodeId) -> bool {
        self.closed.lock().contains_key(&dir)
    }

    pub(super) fn is_any_closed(&self) -> bool {
        !self.closed.lock().is_empty()
    }

    async fn wait(&self, dir: NodeId) {
        loop {
            // Create the listener before the check, or a gate opening in between would be missed.
            let opened = self.opened.notified();
            if !self.is_closed(dir) {
                return;
            }
            opened.await;
        }
    }
}

impl SharedMount {
    /// Whether the kernel may have a stale name in a directory, now or before an earlier engine's lifetimes have ended.
    pub(crate) fn is_gated(&self, dir: NodeId) -> bool {
        let Lifetimes { gates, inherited, wakeups, .. } = &self.lifetimes;
        gates.is_closed(dir) || self.caches_names() && !inherited.is_over(Instant::now(), wakeups)
    }

    /// Holds the caller of a GETATTR until the directory's gate is open, unless it has passed the directory already.
    pub(crate) async fn wait_at_gate(&self, ctx: Ctx, dir: NodeId) -> Result<(), Errno> {
        let Lifetimes { gates, inherited, wakeups, .. } = &self.lifetimes;
        if inherited.is_gated(Instant::now(), wakeups) {
            self.outlast_inherited().await;
        }
        let mut backoff = Backoff::new(PATIENCE, LOOK_MAX);
        while timeout(backoff.next_pause(), gates.wait(dir)).await.is_err() {
            if self.is_over() {
                return Err(Errno::EIO);
            }
            if self.stack_of(ctx).await.is_past_walk {
                break;
            }
        }
        Ok(())
    }
}
