//! rename(2) of one file to one name, on two mounts at once: one caller has moved it, the other one is told `ENOENT`.
//!
//! The kernel looks up the old name, then the new one, and reports success without a request if both have one node ID, as those of
//! two hard links do. If another mount moves the file in between, both callers would take it for theirs. So the second lookup is
//! answered with an alias then: the kernel sends the rename, and the service decides.
//!
//! The first lookup may be answered from the kernel's cache. The engine then goes by the names that it has let the kernel cache.

use std::time::Duration;

use namespace::{Attr, FileKind};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use types::Errno;
use vfs::{Call, Ctx, Op};

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::references::Place;

/// Threads that are remembered. Of two in one slot the later one counts.
const CALLERS: usize = 1_024;

/// For how long after a name was given a lifetime a rename(2) may be between its two lookups.
const BETWEEN_LOOKUPS: Duration = Duration::from_secs(60);

/// How often a caller that has not gone to sleep yet is looked at, and the interval.
const LOOKS: u32 = 1_000;
const LOOK: Duration = Duration::from_millis(1);

/// What a thread has looked up last.
#[derive(Default)]
enum Last {
    /// Not known: its walk of a path may have begun with an earlier process, since each begins with another request than a lookup.
    #[default]
    Unknown,
    /// Nothing that a rename could go on with.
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

    /// Forgets a thread's lookup when it goes on to anything but the next one, or the check of a directory for it.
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
    /// Retires the node ID by which the caller has just found this inode under another name, if it has lost that name since.
    pub(crate) async fn retire_if_moved(&self, ctx: Ctx, place: &Place, attr: &Attr) -> Result<(), Errno> {
        match self.last_lookups.take(ctx.pid) {
            Last::Found(before, id) if id.ino() == attr.ino && before != *place => {
                self.retire_if_gone(id, &before, attr).await?;
            }
            // A failover may lie between both lookups. A directory may as well be one on the way, whose dentry has to stay.
            Last::Unknown
                if self.before.is_some()
                    && attr.kind == FileKind::File
                    && ctx.is_in_rename(&*self.clock).await == Some(true) =>
            {
                let known = self.known_from_before(&[attr.ino]).await;
                known.into_iter().for_each(|id| self.references.retire_given_before(id));
            }
            _ => {
                for before in self.cached_sources(ctx, place, attr).await {
                    self.retire_if_gone(NodeId(attr.ino), &before, attr).await?;
                }
            }
        }
        Ok(())
    }

    async fn retire_if_gone(&self, id: NodeId, before: &Place, attr: &Attr) -> Result<(), Errno> {
        match self.find(before).await {
            Ok(there) if there.ino == attr.ino => {}
            Err(Errno::EIO) => return Err(Errno::EIO),
            // Their ends meet in the kernel's inode, and an alias is another one. The kernel walks both paths once more.
            _ if matches!(attr.kind, FileKind::Fifo | FileKind::Socket) => {
                self.dentries.relocate(id, before, None);
                return Err(Errno::ESTALE);
            }
            _ => self.references.retire(id),
        }
        Ok(())
    }

    /// The other names of an inode, if the caller may be in rename(2) and have taken one of them from the kernel's cache.
    async fn cached_sources(&self, ctx: Ctx, place: &Place, attr: &Attr) -> Vec<Place> {
        let id = NodeId(attr.ino);
        let threads =
            self.lifetimes.wakeups.threads.as_ref().filter(|_| self.references.at(place) != Some(id));
        let Some(threads) = threads else { return Vec::new() };
        let mut others = self.dentries.cached(id, BETWEEN_LOOKUPS);
        // The kernel cannot move a directory to another parent during a rename, so it walks both paths once more.
        others.retain(|other| {
            other != place && (attr.kind != FileKind::Directory || other.parent == place.parent)
        });
        for _ in 0..if others.is_empty() { 0 } else { LOOKS } {
            match threads.call(ctx.pid) {
                Some(Call::Running) => sleep(LOOK).await,
                Some(Call::Rename) => break,
                // An expiry that waits for a lock is the only sign of a rename by a caller that is not visible.
                None if self.lifetimes.has_names(attr.ino) => break,
                _ => return Vec::new(),
            }
        }
        others
    }
}
