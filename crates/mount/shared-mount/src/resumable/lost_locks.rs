//! Locks that ended with a session, and that their owners still believe they hold.
//!
//! A lock is restored if nobody else has had a conflicting one in between, and if its file is as its owner left it. Otherwise it is
//! lost. As on NFS and CephFS, I/O through the descriptors that were open on such a file then fails until all its lost locks are
//! released. A lock often guards other files too, so a process that has lost an exclusive lock cannot change anything until it
//! releases that lock. Nor can its descendants if it is an flock(2), which they inherit: flock(1) takes one, and runs its command in
//! a child.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use namespace::{LockKind, LockOwner, LostLock, clear_lock_range};
use parking_lot::Mutex;
use types::Ino;
use vfs::{Ctx, Handle, LockLoss, Loss, Op, Vfs};

use super::Resumable;
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

impl Resumable {
    /// Gets those locks back that can be restored, and has the fence record deleted. The holder must have the arena of `mount`, in
    /// which all locks are marked as lost: if the engine dies now, they stay lost.
    #[border::boxed]
    pub async fn restore_locks(&self, mount: &SharedMount, loss: &mut Loss) {
        let unwritten = std::mem::take(&mut self.paused.lock().unwritten);
        // The owner of a lock may cache its file, and would continue from changes that no longer exist.
        let intact =
            loss.locks.iter().filter(|lock| loss.is_intact(lock.ino) && !unwritten.contains(&lock.ino));
        let (unsent, recorded): (Vec<_>, Vec<_>) = intact.cloned().partition(|lock| loss.is_unsent(lock));
        match mount.take_over_locks(loss.session(), &recorded, &unsent).await {
            Ok(()) => loss.restore_locks(&mount.vfs, |lock| mount.has_locks(lock.ino, lock.owner)),
            Err(error) => {
                tracing::warn!(%error, "cannot restore the locks of a fenced session, so they are lost")
            }
        }
    }
}

/// The files whose locks were lost with a fenced session, and the owners of those locks.
#[derive(Default)]
pub(super) struct LostLocks {
    files: Mutex<BTreeMap<Ino, LockedFile>>,
    /// Lets calls skip the mutex while no lock is lost.
    has_any: AtomicBool,
}

struct LockedFile {
    loss: LockLoss,
    /// The lost locks; empty if only an earlier engine knew them. The old descriptors then fail until they are closed.
    owners: Vec<LostLock>,
}

impl LostLocks {
    /// Adds the files that an earlier engine has marked.
    pub(super) fn inherit(&self, vfs: &Vfs) {
        let mut files = self.files.lock();
        for ino in vfs.files_with_lost_locks() {
            files.entry(ino).or_insert_with(|| LockedFile { loss: vfs.lock_loss(ino), owners: Vec::new() });
        }
        self.has_any.store(!files.is_empty(), Ordering::Release);
    }

    pub(super) fn add(&self, vfs: &Vfs, locks: Vec<LostLock>) {
        let mut files = self.files.lock();
        for lock in locks {
            let loss = vfs.lock_loss(lock.ino);
            let file = files.entry(lock.ino).or_insert_with(|| LockedFile { loss, owners: Vec::new() });
            file.loss = loss;
            file.owners.push(lock);
        }
        self.has_any.store(!files.is_empty(), Ordering::Release);
    }

    /// Whether an operation must fail. One that releases lost locks is noted.
    pub(super) fn refuses(&self, vfs: &Vfs, op: &Op, ctx: Ctx) -> bool {
        if !self.has_any.load(Ordering::Acquire) {
            return false;
        }
        let is_stale = |id: Ino, handle: Handle| {
            self.files.lock().get(&NodeId(id).ino()).is_some_and(|file| file.loss.concerns(handle))
        };
        let uses_stale_handle = match *op {
            Op::Read { ino, handle, .. }
            | Op::Write { ino, handle, .. }
            | Op::Fsync { ino, handle, .. }
            | Op::Fallocate { ino, handle, .. } => is_stale(ino, handle),
            Op::CopyRange { ino, handle, to, to_handle, .. } => {
                is_stale(ino, handle) || is_stale(to, to_handle)
            }
            Op::SetLock { ino, lock, .. } => is_stale(ino, Handle(lock.handle)),
            _ => {
                self.note_release(vfs, op);
                false
            }
        };
        uses_stale_handle || op.is_non_idempotent() && self.has_lost_exclusive_lock(ctx)
    }

    fn note_release(&self, vfs: &Vfs, op: &Op) {
        let (Op::Unlock { ino, .. } | Op::Flush { ino, .. } | Op::Release { ino, .. }) = *op else { return };
        let (ino, mut files) = (NodeId(ino).ino(), self.files.lock());
        let Some(file) = files.get_mut(&ino).filter(|file| !file.owners.is_empty()) else { return };
        file.owners.retain_mut(|lock| match *op {
            Op::Unlock { owner, start, last, .. } if owner == lock.owner => {
                clear_lock_range(&mut lock.ranges, start, last);
                !lock.ranges.is_empty()
            }
            Op::Flush { owner, .. } => lock.owner != LockOwner { kind: LockKind::Record, id: owner },
            Op::Release { handle, .. } => lock.handle != handle.0,
            _ => true,
        });
        if file.owners.is_empty() {
            files.remove(&ino);
            vfs.release_lost_locks(ino);
            self.has_any.store(!files.is_empty(), Ordering::Release);
        }
    }

    /// Whether the caller belongs to a process that has lost an exclusive lock, or has inherited one.
    fn has_lost_exclusive_lock(&self, ctx: Ctx) -> bool {
        let mut processes: Vec<(u32, LockKind)> = {
            let files = self.files.lock();
            let locks = files.values().flat_map(|file| &file.owners);
            locks
                .filter(|lock| lock.ranges.iter().any(|range| range.exclusive))
                .map(|lock| (lock.pid, lock.owner.kind))
                .collect()
        };
        processes.sort_unstable();
        processes.dedup();
        let has_inherited = || {
            processes.iter().any(|(_, kind)| *kind == LockKind::Flock)
                && ctx.ancestors().any(|pid| processes.contains(&(pid, LockKind::Flock)))
        };
        processes.iter().any(|(pid, _)| ctx.is_thread_of(*pid)) || has_inherited()
    }
}
