//! Locks that ended with a session, and that their owners still believe they hold.
//!
//! They are not taken again, because another program may have held them in between. As on NFS and CephFS, I/O through the
//! descriptors that were open on such a file fails until all its lost locks are released. A lock often guards other files too,
//! so a process that has lost an exclusive lock cannot change anything until it releases that lock. Nor can its
//! descendants if it is an flock(2), which they inherit: flock(1) takes one, and runs its command in a child.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use namespace::{LockKind, LockOwner, LostLock, clear_lock_range};
use types::Ino;
use vfs::{Ctx, Handle, LockLoss, Op, Vfs};

use crate::nodeid::NodeId;

/// How far up the tree of processes the owner of a lock is looked for.
const ANCESTORS_MAX: usize = 32;

/// See the module.
#[derive(Default)]
pub(super) struct LostLocks {
    files: Mutex<BTreeMap<Ino, LockedFile>>,
    /// Spares calls the lock while there are none.
    has_any: AtomicBool,
}

struct LockedFile {
    loss: LockLoss,
    /// Empty if an earlier engine knew them. The old descriptors then fail until they are closed.
    owners: Vec<LostLock>,
}

impl LostLocks {
    fn files(&self) -> MutexGuard<'_, BTreeMap<Ino, LockedFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the files that an earlier engine has marked.
    pub(super) fn inherit(&self, vfs: &Vfs) {
        let mut files = self.files();
        for ino in vfs.files_with_lost_locks() {
            files.entry(ino).or_insert_with(|| LockedFile { loss: vfs.lock_loss(ino), owners: Vec::new() });
        }
        self.has_any.store(!files.is_empty(), Ordering::Release);
    }

    pub(super) fn add(&self, vfs: &Vfs, locks: Vec<LostLock>) {
        let mut files = self.files();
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
            self.files().get(&NodeId(id).ino()).is_some_and(|file| file.loss.concerns(handle))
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
        uses_stale_handle || op.is_non_idempotent() && self.has_lost_exclusive_lock(ctx.pid)
    }

    fn note_release(&self, vfs: &Vfs, op: &Op) {
        let (Op::Unlock { ino, .. } | Op::Flush { ino, .. } | Op::Release { ino, .. }) = *op else { return };
        let (ino, mut files) = (NodeId(ino).ino(), self.files());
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

    /// Whether a thread belongs to a process that has lost an exclusive lock, or has inherited one.
    fn has_lost_exclusive_lock(&self, thread: u32) -> bool {
        let mut processes: Vec<(u32, LockKind)> = {
            let files = self.files();
            let locks = files.values().flat_map(|file| &file.owners);
            locks
                .filter(|lock| lock.ranges.iter().any(|range| range.exclusive))
                .map(|lock| (lock.pid, lock.owner.kind))
                .collect()
        };
        processes.sort_unstable();
        processes.dedup();
        let has_thread =
            |pid: u32| pid == thread || Path::new(&format!("/proc/{pid}/task/{thread}")).exists();
        let has_inherited = || {
            processes.iter().any(|(_, kind)| *kind == LockKind::Flock)
                && std::iter::successors(parent_of(thread), |pid| parent_of(*pid))
                    .take(ANCESTORS_MAX)
                    .any(|pid| processes.contains(&(pid, LockKind::Flock)))
        };
        thread != 0 && (processes.iter().any(|(pid, _)| has_thread(*pid)) || has_inherited())
    }
}

/// The parent of a thread's process, if both can be seen.
fn parent_of(thread: u32) -> Option<u32> {
    let status = std::fs::read(format!("/proc/{thread}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse::<u32>().ok().filter(|parent| *parent != 0)
}
