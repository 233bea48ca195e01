//! A shared mount without a kernel, for gateways. Operations name inodes by number, and count no references.

use std::future::ready;
use std::sync::Arc;

use clock::Clock;
use namespace::{Attr, Publish};
use types::{Errno, Ino};
use vfs::{Ctx, Op, Outcome, Vfs};

use crate::mount::{Parts, SharedMount};
use crate::nodeid::NodeId;

/// Keeps an inode from being released after it has lost its last name, until this is dropped.
pub struct Hold {
    mount: Arc<SharedMount>,
    id: NodeId,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.mount.references.drop_some(self.id, 1);
    }
}

impl SharedMount {
    /// As [`SharedMount::new`], for a mount that is used through [`SharedMount::serve_direct`].
    pub fn without_kernel(vfs: Arc<Vfs>, clock: Arc<dyn Clock>) -> SharedMount {
        SharedMount::new(Parts {
            vfs,
            clock,
            before: None,
            prune_kernel: Arc::new(|_| Box::pin(ready(()))),
            notify: Arc::new(|_| Box::pin(ready(Vec::new()))),
            expires_names: true,
            open_files: None,
        })
    }

    /// The filesystem below.
    pub fn vfs(&self) -> &Vfs {
        &self.vfs
    }

    /// Serves an operation other than an open or a lock. Must be polled to its end.
    #[border::boxed]
    pub async fn serve_direct(&self, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        let removes = matches!(op, Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. });
        if matches!(op, Op::Rename { .. } | Op::Link { .. }) {
            self.vfs.prepare_naming(&op, ctx).await?;
        }
        let outcome = match op {
            Op::StatFs { ino } => Box::pin(self.statfs(ino)).await?,
            op if op.is_non_idempotent() => Box::pin(self.run_with_room(op, ctx)).await?,
            op => self.run(op, ctx).await?,
        };
        if removes {
            self.removed.note();
        }
        self.vfs.drop_references(&outcome);
        Ok(outcome)
    }

    /// Like [`SharedMount::serve_direct`], for an [`Op::Write`]. The caller keeps the operation, because the write may
    /// be short.
    #[border::boxed]
    pub async fn write_direct(&self, op: &Op, ctx: Ctx) -> Result<Outcome, Errno> {
        let mut tries = 0;
        loop {
            match self.vfs.handle_write(op, ctx).await {
                Err(error) if self.should_retry(ctx, error, tries).await? => tries += 1,
                result => return result,
            }
        }
    }

    /// Like [`SharedMount::serve_direct`], for an [`Op::GetAttr`] or [`Op::CreateNameless`]. It also holds the inode.
    #[border::boxed]
    pub async fn hold(self: Arc<Self>, op: Op, ctx: Ctx) -> Result<(Hold, Attr), Errno> {
        let (outcome, _entering) = self.enter_with_room(op, ctx).await?;
        self.vfs.drop_references(&outcome);
        let (Outcome::Attr { attr, .. } | Outcome::Created { attr, .. }) = outcome else {
            return Err(Errno::EINVAL);
        };
        Ok((Hold { mount: Arc::clone(&self), id: self.references.add(&attr, None) }, attr))
    }

    /// Whether an inode has a [`Hold`].
    pub fn is_held(&self, ino: Ino) -> bool {
        !self.references.ids_of(ino).is_empty()
    }

    /// See [`Vfs::publish`].
    #[border::boxed]
    pub async fn publish(&self, publish: Publish) -> Result<(Attr, Option<Attr>), Errno> {
        let published = self.vfs.publish(publish).await?;
        self.removed.note();
        Ok(published)
    }
}
