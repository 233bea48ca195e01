//! Locks that ended with a session, and that their owners still believe they hold.
//!
//! A lock is restored if nobody else has had a conflicting one in between, and if its file is as its owner left it. Otherwise it is
//! lost. As on NFS and CephFS, I/O through the descriptors that were open on such a file then fails until all its lost locks are
//! released. A lock often guards other files too, so whoever may rely on a lost exclusive lock cannot change anything until then.
//! That is not only the process that took it: after `flock 9` it has exited, and the shell and its children continue. So a caller may
//! make changes only if neither it nor an ancestor has the locked file open.
//!
//! A store to a mapping sends no request, and its write-back has no caller. But the kernel's pages were dropped with the session.
//! So a file gets no new pages while such a process has it open for reading and writing, as a shared mapping needs.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use namespace::{LockKind, LockOwner, LostLock, clear_lock_range};
use parking_lot::Mutex;
use tokio::time::Instant;
use types::Ino;
use vfs::{Ctx, Handle, LockLoss, Loss, Op, Outcome, Vfs};

use super::Resumable;
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// How long a thread is known to be unrelated to the lost locks. Finding that out takes a millisecond or more.
const UNRELATED_FOR: Duration = Duration::from_secs(1);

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
    /// The threads that were found to be unrelated, and when.
    unrelated: Mutex<HashMap<u32, Instant>>,
    /// The thread that has opened each handle for reading and writing. If it has exited, or an earlier engine has served it, the
    /// processes that have the file open take its place.
    users: Mutex<HashMap<(NodeId, Handle), Vec<u32>>>,
}

struct LockedFile {
    loss: LockLoss,
    /// The lost locks, unless only an earlier engine knew them.
    owners: Vec<LostLock>,
    /// In that case, the handles that were open when the locks were lost. Any of them may have had an exclusive one.
    handles: Vec<Handle>,
}

impl LockedFile {
    fn is_held(&self) -> bool {
        !self.owners.is_empty() || !self.handles.is_empty()
    }
}

impl LostLocks {
    /// Adds the files that an earlier engine has marked.
    pub(super) fn inherit(&self, mount: &SharedMount) {
        let mut files = self.files.lock();
        for ino in mount.vfs.files_with_lost_locks() {
            files.entry(ino).or_insert_with(|| {
                let loss = mount.vfs.lock_loss(ino);
                let open =
                    mount.lost_handles.iter().filter(|(of, handle)| *of == ino && loss.concerns(*handle));
                LockedFile { loss, owners: Vec::new(), handles: open.map(|(_, handle)| *handle).collect() }
            });
        }
        self.has_any.store(!files.is_empty(), Ordering::Release);
    }

    pub(super) fn add(&self, vfs: &Vfs, locks: Vec<LostLock>) {
        self.unrelated.lock().clear();
        let mut files = self.files.lock();
        for lock in locks {
            let loss = vfs.lock_loss(lock.ino);
            let file = files.entry(lock.ino).or_insert_with(|| LockedFile {
                loss,
                owners: Vec::new(),
                handles: Vec::new(),
            });
            file.loss = loss;
            file.owners.push(lock);
        }
        self.has_any.store(!files.is_empty(), Ordering::Release);
    }

    /// Whether an operation must fail. One that releases lost locks is noted.
    pub(super) fn refuses(&self, mount: &SharedMount, op: &Op, ctx: Ctx) -> bool {
        if let Op::Release { ino, handle } = *op
            && handle.is_mappable()
        {
            self.users.lock().remove(&(NodeId(ino), handle));
        }
        if !self.has_any.load(Ordering::Acquire) {
            return false;
        }
        let vfs = &*mount.vfs;
        if let Op::Read { ino, handle, flags, .. } = *op
            && flags.fills_pages
            && (handle.is_mappable() && self.may_rely_on_lost_lock(vfs, ctx)
                || self.may_get_unlocked_stores(mount, NodeId(ino), ctx))
        {
            return true;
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
        // A write-back has no caller.
        let has_caller = !matches!(op, Op::Write { flags, .. } if flags.write_back);
        uses_stale_handle || op.is_non_idempotent() && has_caller && self.may_rely_on_lost_lock(vfs, ctx)
    }

    /// Notes who has opened a file. One that may get no pages loses those that it has, and is read without them.
    pub(super) fn note_open(&self, mount: &SharedMount, op: &Op, ctx: Ctx, outcome: &mut Outcome) {
        let (id, handle) = match (op, &*outcome) {
            (&Op::Open { ino, .. }, &Outcome::Opened { handle, .. })
            | (_, &Outcome::Created { nodeid: ino, handle, .. }) => (NodeId(ino), handle),
            _ => return,
        };
        if handle.is_mappable() {
            self.users.lock().insert((id, handle), vec![ctx.pid]);
        }
        if let Outcome::Opened { keep_cache, direct, .. } = outcome
            && self.has_any.load(Ordering::Acquire)
            && self.may_get_unlocked_stores(mount, id, ctx)
        {
            (*keep_cache, *direct) = (false, true);
        }
    }

    /// Whether a process that may rely on a lost lock could have a shared mapping of this file.
    fn may_get_unlocked_stores(&self, mount: &SharedMount, id: NodeId, ctx: Ctx) -> bool {
        let handles: Vec<_> = mount.pages.iter().flat_map(|pages| pages.mappable_handles(id)).collect();
        let (_, lockers) = self.exclusive();
        let Some(kernel) = mount.vfs.kernel().filter(|_| !handles.is_empty() && !lockers.is_empty()) else {
            return false;
        };
        let is_related = |pid: &u32| self.may_rely_on_lost_lock(&mount.vfs, Ctx { pid: *pid, ..ctx });
        let is_alive = |pid: &u32| *pid == 0 || kernel.has_open(*pid, &[]).is_some();
        let has_related_user = |handle| {
            let known = self.users.lock().get(&(id, handle)).cloned();
            let users = known.filter(|users| users.iter().all(is_alive)).unwrap_or_else(|| {
                let found = kernel.users_of(id.ino());
                self.users.lock().insert((id, handle), found.clone());
                found
            });
            users.iter().any(is_related)
        };
        // A process that has taken a lock may have inherited the descriptor.
        lockers.iter().any(|pid| kernel.has_open(*pid, &[id.ino()]) == Some(true))
            || handles.into_iter().any(has_related_user)
    }

    fn note_release(&self, vfs: &Vfs, op: &Op) {
        let (Op::Unlock { ino, .. } | Op::Flush { ino, .. } | Op::Release { ino, .. }) = *op else { return };
        let (ino, mut files) = (NodeId(ino).ino(), self.files.lock());
        let Some(file) = files.get_mut(&ino).filter(|file| file.is_held()) else { return };
        if let Op::Release { handle, .. } = *op {
            file.handles.retain(|open| *open != handle);
        }
        file.owners.retain_mut(|lock| match *op {
            Op::Unlock { owner, start, last, .. } if owner == lock.owner => {
                clear_lock_range(&mut lock.ranges, start, last);
                !lock.ranges.is_empty()
            }
            Op::Flush { owner, .. } => lock.owner != LockOwner { kind: LockKind::Record, id: owner },
            Op::Release { handle, .. } => lock.handle != handle.0,
            _ => true,
        });
        if !file.is_held() {
            files.remove(&ino);
            vfs.release_lost_locks(ino);
            self.has_any.store(!files.is_empty(), Ordering::Release);
        }
    }

    /// The files with lost exclusive locks, and the processes that took those. The ID 0 stands for one that is not known.
    fn exclusive(&self) -> (Vec<Ino>, Vec<u32>) {
        let (mut inos, mut lockers) = (Vec::new(), Vec::new());
        for (ino, file) in self.files.lock().iter() {
            let exclusive = file.owners.iter().filter(|lock| lock.ranges.iter().any(|range| range.exclusive));
            let before = lockers.len();
            lockers.extend(exclusive.map(|lock| lock.pid).chain(file.handles.first().map(|_| 0)));
            inos.extend((lockers.len() > before).then_some(*ino));
        }
        lockers.sort_unstable();
        lockers.dedup();
        (inos, lockers)
    }

    /// Whether the caller may believe that it has one of the lost exclusive locks, or works for a process that does.
    fn may_rely_on_lost_lock(&self, vfs: &Vfs, ctx: Ctx) -> bool {
        let (inos, lockers) = self.exclusive();
        if inos.is_empty() {
            return false;
        }
        if !ctx.is_visible() {
            // The ID is 0 outside the engine's PID namespace, where a locker inside it has no descendants.
            return ctx.pid != 0 || lockers.contains(&0);
        }
        let is_fresh = |found: &Instant| found.elapsed() < UNRELATED_FOR;
        if self.unrelated.lock().get(&ctx.pid).is_some_and(is_fresh) {
            return false;
        }
        let kernel = vfs.kernel();
        let has_open = |pid| kernel.as_ref().map_or(Some(false), |kernel| kernel.has_open(pid, &inos));
        // An engine without privileges cannot inspect the ancestors of other users, who cannot use its mount either.
        let is_related = lockers.iter().any(|pid| ctx.is_thread_of(*pid))
            || has_open(ctx.pid) != Some(false)
            || ctx.ancestors().any(|pid| lockers.contains(&pid) || has_open(pid) == Some(true));
        if !is_related {
            let mut unrelated = self.unrelated.lock();
            unrelated.retain(|_, found| is_fresh(found));
            unrelated.insert(ctx.pid, Instant::now());
        }
        is_related
    }
}
