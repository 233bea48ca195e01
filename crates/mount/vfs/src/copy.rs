//! copy_file_range(2). The destination shares the source's extents; small ranges and inline data are copied
//! instead.

use std::ops::Range;

use namespace::{Command, Reply};
use types::{BLOCK, Errno, FILE_SIZE_MAX, Ino};

use crate::errno;
use crate::layout::block_bytes;
use crate::node::Node;
use crate::op::{Ctx, Handle, Outcome, ReadFlags, WriteFlags};
use crate::space::Charge;
use crate::vfs::Vfs;
use crate::write::kills_priv;

/// The most bytes that one call copies. A longer request gets a short count, as copy_file_range(2) allows,
/// and the caller continues.
const COPY_MAX: u64 = 1 << 30;

/// Ranges shorter than this are copied. Sharing them would cost a map row and keep a mostly unused extent
/// alive, which is more than the bytes are worth.
const SHARE_MIN: u64 = 16 << 10;

/// The most bytes that one call copies by reading and writing.
pub(crate) const BYTES_MAX: u64 = 256 << 10;

/// An offset in an open file.
#[derive(Clone, Copy)]
pub(crate) struct FilePosition {
    pub(crate) ino: Ino,
    pub(crate) handle: Handle,
    pub(crate) offset: u64,
}

impl Vfs {
    /// Serves copy_file_range(2). The copy is not durable on return, unless the destination was opened with
    /// `O_SYNC`.
    pub(crate) async fn copy_range(
        &self,
        ctx: Ctx,
        from: FilePosition,
        to: FilePosition,
        len: u64,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        let (source, target) = (self.node(from.ino), self.node(to.ino));
        let attr = self.known_attr(&source).await?;
        self.check_data(&attr, from.handle.reads())?;
        self.check_data(&self.known_attr(&target).await?, to.handle.writes())?;
        let size = self.size_now(&source, attr);
        let len = len.min(COPY_MAX).min(size.saturating_sub(from.offset));
        if to.offset.checked_add(len).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(Errno::EFBIG);
        }
        let apart = from.offset + len <= to.offset || to.offset + len <= from.offset;
        if from.ino == to.ino && !apart {
            return Err(Errno::EINVAL);
        }
        // Each call makes a single change, so that after a failover that change shows whether the request
        // ran, and how much it copied. The caller continues after a short count.
        let outcome = match len {
            0 => Outcome::Written(0),
            _ => match self.share(ctx, &source, from, &target, to, len).await? {
                0 => {
                    // The attempt to share changed nothing, so drop its record. The write below becomes the
                    // evidence that the request ran.
                    self.volume.session.answered(ctx.unique);
                    self.changes.take_back(ctx.unique);
                    self.copy_bytes(ctx, from, to, len).await?
                }
                bytes => self.written(ctx, None, to.handle.is_sync(), bytes).await?,
            },
        };
        self.touch(ctx, &source);
        Ok(outcome)
    }

    /// Makes the destination refer to the source's extents. Returns the bytes shared, which is 0 if the start
    /// of the range cannot be shared.
    async fn share(
        &self,
        ctx: Ctx,
        source: &Node,
        from: FilePosition,
        target: &Node,
        to: FilePosition,
        len: u64,
    ) -> Result<u64, Errno> {
        // Buffered data cannot be shared, and copying a small amount is faster than flushing it first.
        if len < SHARE_MIN || (len <= BYTES_MAX && self.arena.covers(source.ino, from.offset, len)) {
            return Ok(0);
        }
        if !self.volume.has_same_labels(source.ino, target.ino).await? {
            return Ok(0);
        }
        // The copy must include all writes to the source that returned before this call.
        self.flush_node(source).await?;
        let range = to.offset..to.offset + len;
        // Shared extents take no additional disk space.
        let charge = Charge { growth: block_bytes(&range), ..Charge::default() };
        let charged = self.charge_for_command(target, &range, charge).await?;
        let shared = self.share_charged(ctx, from, target, &range).await;
        self.give_back(charged);
        shared
    }

    async fn share_charged(
        &self,
        ctx: Ctx,
        from: FilePosition,
        target: &Node,
        range: &Range<u64>,
    ) -> Result<u64, Errno> {
        // These locks order the copy after earlier writes to the destination, and before later ones.
        let _alone = target.size.write().await;
        let no_flush = target.flush.lock().await;
        // On a shared mount the command may wait for other mounts, and a recall must not need these locks meanwhile.
        if self.is_shared() || self.arena.has_any(target.ino, range.clone()) {
            self.flush_all_of(target, &no_flush).await?;
        }
        let asked = self.table.asked();
        let before = self.known_attr(target).await?;
        let command = Command::CopyRange {
            from: from.ino,
            from_offset: from.offset,
            to: target.ino,
            to_offset: range.start,
            len: range.end - range.start,
            kill_priv: self.command_kills_priv(ctx, &before).await?,
        };
        match self.call_for(ctx, command).await? {
            Reply::Copied { attr, bytes } => {
                target.state().store(asked, attr);
                self.moved(before.allocated, &attr);
                Ok(bytes)
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Copies by reading and writing. A copy that starts in the first block of either file ends with that
    /// block, because only that block can be inline and so unshareable.
    async fn copy_bytes(
        &self,
        ctx: Ctx,
        from: FilePosition,
        to: FilePosition,
        len: u64,
    ) -> Result<Outcome, Errno> {
        let first = |offset: u64| if offset < BLOCK { BLOCK - offset } else { BYTES_MAX };
        let len = len.min(first(from.offset)).min(first(to.offset));
        let bytes =
            match self.read(ctx, from.ino, from.handle, from.offset, len as u32, ReadFlags::default()).await?
            {
                Outcome::Bytes(bytes) => bytes,
                _ => return Err(Errno::EIO),
            };
        let attr = self.known_attr(&self.node(to.ino)).await?;
        let flags = WriteFlags { kill_priv: kills_priv(ctx, &attr), ..WriteFlags::default() };
        self.write(ctx, to.ino, to.handle, to.offset, &bytes, flags).await
    }
}
