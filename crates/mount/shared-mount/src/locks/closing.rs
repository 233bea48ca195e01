//! The locks of an open file end with its last close.
//!
//! The kernel reports every close, but not whether it was the last one. The release that says so comes after close(2) has returned,
//! and can be queued for long. So no lock is refused before the releases of the closed descriptors are known:
//!
//! - A request on this mount waits for them, and is repeated if one has come.
//! - For other mounts, the close takes a read lease on the file's locks. Their requests recall it, and its return waits likewise.

use std::sync::atomic::Ordering;
use std::time::Duration;

use namespace::{LockKind, LockOwner};
use tokio::time::timeout;
use types::Ino;
use vfs::Handle;

use super::{Locks, owners_of};
use crate::mount::SharedMount;

/// The longest wait for a release. It ends a wait behind write-back that never pauses, or that cannot be stored.
const RELEASE_MAX: Duration = Duration::from_secs(30);

/// The same for taking or returning a lease, which must end within its term.
const RETURN_MAX: Duration = Duration::from_secs(8);

/// What was known about the closes of a file before an attempt to lock it.
pub(super) struct Closes {
    /// The open files that have locks, and of which a descriptor was closed.
    handles: Vec<Handle>,
    releases: u64,
}

impl Locks {
    /// Records that a descriptor of an open file was closed. Returns whether that file has locks.
    pub(super) fn note_closed(&self, ino: Ino, handle: Handle) -> bool {
        let (mut owned, mut has_locks) = (self.owned(), false);
        for (_, owned) in owned.range_mut(owners_of(ino)).filter(|(_, owned)| owned.handle == handle.0) {
            owned.is_closed = true;
            has_locks |= owned.is_told;
        }
        has_locks
    }

    pub(super) fn closes(&self, ino: Ino) -> Closes {
        let (releases, owned) = (self.releases.load(Ordering::SeqCst), self.owned());
        let closed = owned.range(owners_of(ino)).filter(|(_, owned)| owned.is_closed && owned.is_told);
        Closes { handles: closed.map(|(_, owned)| Handle(owned.handle)).collect(), releases }
    }
}

impl SharedMount {
    /// Handles close(2) of one descriptor, which releases all record locks of its process on the file, whichever
    /// descriptor took them.
    pub(crate) async fn close(&self, ino: Ino, handle: Handle, owner: u64) {
        self.unlock_all(ino, LockOwner { kind: LockKind::Record, id: owner }).await;
        if !self.locks.note_closed(ino, handle) {
            return;
        }
        if let Some(throttle) = self.vfs.throttle().if_limited() {
            throttle.expect_release(handle);
        }
        if self.vfs.may_take_lock_leases() && self.vfs.kernel().is_some() {
            // Without the service, no other mount gets an answer either. A close must not wait for its return.
            let _ = timeout(RETURN_MAX, self.leases().watch_locks(ino)).await;
        }
    }

    /// Handles the last close of an open file by releasing that open file's locks, for which the kernel sends no
    /// unlock.
    pub(crate) async fn release(&self, ino: Ino, handle: Handle) {
        self.vfs.throttle().note_release(handle);
        // The locks may have been taken under an earlier engine.
        _ = self.find_locks().await;
        let owners = self.locks.of_handle(ino, handle);
        if !owners.is_empty() {
            let _releasing = self.locks.releasing.read().await;
            for owner in owners {
                let _order = self.locks.order(ino, owner).await;
                if self.locks.find(ino, owner).is_some_and(|now| now.handle == handle.0) {
                    self.unlock_all(ino, owner).await;
                }
            }
            self.locks.releases.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits for the releases that may follow these closes. Returns whether any has freed locks since then.
    pub(super) async fn has_released(&self, closes: &Closes) -> bool {
        self.await_releases(closes.handles.clone(), RELEASE_MAX).await;
        if self.locks.releasing.try_write().is_err() {
            drop(self.locks.releasing.write().await);
        }
        self.locks.releases.load(Ordering::SeqCst) != closes.releases
    }

    /// Waits for the releases that may free locks on these files, before another mount asks for them.
    pub(crate) async fn settle_closes(&self, inos: impl Iterator<Item = Ino>) {
        let handles = inos.flat_map(|ino| self.locks.closes(ino).handles).collect();
        self.await_releases(handles, RETURN_MAX).await;
    }

    async fn await_releases(&self, handles: Vec<Handle>, patience: Duration) {
        if let Some(kernel) = self.vfs.kernel().filter(|_| !handles.is_empty())
            && timeout(patience, kernel.await_releases(handles)).await.is_err()
        {
            tracing::warn!(
                "the kernel's write-back is backed up, so a closed file may still count as locked"
            );
        }
    }
}
