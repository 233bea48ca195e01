//! Handles signals that interrupt the caller of a request which changes something.
//!
//! Until the change begins, it can be canceled whatever it is waiting for, and the caller gets `EINTR` at
//! once. After it has begun, its outcome may be known before the service confirms it. A killed caller then
//! gets an *early reply*, and later requests for the inode wait for the change instead. A command that waits
//! for another mount is withdrawn.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use types::{Dseq, Errno, Ino};

use crate::op::Outcome;
use crate::vfs::Vfs;

/// The reply that a killed caller can be given while its change is still in progress.
#[derive(Clone, Debug)]
pub(crate) struct EarlyReply {
    pub(crate) outcome: Outcome,
    /// The inode whose attributes are unknown until the change is done, and the last buffered write that the
    /// change truncates.
    pub(crate) changes: Option<(Ino, Option<Dseq>)>,
}

#[derive(Default)]
struct Change {
    begun: bool,
    /// The caller was interrupted, so no further part of the change may begin.
    unwanted: bool,
    promise: Option<Box<EarlyReply>>,
    /// The early reply has been sent.
    has_replied_early: bool,
}

/// The changes in progress, by request ID.
#[derive(Default)]
pub(crate) struct Changes(Mutex<BTreeMap<u64, Change>>);

impl Changes {
    fn map(&self) -> MutexGuard<'_, BTreeMap<u64, Change>> {
        self.0.lock()
    }

    /// Registers a request that will change something, until the returned guard is dropped.
    pub(crate) fn start(&self, unique: u64) -> Running<'_> {
        self.map().insert(unique, Change::default());
        Running { changes: self, unique }
    }

    /// Call this immediately before changing anything. Returns `false` if the request was interrupted and
    /// must not proceed. Work that belongs to no request may always begin.
    pub(crate) fn begin(&self, unique: u64) -> bool {
        match self.map().get_mut(&unique) {
            Some(change) if change.unwanted => false,
            Some(change) => {
                change.begun = true;
                true
            }
            None => true,
        }
    }

    /// Whether a request's caller was interrupted.
    pub(crate) fn is_unwanted(&self, unique: u64) -> bool {
        self.map().get(&unique).is_some_and(|change| change.unwanted)
    }

    /// Whether a request's change has begun. `None` if the request is not registered.
    #[cfg(test)]
    pub(crate) fn has_begun(&self, unique: u64) -> Option<bool> {
        self.map().get(&unique).map(|change| change.begun)
    }

    /// Reverts [`Changes::begin`], because nothing was changed after all.
    pub(crate) fn take_back(&self, unique: u64) {
        if let Some(change) = self.map().get_mut(&unique) {
            change.begun = false;
        }
    }

    /// Sets the reply that a killed caller may get once the change has begun.
    pub(crate) fn set_early_reply(&self, unique: u64, promise: EarlyReply) {
        if let Some(change) = self.map().get_mut(&unique) {
            change.promise = Some(Box::new(promise));
        }
    }

    /// Withdraws the early reply, because the change had a different outcome. Returns whether that reply was
    /// already sent.
    pub(crate) fn revoke_early_reply(&self, unique: u64) -> bool {
        let mut changes = self.map();
        let Some(change) = changes.get_mut(&unique) else { return false };
        change.promise = None;
        change.has_replied_early
    }
}

/// Keeps a change registered until it is dropped.
pub(crate) struct Running<'a> {
    changes: &'a Changes,
    unique: u64,
}

impl Running<'_> {
    /// Unregisters a change that has not begun. Returns `false` if its caller was told that it is canceled.
    pub(crate) fn end_if_wanted(self) -> bool {
        self.changes.map().remove(&self.unique).is_none_or(|change| !change.unwanted)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.changes.map().remove(&self.unique);
    }
}

impl Vfs {
    /// Handles a signal to the caller of a request that [is not idempotent](crate::Op::is_non_idempotent);
    /// `is_killed` means SIGKILL. Returns a reply to send now if the caller need not wait. The request then
    /// keeps running, and its own result is discarded.
    pub fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        let mut changes = self.changes.map();
        let change = changes.get_mut(&unique)?;
        self.volume.session.withdraw(unique);
        if change.begun
            && is_killed
            && let Some(promise) = &change.promise
        {
            if let Some((ino, gone)) = promise.changes {
                if !self.volume.session.promise(unique) {
                    // The command is not queued: it is about to be journaled, or has just completed.
                    return None;
                }
                self.table.is_changing(&self.node(ino), gone);
            }
            change.has_replied_early = true;
            return Some(Ok(promise.outcome.clone()));
        }
        change.unwanted = true;
        let begun = change.begun;
        drop(changes);
        // Wake the request in case it is waiting for space in the arena.
        self.volume.freed.notify_waiters();
        (!begun).then_some(Err(Errno::EINTR))
    }
}
