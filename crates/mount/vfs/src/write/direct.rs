//! What the kernel leaves to an exclusive mount for the writes of a file that is open with `O_DIRECT` and `O_DSYNC`.
//!
//! Such a file gets `FOPEN_DIRECT_IO`, so that its writers can share commits. The kernel then neither removes file
//! capabilities before a write, nor follows it with the fsync that would report lost writes
//! (`fuse_direct_write_iter` in fs/fuse/file.c).

use types::Errno;

use crate::node::Node;
use crate::op::{Handle, WriteFlags};
use crate::vfs::Vfs;

impl Vfs {
    /// Prepares such a write, and returns the argument for [`Vfs::end_direct_write`]. `None` for any other write.
    pub(crate) async fn begin_direct_write(
        &self,
        node: &Node,
        handle: Handle,
        flags: WriteFlags,
    ) -> Result<Option<u32>, Errno> {
        if !flags.direct || !handle.is_sync() || self.is_shared() {
            return Ok(None);
        }
        // With this flag, the commit removes them.
        if !flags.kill_priv {
            Box::pin(self.ensure_no_capability(node)).await?;
        }
        Ok(Some(self.arena.late_error(node.ino).count))
    }

    /// Reports lost writes as fsync(2) does. A loss during this write fails it even if another thread has reported that
    /// loss through the same handle, because its data may be among them.
    pub(crate) fn end_direct_write(
        &self,
        node: &Node,
        handle: Handle,
        losses_before: u32,
    ) -> Result<(), Errno> {
        self.report_late_error(node, handle)?;
        let late = self.arena.late_error(node.ino);
        late.errno.filter(|_| late.count != losses_before).map_or(Ok(()), Err)
    }
}
