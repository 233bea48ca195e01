//! Pending commits: done in the order of the mount's commands, and not durable yet.
//!
//! A commit is answered at once, and its records are freed: it shows, and whatever is done to the file comes after it.
//! What others may only learn when rows of the service say the same waits here: extents that are no garbage any more,
//! and space that was charged and is used now.

use std::collections::{BTreeMap, BTreeSet};

use meta_client::LogPosition;
use namespace::Attr;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use types::{Errno, ExtentId, Ino};

use crate::space::Charge;
use crate::vfs::Vfs;

/// Commits of one file that are on their way.
#[derive(Debug)]
pub(crate) struct PendingCommit {
    pub(crate) ino: Ino,
    /// Extents that they name.
    pub(crate) ids: Vec<ExtentId>,
    /// Where those start that are shorter than a window of compaction.
    pub(crate) pieces: Vec<u64>,
    /// Bytes that the file took of the volume before, and its attributes after.
    pub(crate) moved: Option<(u64, Attr)>,
    /// What was charged for it.
    pub(crate) charge: Charge,
    /// It has writes that are not in the intent log, and so are lost unless it becomes durable.
    pub(crate) has_unlogged: bool,
}

impl PendingCommit {
    /// One that changes nothing yet.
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

/// In the order in which they become durable. There are never more than commands that wait to be sent.
#[derive(Debug, Default)]
pub(crate) struct PendingCommits {
    by_place: Mutex<BTreeMap<LogPosition, Vec<PendingCommit>>>,
    /// How many commits were submitted and are not among those yet. The rows may have them already.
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
    /// To be held from before a commit is submitted until it is pending.
    pub(crate) fn submit(&self) -> Submitted<'_> {
        self.submitted.send_modify(|count| *count += 1);
        Submitted(self)
    }

    /// Whether a commit is submitted and not pending yet.
    pub(crate) fn is_any_submitted(&self) -> bool {
        *self.submitted.borrow() > 0
    }

    /// Whether no commit is submitted or pending.
    pub(crate) fn is_empty(&self) -> bool {
        *self.submitted.borrow() == 0 && self.all().is_empty()
    }

    /// Resolves when no commit is submitted and not pending yet.
    pub(crate) async fn none_submitted(&self) {
        // The sender is not dropped while it is borrowed.
        let _ = self.submitted.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Waits for what was put in order up to `place`. Whether nothing was waiting before.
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
    /// Does what is to be done once everything that was put in order so far is durable, at once if it is.
    pub(crate) fn complete_when_durable(&self, pending: PendingCommit) {
        if self.pending_commits.add(self.volume.session.mark(), pending) {
            // The flusher waits for the first, if no sync does.
            self.wake_flusher();
        }
        self.complete_commits();
    }

    /// Does what waited for what is durable by now.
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
                    // Not before: the rows that compaction looks at are the service's.
                    match self.is_shared() {
                        true => self.pieces.note(&attr, &pending.pieces),
                        false => self.compaction.written_in_pieces(pending.ino, attr.size, &pending.pieces),
                    }
                }
                self.give_back(pending.charge);
            }
        }
    }

    /// Resolves when something can land or never will; never while nothing is on its way.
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

    /// Nothing can be stored any more: files that lose writes because a commit will never be durable. Their extents stay in flight.
    pub(crate) fn take_lost_commits(&self) -> Vec<Ino> {
        self.complete_commits();
        let lost = std::mem::take(&mut *self.pending_commits.all());
        lost.into_values()
            .flatten()
            .filter(|pending| pending.has_unlogged)
            .map(|pending| pending.ino)
            .collect()
    }

    /// Waits until everything that was answered is durable.
    pub(crate) async fn wait_durable(&self) -> Result<(), Errno> {
        self.wait_durable_to(self.volume.session.mark()).await
    }

    /// Waits until everything up to this place is durable.
    pub(crate) async fn wait_durable_to(&self, place: LogPosition) -> Result<(), Errno> {
        self.volume.check_not_broken()?;
        let settled = self.volume.session.sync_to(place).await;
        self.complete_commits();
        settled.map_err(|error| self.volume.session_failed(&error))
    }
}
