//! Makes sure that when two mounts rename one file to the same name at once, one succeeds and the other gets `ENOENT`.
//!
//! The kernel looks up the old name and then the new one. If both have the same node ID, as two hard links do, it
//! reports success without sending a request. If another mount moves the file between the two lookups, both callers
//! would believe that they had moved it. In that case the second lookup is answered with an alias, so the kernel sends
//! the rename and the metadata service decides.
//!
//! The kernel may answer the first lookup from its cache. The engine then relies on its record of the names that it has
//! let the kernel cache.

use namespace::{Attr, FileKind};
use parking_lot::{Mutex, MutexGuard};
use types::Errno;
use vfs::{Call, Ctx, Op};

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::references::Place;

/// The number of slots for remembering threads. If two threads share a slot, the later one wins.
const CALLERS: usize = 1_024;

/// What a thread has looked up last.
#[derive(Default)]
enum Last {
    /// Unknown. The thread's path walk may have begun under an earlier engine, since every walk begins with a request
    /// other than a lookup.
    #[default]
    Unknown,
    /// Nothing that could be the first lookup of a rename.
    Nothing,
    Found(Place, NodeId),
}

/// The last lookup of each thread, with the thread's number.
pub(crate) struct LastLookups(Vec<Mutex<(u32, Last)>>);

impl Default for LastLookups {
    fn default() -> LastLookups {
        LastLookups((0..CALLERS).map(|_| Mutex::default()).collect())
    }
}

impl LastLookups {
    fn slot(&self, pid: u32) -> MutexGuard<'_, (u32, Last)> {
        self.0[pid as usize % CALLERS].lock()
    }

    pub(crate) fn note(&self, pid: u32, place: Place, id: NodeId) {
        *self.slot(pid) = (pid, Last::Found(place, id));
    }

    /// Forgets a thread's last lookup when it sends anything but another lookup, or the directory permission check that
    /// precedes one.
    pub(crate) fn note_request(&self, pid: u32, op: &Op) {
        let mut slot = self.slot(pid);
        match (op, &*slot) {
            (Op::Lookup { .. }, _) => {}
            (Op::GetAttr { ino }, (caller, Last::Found(_, found))) if *caller == pid && found.0 != *ino => {}
            _ => *slot = (pid, Last::Nothing),
        }
    }

    fn take(&self, pid: u32) -> Last {
        match std::mem::replace(&mut *self.slot(pid), (pid, Last::Nothing)) {
            (caller, last) if caller == pid => last,
            _ => Last::Unknown,
        }
    }
}

impl SharedMount {
    /// Retires the node ID under which the caller just found this inode by another name, if the inode has lost that
    /// name since.
    pub(crate) async fn retire_if_moved(&self, ctx: Ctx, place: &Place, attr: &Attr) -> Result<(), Errno> {
        match self.last_lookups.take(ctx.pid) {
            // The kernel has this name already, from a rename on this mount for example. An overlay whose file got another node
            // ID would fail with `ESTALE` from then on.
            _ if self.references.at(place).is_some_and(|id| id.ino() == attr.ino) => {}
            Last::Found(before, id) if id.ino() == attr.ino && before != *place => {
                self.retire_if_gone(ctx, id, &before, attr).await?;
            }
            // A failover may have happened between the two lookups. But a directory may just be part of the path, and
            // its dentry must then stay.
            Last::Unknown
                if self.before.is_some()
                    && attr.kind == FileKind::File
                    && self.call_of(ctx).await == Some(Call::Rename)
                    && !self.stack_of(ctx).await.is_in_overlay =>
            {
                let known = self.known_from_before(&[attr.ino]).await;
                known.into_iter().for_each(|id| self.references.retire_given_before(id));
            }
            _ => {
                for before in self.cached_sources(ctx, place, attr).await {
                    self.retire_if_gone(ctx, NodeId(attr.ino), &before, attr).await?;
                }
            }
        }
        Ok(())
    }

    async fn retire_if_gone(&self, ctx: Ctx, id: NodeId, before: &Place, attr: &Attr) -> Result<(), Errno> {
        match self.find(before).await {
            Ok(there) if there.ino == attr.ino => {}
            Err(Errno::EIO) => return Err(Errno::EIO),
            // The ends of a FIFO or socket meet in the kernel's inode, and an alias would be a different inode. A
            // rename finds no target instead, and so it is sent.
            _ if matches!(attr.kind, FileKind::Fifo | FileKind::Socket) => {
                self.dentries.relocate(id, before, None);
                if self.call_of(ctx).await == Some(Call::Rename) {
                    return Err(Errno::ENOENT);
                }
            }
            _ => self.references.retire(id),
        }
        Ok(())
    }

    /// The other names of an inode, if the caller may be in rename(2) and have taken one of them from the kernel's cache.
    async fn cached_sources(&self, ctx: Ctx, place: &Place, attr: &Attr) -> Vec<Place> {
        let mut others = self.dentries.of(NodeId(attr.ino));
        // The kernel cannot move a directory to another parent during a rename, so it walks both paths once more.
        others.retain(|other| {
            other != place && (attr.kind != FileKind::Directory || other.parent == place.parent)
        });
        if others.is_empty() {
            return others;
        }
        match self.call_of(ctx).await {
            Some(Call::Rename | Call::Running) => others,
            // If the caller's thread is not visible, an expiry waiting for a lock is the only sign of a rename.
            None if self.lifetimes.has_names(attr.ino) => others,
            _ => Vec::new(),
        }
    }
}
