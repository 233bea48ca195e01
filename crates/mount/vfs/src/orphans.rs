//! Orphans: inodes without a name that are not open any more.
//!
//! The kernel forgets a removed file as soon as it has heard that it is removed. To release it at that moment would
//! make two commands of each unlink. So they are released in batches: by the unlink that finds one full, by a request
//! for space, and by the flusher what is left.

use std::collections::VecDeque;
use std::time::Duration;

use namespace::{Attr, Command, Reply};
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino};

use crate::node::Node;
use crate::op::Ctx;
use crate::space::{RECLAIM_WAIT, RECLAIM_WAITS};
use crate::vfs::Vfs;

/// How long the flusher leaves them to further unlinks.
const LINGER: Duration = Duration::from_millis(20);

/// How many one command releases.
pub(crate) const BATCH: usize = 64;

/// Those that are to end.
#[derive(Debug, Default)]
pub(crate) struct Orphans(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    inos: VecDeque<Ino>,
    /// When the first of them came.
    since: Duration,
    /// How many inodes were removed, and how many that were when a command had waited in vain for their places.
    removed: u64,
    removed_in_vain: u64,
}

impl Orphans {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock()
    }

    /// After which time they are to end, if there are any.
    pub(crate) fn due_in(&self, now: Duration) -> Option<Duration> {
        let waiting = self.waiting();
        (!waiting.inos.is_empty()).then(|| (waiting.since + LINGER).saturating_sub(now))
    }

    /// An inode has lost its last name, and as a rule is not open.
    pub(crate) fn is_removed(&self) {
        self.waiting().removed += 1;
    }
}

impl Vfs {
    /// An inode [is over](crate::node::NodeState::is_over).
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

    /// Releases all that are to end. One that is being flushed has time.
    pub(crate) async fn release_orphans(&self) {
        let count = self.orphans.waiting().inos.len();
        for _ in 0..count.div_ceil(BATCH) {
            self.release_batch().await;
        }
    }

    /// Releases one batch, if there is a full one: removals then cannot outrun their release.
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
            if self.end(&self.node(ino)).await {
                inos.push(ino);
            }
        }
        let command = match inos[..] {
            [] => return,
            [ino] => Command::Unpin { ino },
            _ => Command::UnpinAll { inos },
        };
        if let Err(error) = self.volume.call(command).await {
            // They go with the session at the latest.
            tracing::debug!(%error, "cannot release unlinked files");
        }
    }

    /// Runs a command that adds an inode, a link or an attribute.
    pub(crate) async fn call_for_inode(&self, ctx: Ctx, command: Command) -> Result<Reply, Errno> {
        self.retry_while_reclaiming(|| self.call_for(ctx, command.clone())).await
    }

    /// Repeats an attempt that finds no room. Removed inodes count toward every limit until they are reclaimed, usually
    /// within a second.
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

    /// An inode without a name is kept no longer, if it [is over](crate::node::NodeState::is_over). Whether it is to be unpinned.
    async fn end(&self, node: &Node) -> bool {
        if !node.state().is_over() {
            return false;
        }
        let Ok(attr) = self.known_attr(node).await else { return false };
        let Ok(_no_flush) = node.flush.try_lock() else {
            self.queue_orphan(node.ino);
            return false;
        };
        self.is_gone(node, attr);
        true
    }

    /// A node has no name and is not open: what was accepted for it is not needed.
    fn is_gone(&self, node: &Node, attr: Attr) {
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
