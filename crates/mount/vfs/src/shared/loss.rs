//! Recovery of a shared mount after its session was fenced: which changes were lost, and what the next
//! session takes over.
//!
//! Nothing in the old arena is ever sent again, because another mount may have changed those files since. Its
//! journal and buffered writes are only examined, together with the *fence record* in which the service saved
//! the session's last replies and its locks:
//!
//! - A file or directory with an acknowledged change that was not applied gets a late error, which its next
//!   sync reports.
//! - A request in flight whose command was applied keeps its reply, so that it does not run twice.
//! - A write request in flight that was already buffered fails, because it may or may not have been stored.
//! - Locks and unlocks that the mount had granted itself count like those that the service knew.
//! - A file whose locks were lost is marked, unless the next session gets those locks back.
//!
//! The service may have applied journal batches although their replies never arrived. The sequence number
//! in the fence record shows which. From feature level 3 on, the record has the reply to the last one too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use arena::{
    Arena, CreateError, FoundCommandJournal, FoundEntry, MemoryFailed, Owner, RanEntry, RecoverError,
};
use namespace::{
    Command, Expected, FenceRecord, Journaled, LockOwner, LockTable, LostLock, Reply, SessionInfo,
};
use planted_bugs::Bug;
use types::{Dseq, Errno, Ino, SessionId};

use super::{Unreported, inherited};
use crate::op::Handle;
use crate::vfs::Vfs;

/// Marks the late error of a file whose locks were lost, until their owners have released them. Callers get `EIO`.
pub(crate) const LOCKS_LOST: Errno = Errno::ENOLCK;

/// The changes, replies and locks that a fenced session has left.
pub struct Loss {
    arena: Arena,
    /// The files and directories that have lost changes.
    files: BTreeSet<Ino>,
    /// The subset of `files` whose late errors are not raised yet.
    unraised: BTreeSet<Ino>,
    /// A previous engine died while it resumed the mount, so `files` may lack files whose dirty pages that
    /// engine dropped.
    is_incomplete: bool,
    /// The losses that the next session still has to report, including those of earlier sessions.
    unreported: Unreported,
    /// The replies to requests whose commands were applied.
    replies: Vec<(u64, Reply)>,
    /// The IDs of the requests whose writes were buffered, in ascending order. It is not known whether those
    /// writes were stored.
    pub accepted: Vec<u64>,
    /// The locks that the session held, and that the next one does not have.
    pub locks: Vec<LostLock>,
    /// The owners whose locks on a file differ from those in the fence record.
    unsent: BTreeSet<(Ino, LockOwner)>,
}

/// Why the old arena cannot be examined.
#[derive(Debug, thiserror::Error)]
pub enum LossError {
    /// The arena's descriptor cannot be duplicated.
    #[error("cannot duplicate the descriptor of the arena")]
    Descriptor(#[from] io::Error),
    /// The arena is damaged.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The arena cannot be read or written.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
    /// The arena's journal has an entry that this release cannot decode.
    #[error("cannot decode the command journal")]
    Journal(#[from] namespace::DecodeError),
}

impl Loss {
    /// Determines what a mount has lost with its session. None of the mount's operations or tasks may be
    /// running.
    ///
    /// # Errors
    /// If its arena cannot be examined.
    pub fn of_mount(vfs: &Vfs, record: FenceRecord) -> Result<Loss, LossError> {
        vfs.give_up(Errno::EIO);
        Loss::find(vfs.arena.as_fd(), record, Some(&vfs.unreported))
    }

    /// Determines the loss from the arena of a dead engine. It is not known which of its buffered writes were
    /// synced, so all count as lost, except in the mode `strict`.
    ///
    /// # Errors
    /// If its arena cannot be examined.
    pub fn of_arena(arena: BorrowedFd<'_>, record: FenceRecord) -> Result<Loss, LossError> {
        Loss::find(arena, record, None)
    }

    /// Examines an arena. `with_lost_data` lists the files that have lost data, if they are known and their
    /// errors are already raised.
    fn find(
        arena: BorrowedFd<'_>,
        record: FenceRecord,
        with_lost_data: Option<&Unreported>,
    ) -> Result<Loss, LossError> {
        let (arena, arena::Recovery { journal, .. }) = Arena::recover(arena.try_clone_to_owned()?)?;
        let FenceRecord { journal_seq, mut replies, locks, .. } = record;
        let is_incomplete = arena.abandon()?;
        let batch = replies.iter().position(|(unique, _)| *unique == 0).map(|at| replies.remove(at).1);
        let mut of_batch = replies_in(batch, journal_seq, &journal)?;
        // A failed or empty attempt changed nothing, and must not hide a later attempt of the same request in
        // another slot.
        replies.retain(|(_, reply)| !matches!(reply, Reply::Failed(_) | Reply::Copied { bytes: 0, .. }));
        replies.splice(..0, inherited::inherited_replies(&arena)?);
        // The service may have applied batches of which only the replies were lost.
        let applied = journal.batch(journal_seq.min(journal.seq)).map_or(journal.acked, |(_, last)| last);
        let (mut files, mut accepted) = (BTreeSet::new(), Vec::new());
        let mut table = LockTable::of(locks.clone());
        for entry in journal.entries.iter().filter(|entry| !entry.is_withdrawn) {
            if entry.jseq > applied {
                let journaled = namespace::decode_journaled(&entry.command)?;
                table.apply(&journaled.command);
                files.extend(changed_by(&journaled, with_lost_data.is_none()));
            } else if entry.unique != 0 {
                match of_batch.remove(&entry.jseq) {
                    Some(Reply::Failed(_) | Reply::Copied { bytes: 0, .. }) => {}
                    Some(reply) => replies.push((entry.unique, reply)),
                    None => replies.extend(reply_to(&arena, entry)?.map(|reply| (entry.unique, reply))),
                }
            }
        }
        for dirty in arena.dirty(usize::MAX) {
            let records = arena.records(dirty.ino, Dseq(u64::MAX));
            accepted.extend(records.iter().map(|record| record.unique).filter(|unique| *unique != 0));
            files.extend((with_lost_data.is_none() && !arena.is_logged_first()).then_some(dirty.ino));
        }
        accepted.sort_unstable();
        let unreported = Unreported::of(&arena);
        if let Some(raised) = with_lost_data {
            unreported.inherit(raised);
        }
        files.iter().for_each(|ino| unreported.add(*ino));
        let unraised = files.clone();
        files.extend(with_lost_data.map(Unreported::files).unwrap_or_default());
        let recorded: BTreeMap<_, _> =
            locks.iter().map(|lock| ((lock.ino, lock.owner), &lock.ranges)).collect();
        let unsent =
            table.held.iter().filter(|lock| recorded.get(&(lock.ino, lock.owner)) != Some(&&lock.ranges));
        let unsent = unsent.map(|lock| (lock.ino, lock.owner)).collect();
        Ok(Loss {
            arena,
            files,
            unraised,
            is_incomplete,
            unreported,
            replies,
            accepted,
            locks: table.held,
            unsent,
        })
    }

    /// The session that was fenced.
    pub fn session(&self) -> SessionId {
        self.arena.owner().session
    }

    /// Whether a file has certainly lost none of the changes that the mount had accepted.
    pub fn is_intact(&self, ino: Ino) -> bool {
        !self.is_incomplete && !self.files.contains(&ino)
    }

    /// Whether the service did not have the last changes of one of the `locks`.
    pub fn is_unsent(&self, lock: &LostLock) -> bool {
        self.unsent.contains(&(lock.ino, lock.owner))
    }

    /// How many files and directories have lost changes.
    pub fn files(&self) -> usize {
        self.files.len()
    }

    /// The results of requests that must not be run again; see [`meta_client::SharedSession::inherit_replies`].
    pub fn replies(&self) -> Vec<(u64, Reply)> {
        self.replies.clone()
    }

    /// Creates the arena of the next session. It inherits the late errors and the replies, and continues the
    /// numbering of handles. All locks are marked as lost there, until [`Loss::restore_locks`].
    ///
    /// # Errors
    /// If there is no memory for it.
    pub fn next_arena(&self, session: SessionInfo) -> Result<Arena, CreateError> {
        let owner = Owner { volume: session.volume, session: session.session, epoch: session.epoch };
        let keeps_errors = !planted_bugs::is(Bug::LostWriteUnreported);
        let next = self.arena.successor(owner, keeps_errors)?;
        inherited::store(&next, &self.replies, &self.accepted)?;
        // The mark of lost locks must be the last error of a file.
        let locked = self.locked_files();
        for ino in self.unraised.difference(&locked).filter(|_| keeps_errors) {
            next.raise_late_error(*ino, Errno::EIO)?;
        }
        for ino in locked {
            next.raise_late_error(ino, LOCKS_LOST)?;
        }
        for ino in self.unraised.iter().filter(|_| keeps_errors) {
            next.mark_unreported(Some(*ino))?;
        }
        Ok(next)
    }

    /// Removes from `locks` those that the next session has regained, and unmarks the files that have lost no
    /// other lock. `vfs` must use the [`Loss::next_arena`], and must not have served any call yet.
    pub fn restore_locks(&mut self, vfs: &Vfs, is_restored: impl Fn(&LostLock) -> bool) {
        let marked = self.locked_files();
        self.locks.retain(|lock| !is_restored(lock));
        for ino in marked.difference(&self.locked_files()) {
            let previous = self.arena.late_error(*ino).errno.unwrap_or(Errno::EIO);
            if let Err(error) = vfs.arena.withdraw_late_error(*ino, previous) {
                tracing::warn!(ino = ino.0, %error, "cannot record that locks were restored");
            }
        }
    }

    fn locked_files(&self) -> BTreeSet<Ino> {
        self.locks.iter().map(|lock| lock.ino).collect()
    }
}

/// The inodes that a lost command was to change, if its caller had been told that it succeeded.
fn changed_by(Journaled { expected, command, .. }: &Journaled, with_commits: bool) -> Vec<Ino> {
    match (expected, command) {
        (Expected::Reply, _) | (_, Command::GrantWrite { .. } | Command::Touch { .. }) => Vec::new(),
        (_, Command::Lock { .. }) => Vec::new(),
        (_, Command::Commit(_)) if !with_commits => Vec::new(),
        (Expected::Ino(created), _) => [command.targets().changed, vec![*created]].concat(),
        _ => command.targets().changed,
    }
}

/// Splits the reply to the journal batch `seq` into those of the commands whose callers waited, by journal position.
fn replies_in(
    batch: Option<Reply>,
    seq: u64,
    journal: &FoundCommandJournal,
) -> Result<BTreeMap<u64, Reply>, LossError> {
    let (Some(Reply::Journaled { replies, .. }), Some((first, last))) = (batch, journal.batch(seq)) else {
        return Ok(BTreeMap::new());
    };
    let mut waiting = Vec::new();
    for entry in journal.entries.iter().filter(|entry| (first..=last).contains(&entry.jseq)) {
        // The placeholder of a withdrawn command gets a reply too.
        if entry.is_withdrawn || namespace::decode_journaled(&entry.command)?.expected == Expected::Reply {
            waiting.push(entry.jseq);
        }
    }
    Ok(waiting.into_iter().zip(replies.into_iter().map(|reply| *reply.0)).collect())
}

/// The stored reply to an applied command. If only the service knew the reply, the request fails with `EIO`.
///
/// `None` if the command was refused, and its request waits for another attempt. That attempt alone decides.
fn reply_to(arena: &Arena, entry: &FoundEntry) -> Result<Option<Reply>, LossError> {
    Ok(match arena.journal().find_unique(entry.unique)? {
        Some(RanEntry { reply: Some(reply), .. }) => Some(namespace::decode_reply(&reply)?),
        Some(last) if last.jseq > entry.jseq => None,
        _ => Some(Reply::Failed(Errno::EIO)),
    })
}

/// The moment at which the locks on a file were lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockLoss(u32);

impl LockLoss {
    /// Whether a handle of the file was open at that moment.
    pub fn concerns(self, handle: Handle) -> bool {
        handle.sample() < self.0 & crate::handle::SAMPLE_MASK
    }
}

impl Vfs {
    /// Takes over the previous session's errors that no call has reported yet. This mount must use the
    /// [`Loss::next_arena`].
    pub fn inherit_loss(&self, loss: &Loss) {
        if !planted_bugs::is(Bug::LostWriteUnreported) {
            self.unreported.inherit(&loss.unreported);
        }
    }

    /// The files with lost locks that were not released.
    pub fn files_with_lost_locks(&self) -> Vec<Ino> {
        self.arena.files_with_late_error(LOCKS_LOST)
    }

    /// Records the current moment for a file whose locks were just lost, to tell later which handles were
    /// open then.
    pub fn lock_loss(&self, ino: Ino) -> LockLoss {
        LockLoss(self.arena.late_error(ino).count)
    }

    /// Records that all lost locks on a file have been released. Handles that were open still report the loss
    /// once.
    pub fn release_lost_locks(&self, ino: Ino) {
        if let Err(error) = self.arena.replace_late_error(ino, Errno::EIO) {
            tracing::warn!(ino = ino.0, %error, "cannot record that lost locks were released");
        }
    }
}
