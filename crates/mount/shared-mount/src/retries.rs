//! Recognizes the second attempt of a system call that was refused with `ESTALE`; see `stale_paths`.
//!
//! No request says that it is one, so the engine follows the refused thread: it looks up its path, and then sends its request
//! again. The attempt can also end in the kernel, with `ENOENT` for example, and the thread's next call must then be checked like
//! any other. A request therefore counts as the second attempt only if it is about the end of that very walk.
//!
//! A walk may miss a name, and then find it because another mount has created it. That looks just like a call that has ended with
//! `ENOENT`, and a later one. Such a request is checked, but only against this engine's records: after a failover it would otherwise
//! be refused a second time for the names that the earlier engine may have left.

use std::collections::HashMap;

use namespace::FileKind;
use parking_lot::{Mutex, MutexGuard};
use types::Errno;
use vfs::{Ctx, Op, Outcome};

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::open_files::{Refusal, Slot};
use crate::references::Place;
use crate::stale_paths::is_retried;

/// The most threads that are followed. Above that the older half is dropped, which are threads that have ended.
const THREADS_MAX: usize = 4_096;

/// How often one walk looks up a missing name: to check its dentry, and again after dropping that.
const MISSES_MAX: u8 = 2;

/// How far a second attempt has come.
enum Walk {
    /// The walk has looked up nothing yet. A path through /proc/self/fd, or to a file that is a mount point, needs no
    /// lookup.
    Begun,
    /// The walk has found a directory or a symbolic link.
    Passed(Place, NodeId),
    /// The walk has found another kind of inode, at which a path ends.
    Found(Place, NodeId),
    /// The walk has failed to find this name the given number of times.
    Missed(Place, u8),
    /// The walk failed to find a name under an earlier engine.
    MissedBefore,
    /// The walk has found a file under the name that it had missed, unless that lookup belongs to a later call.
    Refound(Place, NodeId),
    /// The call is rename(2) or link(2), whose two walks are not tracked.
    TwoPaths,
    /// A lookup may have failed with `ESTALE`. It is not known in which call, so the next request is checked like any other.
    Possible,
    /// An earlier engine refused the call. If it died before its reply, the refused request comes again.
    Inherited(Refusal),
    /// The call has opened the file. `O_TRUNC` follows as a request that looks like truncate(2).
    Opened(NodeId),
    /// The call has sent its last request, which a failover may still resend.
    Ended,
}

struct Retry {
    /// The node ID of the refused request.
    refused: Option<NodeId>,
    walk: Walk,
    /// Its record in the table of open files, for the next engine.
    slot: Option<Slot>,
    /// Orders the refusals.
    number: u64,
}

/// The threads that were refused, by their IDs.
pub(crate) struct Retries(Mutex<(HashMap<u32, Retry>, u64)>);

impl Retry {
    /// Whether a request about `id` completes the attempt.
    fn ends_with(&self, ctx: Ctx, id: NodeId, op: &Op) -> bool {
        let name = match op {
            Op::Create { name, .. } | Op::Unlink { name, .. } | Op::Rmdir { name, .. } => Some(name),
            _ => None,
        };
        let has_two_paths = has_two_paths(op);
        match (&self.walk, name) {
            (Walk::Inherited(refusal), _) => *refusal != Refusal::of(ctx),
            (Walk::TwoPaths, _) => has_two_paths,
            (Walk::MissedBefore | Walk::Refound(..), _) => false,
            _ if has_two_paths => false,
            (Walk::Begun, _) => self.refused == Some(id),
            (Walk::Passed(place, _) | Walk::Found(place, _) | Walk::Missed(place, _), Some(name)) => {
                place.parent == id && place.name == *name
            }
            (Walk::Passed(_, found) | Walk::Found(_, found), None) => {
                *found == id || self.refused == Some(id)
            }
            (Walk::Opened(file), _) => {
                *file == id && matches!(op, Op::SetAttr { set, .. } if set.size == Some(0))
            }
            (Walk::Missed(..) | Walk::Possible | Walk::Ended, _) => false,
        }
    }
}

impl Walk {
    /// The walk after a lookup. `None` if the lookup belongs to a later call.
    fn after(&self, place: Place, found: Option<(NodeId, FileKind)>) -> Option<Walk> {
        match (self, found) {
            (Walk::TwoPaths, _) => Some(Walk::TwoPaths),
            (Walk::Possible, _) => Some(Walk::Possible),
            (Walk::Opened(_) | Walk::Ended, _) => None,
            (Walk::Found(last, _) | Walk::Missed(last, _) | Walk::Refound(last, _), _) if *last != place => {
                None
            }
            (Walk::Missed(..) | Walk::MissedBefore | Walk::Refound(..), Some((id, kind))) => {
                (kind == FileKind::File).then_some(Walk::Refound(place, id))
            }
            (Walk::Missed(_, misses), None) => {
                (*misses < MISSES_MAX).then(|| Walk::Missed(place, misses + 1))
            }
            (_, None) => Some(Walk::Missed(place, 1)),
            (_, Some((id, FileKind::Directory | FileKind::Symlink))) => Some(Walk::Passed(place, id)),
            (_, Some((id, _))) => Some(Walk::Found(place, id)),
        }
    }

    fn has_missed(&self) -> bool {
        matches!(self, Walk::Missed(..) | Walk::MissedBefore)
    }
}

/// Whether the request's system call has walked two paths.
pub(crate) fn has_two_paths(op: &Op) -> bool {
    matches!(op, Op::Rename { .. } | Op::Link { .. })
}

impl Retries {
    /// `inherited` contains the refusals of an earlier engine.
    pub(crate) fn new(inherited: Vec<(Slot, Refusal)>) -> Retries {
        let retry = |(slot, refusal): (Slot, Refusal)| {
            let walk = if refusal.has_missed() { Walk::MissedBefore } else { Walk::Inherited(refusal) };
            (refusal.pid, Retry { refused: None, walk, slot: Some(slot), number: 0 })
        };
        Retries(Mutex::new((inherited.into_iter().map(retry).collect(), 0)))
    }

    fn state(&self) -> MutexGuard<'_, (HashMap<u32, Retry>, u64)> {
        self.0.lock()
    }

    /// Whether a thread may be making its second attempt.
    pub(crate) fn follows(&self, pid: u32) -> bool {
        self.state().0.contains_key(&pid)
    }

    /// Whether a name that this thread has just found may get a lifetime, which makes the calls that use it subject to refusal.
    ///
    /// Not if the second attempt of such a call would go unrecognized: all threads that are not visible have the ID 0, and a name
    /// that appears after a miss is taken for that of a later call.
    pub(crate) fn allows_lifetime(&self, pid: u32) -> bool {
        let is_unsure = |retry: &Retry| retry.walk.has_missed() || matches!(retry.walk, Walk::Refound(..));
        pid != 0 && !self.state().0.get(&pid).is_some_and(is_unsure)
    }

    /// Whether the thread's present request is about a file that it has looked up since it was refused.
    pub(crate) fn has_walked(&self, pid: u32) -> bool {
        matches!(self.state().0.get(&pid), Some(Retry { walk: Walk::Opened(_) | Walk::Ended, .. }))
    }
}

impl SharedMount {
    /// Follows a thread whose request about `id` is answered with `ESTALE`.
    pub(crate) fn expect_retry(&self, ctx: Ctx, id: NodeId, has_two_paths: bool) {
        // The next engine refuses only opens and truncations without having seen the path.
        let pages = self.pages.as_ref().filter(|_| ctx.pid != 0 && !has_two_paths);
        let slot = pages.and_then(|pages| pages.record_refusal(Refusal::of(ctx)));
        self.follow(ctx.pid, Some(id), if has_two_paths { Walk::TwoPaths } else { Walk::Begun }, slot);
    }

    fn follow(&self, pid: u32, refused: Option<NodeId>, walk: Walk, slot: Option<Slot>) {
        let (threads, last) = &mut *self.retries.state();
        if threads.len() >= THREADS_MAX {
            let oldest_kept = last.saturating_sub(THREADS_MAX as u64 / 2);
            for (_, retry) in threads.extract_if(|_, retry| retry.number <= oldest_kept) {
                self.erase(retry.slot);
            }
        }
        *last += 1;
        let earlier = threads.insert(pid, Retry { refused, walk, slot, number: *last });
        self.erase(earlier.and_then(|retry| retry.slot));
    }

    /// Notes a thread's request about `id`. Returns whether it completes a second attempt.
    pub(crate) fn is_second_attempt(&self, ctx: Ctx, id: NodeId, op: &Op) -> bool {
        // The kernel sends these on its way: for the walk, for permissions and capabilities, and to undo the first attempt.
        if matches!(
            op,
            Op::Lookup { .. }
                | Op::GetAttr { .. }
                | Op::ReadLink { .. }
                | Op::GetXattr { .. }
                | Op::RemoveXattr { .. }
                | Op::Release { .. }
        ) {
            return false;
        }
        let (threads, _) = &mut *self.retries.state();
        let Some(retry) = threads.get_mut(&ctx.pid) else { return false };
        let is_second = is_retried(op) && retry.ends_with(ctx, id, op);
        let may_be_second =
            is_second || is_retried(op) && matches!(retry.walk, Walk::Refound(_, found) if found == id);
        match op {
            Op::Open { .. } if may_be_second => retry.walk = Walk::Opened(id),
            Op::SetAttr { .. } if may_be_second => retry.walk = Walk::Ended,
            _ => self.erase(threads.remove(&ctx.pid).and_then(|retry| retry.slot)),
        }
        is_second
    }

    /// Notes the result of a thread's lookup.
    pub(crate) fn follow_lookup(&self, pid: u32, place: &Place, result: &Result<Outcome, Errno>) {
        self.advance_walk(pid, place, result);
        // The kernel fails with `ESTALE` itself if it cannot take the locks for a move (`__d_unalias` in fs/dcache.c).
        let may_be_repeated = match result {
            Ok(Outcome::Entry { attr, .. }) => {
                attr.kind == FileKind::Directory && self.references.is_moving(pid)
            }
            result => matches!(result, Err(Errno::ESTALE)),
        };
        if may_be_repeated && pid != 0 && !self.retries.follows(pid) {
            self.follow(pid, None, Walk::Possible, None);
        }
    }

    fn advance_walk(&self, pid: u32, place: &Place, result: &Result<Outcome, Errno>) {
        let (threads, _) = &mut *self.retries.state();
        let Some(retry) = threads.get_mut(&pid) else { return };
        let found = match result {
            Ok(Outcome::Entry { nodeid, attr, .. }) => Some((NodeId(*nodeid), attr.kind)),
            _ => None,
        };
        match retry.walk.after(place.clone(), found) {
            Some(walk) => {
                if walk.has_missed() != retry.walk.has_missed() && retry.slot.is_some() {
                    self.erase(retry.slot.take());
                    let refusal = Refusal::after_lookup(pid, walk.has_missed());
                    retry.slot = self.pages.as_ref().and_then(|pages| pages.record_refusal(refusal));
                }
                retry.walk = walk;
            }
            None => self.erase(threads.remove(&pid).and_then(|retry| retry.slot)),
        }
    }

    fn erase(&self, slot: Option<Slot>) {
        if let Some((pages, slot)) = self.pages.as_ref().zip(slot) {
            pages.erase_refusal(slot);
        }
    }
}
