//! copy_file_range(2): the destination names the extents of the source; what is small or inline is written anew.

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

/// The most bytes of one call: a longer copy is told short, as copy_file_range(2) may, and the caller goes on.
const COPY_MAX: u64 = 1 << 30;

/// Less than this is written anew: a map row and half an extent for it would cost more than the bytes.
const SHARE_MIN: u64 = 16 << 10;

/// Bytes that are written anew in one step.
const BYTES_MAX: u64 = 256 << 10;

/// A place in an open file.
#[derive(Clone, Copy)]
pub(crate) struct FilePosition {
    pub(crate) ino: Ino,
    pub(crate) handle: Handle,
    pub(crate) offset: u64,
}

impl Vfs {
    /// Nothing of it is durable on return, unless the destination was opened `sync`.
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
        // One step for each call: what it leaves shows that the request was run, and how far. The caller goes on.
        let outcome = match len {
            0 => Outcome::Written(0),
            _ => match self.share(ctx, &source, from, &target, to, len).await? {
                0 => {
                    // That nothing was shared shows nothing: what comes now does.
                    self.volume.session.answered(ctx.unique);
                    self.changes.take_back(ctx.unique);
                    self.copy_bytes(ctx, from, to, len).await?
                }
                bytes => self.written(ctx, None, to.handle.is_sync(), bytes).await?,
            },
        };
        self.touch(&source);
        Ok(outcome)
    }

    /// Names the source's extents in the destination; 0 if the first bytes cannot be shared.
    async fn share(
        &self,
        ctx: Ctx,
        source: &Node,
        from: FilePosition,
        target: &Node,
        to: FilePosition,
        len: u64,
    ) -> Result<u64, Errno> {
        // What is not stored yet cannot be shared, and to write a little of it anew takes less time than to store it.
        if len < SHARE_MIN || (len <= BYTES_MAX && self.arena.covers(source.ino, from.offset, len)) {
            return Ok(0);
        }
        if !self.volume.has_same_redundancy(source.ino, target.ino).await? {
            return Ok(0);
        }
        // Everything that was accepted for the source before this call is to be in the copy.
        self.flush_node(source).await?;
        let range = to.offset..to.offset + len;
        // The disks get nothing new.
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
        // What was written to the destination before lies below the copy, and what comes after above it.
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

    /// Reads and writes what is not shared: no further than the first block of either file, whose bytes may lie in a
    /// row.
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
            match self.read(from.ino, from.handle, from.offset, len as u32, ReadFlags::default()).await? {
                Outcome::Bytes(bytes) => bytes,
                _ => return Err(Errno::EIO),
            };
        let attr = self.known_attr(&self.node(to.ino)).await?;
        let flags = WriteFlags { kill_priv: kills_priv(ctx, &attr), ..WriteFlags::default() };
        self.write(ctx, to.ino, to.handle, to.offset, &bytes, flags).await
    }
}
