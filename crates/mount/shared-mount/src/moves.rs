//! Keeps the engine's record of each directory's dentry true, on which `references` relies.
//!
//! A lookup of a name without a dentry has its directory locked until the kernel has used the reply, so no rename runs beside it.
//! Two other cases need care:
//!
//! - The revalidation of a dentry takes no lock, and the kernel discards any answer but the old one. It therefore changes no record.
//! - A caller that wakes up late could move a dentry back to its old parent. So a move waits for the lookups in that parent.

use std::time::Duration;

use namespace::Attr;
use tokio::time::timeout;
use vfs::{Ctx, Notice};

use crate::mount::SharedMount;
use crate::references::{Movable, Place};

/// How long a move waits for the lock of the old parent, which the caller itself may have. Then the directory gets an alias.
const UNLOCKED_WITHIN: Duration = Duration::from_millis(200);

impl SharedMount {
    /// Whether a lookup revalidates a dentry that cannot stay, and its answer would change the record of a directory. Told that the
    /// name is absent, the kernel drops the dentry and asks again with the lock.
    pub(crate) async fn must_be_repeated(&self, ctx: Ctx, attr: &Attr, place: &Place) -> bool {
        self.references.would_displace(attr, place) && Box::pin(self.stack_of(ctx)).await.is_revalidation
    }

    /// The dentry that the kernel may try to move to a place, for a directory that it has in another parent.
    pub(crate) async fn prepare_move(&self, ctx: Ctx, attr: &Attr, place: &Place) -> Option<Movable> {
        let movable = self.references.movable(attr.ino, place.parent, self.clock.elapsed())?;
        // The kernel does not repeat the lookup of a name that mkdir(2) or a similar call is about to create.
        if ctx.is_in_creation(&*self.clock).await == Some(true) {
            return None;
        }
        let Some(parent) = movable.parent else { return Some(movable) };
        // No dentry has this name, so the notice only takes the lock.
        let unlocked = (self.notify)(vec![Notice::Name(parent.0, b".".to_vec())]);
        if timeout(UNLOCKED_WITHIN, unlocked).await.is_err() {
            self.references.pause_moves(movable, self.clock.elapsed());
            return None;
        }
        Some(movable)
    }
}
