//! Pending commits: commits that are in the mount's journal, but not yet durable at the metadata service.
//!
//! A commit takes effect on this mount at once: its buffered writes are freed, reads see it, and later
//! changes are ordered after it. Some bookkeeping must wait until the service has the commit too, and is
//! queued here: marking its extents as committed, and turning its space reservation into usage.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use meta_client::LogPosition;
use namespace::Attr;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use types::{Errno, ExtentId, Ino};

use crate::space::Charge;
use crate::vfs::Vfs;

/// The deferred bookkeeping for a commit of one file.
#[derive(Debug)]
pub(crate) struct PendingCommit {
    pub(crate) ino: Ino,
    /// The new extents that the commit refers to.
    pub(crate) ids: Vec<ExtentId>,
    /// The file ranges of the commit's segments that are shorter than a compaction window.
    pub(crate) pieces: Vec<Range<u64>>,
    /// The file's allocated bytes before the commit, and its attributes afterwards.
    pub(crate) moved: Option<(u64, Attr)>,
    /// The space reservation to release.
    pub(crate) charge: Charge,
    /// The commit includes writes that are not in the intent log, and are lost unless it becomes durable.
    pub(crate) has_unlogged: bool,
}

impl PendingCommit {
    /// An entry for this inode with no work in it yet.
    pub(crate) fn of(ino: Ino) -> PendingCommit {
        PendingCommit {
            ino,
            ids: Vec::new(),
            pieces: Vec::new(),
            moved: None,
            charge: Charge::default(),
            has_unlogged: false,
        }
    }
}

/// The pending commits in journal order. Their number is bounded by that of the queued metadata commands.
#[derive(Debug, Default)]
pub(crate) struct PendingCommits {
    /// A fair queue of a block volume's commits, as readers, and its rewrites, as writers.
    turns: RwLock<()>,
    by_place: Mutex<BTreeMap<LogPosition, Vec<PendingCommit>>>,
    /// How many commits were submitted to the metadata client but are not in `by_place` yet. The service may
    /// have applied them already.
    submitted: watch::Sender<usize>,
}

/// Counts a commit as submitted until it is dropped.
pub(crate) struct Submitted<'a>(&'a PendingCommits);

impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        self.0.submitted.send_modify(|count| *count -= 1);
    }
}

impl PendingCommits {
    /// Counts a commit as submitted. Hold the guard from before the commit is sent until it has been added as
    /// pending.
    pub(crate) fn submit(&self) -> Submitted<'_> {
        self.submitted.send_modify(|count| *count += 1);
        Submitted(self)
    }

    /// Lets those who wait in [`PendingCommits::next_gap`] go first. Hold the guard while the commit is submitted.
    pub(crate) async fn turn(&self) -> RwLockReadGuard<'_, ()> {
        self.turns.read().await
    }

    /// Resolves between two turns, even if one commit directly follows another.
    pub(crate) async fn next_gap(&self) {
        drop(self.turns.write().await);
    }

    /// Whether no commit is submitted or pending.
    pub(crate) fn is_empty(&self) -> bool {
        *self.submitted.borrow() == 0 && self.all().is_empty()
    }

    /// Resolves when every submitted commit has been added as pending.
    pub(crate) async fn none_submitted(&self) {
        // The sender is not dropped while it is borrowed.
        let _ = self.submitted.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Adds a commit that is durable once the journal is durable up to `place`. Returns whether no commit was
    /// pending before.
    fn add(&self, place: LogPosition, pending: PendingCommit) -> bool {
        let mut all = self.all();
        let first = all.is_empty();
        all.entry(place).or_default().push(pending);
        first
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<LogPosition, Vec<PendingCommit>>> {
        self.by_place.lock()
    }
}

impl Vfs {
    /// Runs a commit's bookkeeping once all commands journaled so far are durable, or at once if they already
    /// are.
    pub(crate) fn complete_when_durable(&self, pending: PendingCommit) {
        if self.pending_commits.add(self.volume.session.mark(), pending) {
            // The flusher waits for the oldest pending commit, in case no sync does.
            self.wake_flusher();
        }
        self.complete_commits();
    }

    /// Runs the bookkeeping of all pending commits that have become durable.
    pub(crate) fn complete_commits(&self) {
        loop {
            let landed = {
                let mut all = self.pending_commits.all();
                match all.first_entry().filter(|first| self.volume.session.is_durable(*first.key())) {
                    Some(first) => first.remove(),
                    None => return,
                }
            };
            for pending in landed {
                pending.ids.iter().for_each(|id| self.volume.extents.committed(*id));
                if let Some((before, attr)) = pending.moved {
                    self.moved(before, &attr);
                    // Tell compaction only now, because it scans the service's rows.
                    self.note_pieces(&attr, &pending.pieces);
                }
                self.give_back(pending.charge);
            }
        }
    }

    fn note_pieces(&self, attr: &Attr, pieces: &[Range<u64>]) {
        if self.is_block() {
            return self.compaction.note_device_writes(attr.ino, pieces);
        }
        let starts: Vec<u64> = pieces.iter().map(|piece| piece.start).collect();
        match self.is_shared() {
            true => self.pieces.note(attr, &starts, self.volume.clock.elapsed()),
            false => self.compaction.written_in_pieces(attr.ino, attr.size, &starts),
        }
    }

    /// Resolves when the oldest pending commit is durable or the session has ended. Never resolves if no
    /// commit is pending.
    pub(crate) async fn next_pending_commit(&self) {
        match self.first_pending_commit() {
            Some(place) => self.volume.session.passed(place).await,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn first_pending_commit(&self) -> Option<LogPosition> {
        self.pending_commits.all().first_key_value().map(|(place, _)| *place)
    }

    /// How many files have commits that are not durable.
    pub(crate) fn files_pending(&self) -> usize {
        let all = self.pending_commits.all();
        all.values().flatten().map(|pending| pending.ino).collect::<BTreeSet<Ino>>().len()
    }

    /// Drops the pending commits after the session has ended, and returns the files that thereby lose writes.
    /// The commits' extents stay marked as in flight.
    pub(crate) fn take_lost_commits(&self) -> Vec<Ino> {
        self.complete_commits();
        let lost = std::mem::take(&mut *self.pending_commits.all());
        lost.into_values()
            .flatten()
            .filter(|pending| pending.has_unlogged)
            .map(|pending| pending.ino)
            .collect()
    }

    /// Waits until all commands journaled so far are durable.
    pub(crate) async fn wait_durable(&self) -> Result<(), Errno> {
        self.wait_durable_to(self.volume.session.mark()).await
    }

    /// Waits until all commands up to the journal position `place` are durable.
    pub(crate) async fn wait_durable_to(&self, place: LogPosition) -> Result<(), Errno> {
        self.volume.check_not_broken()?;
        let settled = self.volume.session.sync_to(place).await;
        self.complete_commits();
        settled.map_err(|error| self.volume.session_failed(&error))
    }
}
