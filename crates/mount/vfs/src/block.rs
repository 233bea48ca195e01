//! What differs on a block volume, whose only file is the disk behind a loop device.
//!
//! The filesystem or database on the device cannot handle what an application can: a short write, or an error that is reported
//! only once. docs/design/block.md has the rules of the loop driver. Discards are in `write/fallocate.rs`, and compaction in
//! `compact/block.rs`.

use arena::Summary;
use types::{BLOCK, Errno, Ino};

use crate::flusher::STREAM_BYTES;
use crate::node::Node;
use crate::op::Handle;
use crate::vfs::Vfs;

/// The most bytes that a shared mount buffers for a device. The next node waits until they are flushed.
const BACKLOG_BYTES: u64 = 4 * STREAM_BYTES;

/// The most writes that any mount buffers for a device. All requests wait behind a flush, and compaction cannot slow down writes
/// that are already buffered.
const BACKLOG_WRITES: usize = 2 * STREAM_WRITES;

/// A device with this many buffered writes is flushed at once, however small they are.
const STREAM_WRITES: usize = (STREAM_BYTES / BLOCK) as usize;

impl Vfs {
    /// Whether this is a block volume.
    pub fn is_block(&self) -> bool {
        self.volume.is_block
    }

    /// Makes every completed write of the device durable, whichever node has buffered it.
    pub(crate) async fn flush_device(&self, node: &Node, handle: Handle) -> Result<(), Errno> {
        let flush = async {
            if self.is_shared() {
                // This recalls another mount's write lease.
                self.known_attr(node).await?;
            }
            self.sync_node(node, handle).await?;
            self.check_device_intact(node.ino, handle)
        };
        // Some errors of fsync(2) mean "not supported", which callers take for success.
        flush.await.map_err(|errno| if errno == Errno::ENOSPC { errno } else { Errno::EIO })
    }

    /// `EIO` if the device has lost its session, or has lost writes since this handle was opened. Its user would otherwise read old
    /// data, and build on writes that do not exist, while another node may have taken over.
    pub(crate) fn check_device_intact(&self, ino: Ino, handle: Handle) -> Result<(), Errno> {
        if !self.is_block() {
            return Ok(());
        }
        self.volume.check_not_broken()?;
        if !self.has_lost_since_open(ino, handle) {
            return Ok(());
        }
        if self.failed_devices.lock().insert(handle) {
            tracing::error!(volume = %self.volume.id(), "a block device has lost writes; detach it and attach it again");
        }
        Err(Errno::EIO)
    }

    /// Whether a file has so many buffered writes that it is flushed at once.
    pub(crate) fn is_streaming(&self, dirty: &Summary) -> bool {
        dirty.bytes >= STREAM_BYTES || self.is_block() && dirty.records >= STREAM_WRITES
    }

    /// Whether further writes must wait for a flush or for compaction.
    pub(crate) fn is_backlog_full(&self, dirty: &Summary) -> bool {
        self.is_block()
            && (dirty.records >= BACKLOG_WRITES
                || self.is_shared() && dirty.bytes >= BACKLOG_BYTES
                || self.compaction.is_behind(dirty.records))
    }
}
