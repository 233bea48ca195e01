//! Orphans: inodes that have no name and are no longer open, and wait to be deleted.
//!
//! The kernel forgets a removed file right after the reply to its unlink. Releasing the inode at that moment
//! would cost a second command per unlink. So orphans are released in batches: by an unlink that finds a full
//! batch, by a request that needs space, and otherwise by the flusher.

use std::collections::VecDeque;
use std::time::Duration;

use namespace::{Attr, Command, Reply};
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino};

use crate::node::Node;
use crate::op::Ctx;
use crate::space::{RECLAIM_WAIT, RECLAIM_WAITS};
use crate::vfs::Vfs;

/// How long the flusher waits for more orphans to join a batch.
const LINGER: Duration = Duration::from_millis(20);

/// How many orphans one command releases.
pub(crate) const BATCH: usize = 64;

/// The orphans that wait to be released.
#[derive(Debug, Default)]
pub(crate) struct Orphans(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    inos: VecDeque<Ino>,
    /// When the oldest waiting orphan was queued.
    since: Duration,
    /// Counts inode removals. `removed_in_vain` is the count when a command last waited for reclaim without
    /// success; no command waits again until more inodes are removed.
    removed: u64,
    removed_in_vain: u64,
}

impl Orphans {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock()
    }

    /// The time until the orphans are due for release; `None` if there are none.
    pub(crate) fn due_in(&self, now: Duration) -> Option<Duration> {
        let waiting = self.waiting();
        (!waiting.inos.is_empty()).then(|| (waiting.since + LINGER).saturating_sub(now))
    }

    /// Counts the removal of an inode, whose space will soon be reclaimed.
    pub(crate) fn is_removed(&self) {
        self.waiting().removed += 1;
    }
}

impl Vfs {
    /// Queues an inode that [can be deleted](crate::node::NodeState::is_over).
    pub(crate) fn queue_orphan(&self, ino: Ino) {
        {
            let mut waiting = self.orphans.waiting();
            if waiting.inos.is_empty() {
                waiting.since = self.volume.clock.elapsed();
            }
            waiting.inos.push_back(ino);
        }
        self.wake_flusher();
    }

    /// Releases all queued orphans. An orphan that is being flushed is queued again for later.
    pub(crate) async fn release_orphans(&self) {
        let count = self.orphans.waiting().inos.len();
        for _ in 0..count.div_ceil(BATCH) {
            self.release_batch().await;
        }
    }

    /// Releases one batch if a full one is waiting, so that removals cannot outrun their release.
    pub(crate) async fn release_full_batch(&self) {
        if self.orphans.waiting().inos.len() >= BATCH {
            Box::pin(self.release_batch()).await;
        }
    }

    async fn release_batch(&self) {
        let batch: Vec<Ino> = {
            let mut waiting = self.orphans.waiting();
            let count = waiting.inos.len().min(BATCH);
            waiting.inos.drain(..count).collect()
        };
        let mut inos = Vec::with_capacity(batch.len());
        for ino in batch {
            if self.try_delete(&self.node(ino)).await {
                inos.push(ino);
            }
        }
        let command = match inos[..] {
            [] => return,
            [ino] => Command::Unpin { ino },
            _ => Command::UnpinAll { inos },
        };
        if let Err(error) = self.volume.call(command).await {
            // The service releases these inodes when the session ends, at the latest.
            tracing::debug!(%error, "cannot release unlinked files");
        }
    }

    /// Runs a command that adds an inode, a link or an attribute.
    pub(crate) async fn call_for_inode(&self, ctx: Ctx, command: Command) -> Result<Reply, Errno> {
        self.retry_while_reclaiming(|| self.call_for(ctx, command.clone())).await
    }

    /// Retries an attempt that fails for lack of space or quota. Removed inodes count toward every limit
    /// until they are reclaimed, usually within a second.
    pub(crate) async fn retry_while_reclaiming<T, F: Future<Output = Result<T, Errno>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Errno> {
        for _ in 0..RECLAIM_WAITS {
            let removed = self.orphans.waiting().removed;
            match attempt().await {
                Err(Errno::EDQUOT | Errno::ENOSPC) if removed != self.orphans.waiting().removed_in_vain => {}
                done => return done,
            }
            self.release_orphans().await;
            self.volume.clock.sleep(RECLAIM_WAIT).await;
        }
        let removed = self.orphans.waiting().removed;
        let last = attempt().await;
        if last.is_err() {
            self.orphans.waiting().removed_in_vain = removed;
        }
        last
    }

    /// Marks an orphan as deleted if it still [can be](crate::node::NodeState::is_over). Returns whether the
    /// service should be told to release it.
    async fn try_delete(&self, node: &Node) -> bool {
        if !node.state().is_over() {
            return false;
        }
        let Ok(attr) = self.known_attr(node).await else { return false };
        let Ok(_no_flush) = node.flush.try_lock() else {
            self.queue_orphan(node.ino);
            return false;
        };
        self.mark_deleted(node, attr);
        true
    }

    /// Marks a node as deleted, and discards its buffered writes.
    fn mark_deleted(&self, node: &Node, attr: Attr) {
        let dirty = self.arena.summary(node.ino);
        let mut shown = attr;
        shown.size = Vfs::size_shown(&attr, dirty.as_ref());
        self.space.shrank();
        self.orphans.is_removed();
        node.state().set_gone(shown);
        if let Some(dirty) = dirty {
            self.drop_records(node, dirty.last);
        }
    }
}
