//! Interrupted changes: requests whose callers were killed before the end.
//!
//! Until a change begins it can be left undone, whatever it waits for: its caller is told `EINTR` at once. What it
//! comes to once it has begun may be known before the service has said so; then a killed caller need not wait for it,
//! and later requests for the inode do.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use types::{Dseq, Errno, Ino};

use crate::op::Outcome;
use crate::vfs::Vfs;

/// The early reply to a killed caller of a change that has begun.
#[derive(Clone, Debug)]
pub(crate) struct EarlyReply {
    pub(crate) outcome: Outcome,
    /// The inode whose attributes are unknown until the change is done, and the last of its records that goes with it.
    pub(crate) changes: Option<(Ino, Option<Dseq>)>,
}

#[derive(Default)]
struct Change {
    begun: bool,
    /// Its caller is gone: nothing more of it is to begin.
    unwanted: bool,
    promise: Option<Box<EarlyReply>>,
    /// Its caller has heard that.
    is_told: bool,
}

/// The changes that are being made, by their request's number.
#[derive(Default)]
pub(crate) struct Changes(Mutex<BTreeMap<u64, Change>>);

impl Changes {
    fn map(&self) -> MutexGuard<'_, BTreeMap<u64, Change>> {
        self.0.lock()
    }

    /// A request is there that will change something. It is known until what this answers is dropped.
    pub(crate) fn start(&self, unique: u64) -> Running<'_> {
        self.map().insert(unique, Change::default());
        Running { changes: self, unique }
    }

    /// To be asked in the last moment before something is changed: `false` if it must not be any more. What no request asks for
    /// may begin at any time.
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

    /// Whether a change has begun; `None`: there is none.
    #[cfg(test)]
    pub(crate) fn has_begun(&self, unique: u64) -> Option<bool> {
        self.map().get(&unique).map(|change| change.begun)
    }

    /// Nothing was changed after all.
    pub(crate) fn take_back(&self, unique: u64) {
        if let Some(change) = self.map().get_mut(&unique) {
            change.begun = false;
        }
    }

    /// From its beginning on this is what comes of it.
    pub(crate) fn set_early_reply(&self, unique: u64, promise: EarlyReply) {
        if let Some(change) = self.map().get_mut(&unique) {
            change.promise = Some(Box::new(promise));
        }
    }

    /// Something else came of it. Whether its caller was told what was promised.
    pub(crate) fn revoke_early_reply(&self, unique: u64) -> bool {
        let mut changes = self.map();
        let Some(change) = changes.get_mut(&unique) else { return false };
        change.promise = None;
        change.is_told
    }
}

/// A change that is being made, as long as it lives.
pub(crate) struct Running<'a> {
    changes: &'a Changes,
    unique: u64,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.changes.map().remove(&self.unique);
    }
}

impl Vfs {
    /// A signal reached the caller of a request that [is not idempotent](crate::Op::is_non_idempotent) (`is_killed`:
    /// SIGKILL). Returns the reply that can be sent now, if the caller need not wait for the end; the request runs
    /// on, and its own outcome is dropped then.
    pub fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        let mut changes = self.changes.map();
        let change = changes.get_mut(&unique)?;
        if change.begun
            && is_killed
            && let Some(promise) = &change.promise
        {
            if let Some((ino, gone)) = promise.changes {
                if !self.volume.session.promise(unique) {
                    // It is about to be, or was answered just now.
                    return None;
                }
                self.table.is_changing(&self.node(ino), gone);
            }
            change.is_told = true;
            return Some(Ok(promise.outcome.clone()));
        }
        change.unwanted = true;
        let begun = change.begun;
        drop(changes);
        // It may wait for room.
        self.volume.freed.notify_waiters();
        (!begun).then_some(Err(Errno::EINTR))
    }
}
