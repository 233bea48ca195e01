//! Discards the buffered writes of one file that cannot be flushed, so that its lease can be returned without a fence.

use std::sync::atomic::Ordering;

use types::{Dseq, Errno, Ino};

use crate::vfs::Vfs;

/// The state of write-back at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backlog {
    /// How many flushes have stored extents so far.
    pub stored: u64,
    /// The oldest and the newest buffered write, if there are any.
    pub writes: Option<(Dseq, Dseq)>,
}

impl Vfs {
    /// The range of buffered writes, and the progress of flushes so far.
    pub fn backlog(&self) -> Backlog {
        let dirty = self.arena.dirty(usize::MAX);
        let (first, last) = (dirty.iter().map(|one| one.first).min(), dirty.iter().map(|one| one.last).max());
        Backlog { stored: self.flusher.stored.load(Ordering::Relaxed), writes: first.zip(last) }
    }

    /// Whether a file has buffered writes.
    pub fn is_dirty(&self, ino: Ino) -> bool {
        self.arena.summary(ino).is_some()
    }

    /// Drops the buffered writes of a file whose lease is being returned, and raises its late error. A flush that is stuck will
    /// not commit them.
    ///
    /// Returns `false` and changes nothing if the file has no buffered writes, if some of them are synced, or
    /// if a commit or an intent is in flight.
    pub fn discard_writes(&self, ino: Ino) -> bool {
        let node = self.node(ino);
        let Ok(_no_intent) = node.logging.try_lock() else { return false };
        let Some(dirty) = self.arena.summary(ino).filter(|_| !self.intents.has(ino)) else { return false };
        {
            // A commit registers as submitted before it reads `discarded` under this lock, so either this
            // sees the commit or the commit sees the discard.
            let mut state = node.state();
            if self.pending_commits.is_any_submitted()
                || self.arena.raise_late_error(ino, Errno::EIO).is_err()
            {
                return false;
            }
            state.leased.discarded = Some(dirty.last);
        }
        self.unreported.add(ino);
        self.flusher.lost.fetch_add(1, Ordering::Relaxed);
        self.drop_records(&node, dirty.last);
        true
    }
}
