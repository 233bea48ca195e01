//! Write-through on a shared mount: the data is stored first, and the service then adds it to the file in
//! whatever state the file has by then.

use extents::SealError;

use namespace::{Command, ExtentRow, Reply};
use types::{BLOCK, EXTENT_MAX, Errno};

use crate::charge::{ANNOUNCED_WAITS, WAITS_MAX};
use crate::errno;
use crate::node::Node;
use crate::op::{Ctx, Outcome, WriteFlags};
use crate::space::{RECLAIM_WAIT, WALKS_MAX};
use crate::vfs::Vfs;

/// How many times a write is retried because other mounts have changed the file from inline data to extents,
/// or back.
const TRIES: u32 = 1_000;

/// How many times one write asks growable disks to grow.
const GROWTHS_MAX: u32 = 25;

/// The smallest size to which a write is shortened when space is scarce.
pub(super) const PART_MIN: usize = 64 << 10;

/// Keeps writes to a file from being buffered, until it is dropped.
struct WritingThrough<'a>(&'a Node);

impl Drop for WritingThrough<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.leased.writing_through -= 1;
        // The write may have made the file's first bytes inline.
        state.is_in_extents = false;
    }
}

impl Vfs {
    /// As [`Vfs::write_through`], for a block volume: it writes all of `data` or fails.
    pub(super) async fn write_all_through(
        &self,
        ctx: Ctx,
        node: &Node,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<Outcome, Errno> {
        let mut written = 0;
        while written < data.len() {
            let at = Some(offset.saturating_add(written as u64));
            written += self.write_through(ctx, node, at, &data[written..], flags).await? as usize;
        }
        Ok(Outcome::Written(written as u32))
    }

    /// Writes at an offset, or appends. Returns the number of bytes written, which are durable.
    pub(super) async fn write_through(
        &self,
        ctx: Ctx,
        node: &Node,
        at: Option<u64>,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<u32, Errno> {
        node.state().leased.writing_through += 1;
        let _writing = WritingThrough(node);
        self.throttle.end_run(node.ino);
        self.until_logged(&[node.ino]).await;
        self.flush_node(node).await?;
        // The last known mode saves a round trip for each write.
        let seen = node.state().attr();
        let mode = match seen {
            _ if flags.kill_priv => 0,
            Some(attr) => attr.mode,
            None => self.known_attr(node).await?.mode,
        };
        let kill_priv = !flags.write_back && self.kill_priv_flag(node.ino, mode, flags.kill_priv).await?;

        let policy = self.volume.policy_for_write(node.ino).await;
        let (mut extent, mut len): (Option<ExtentRow>, _) = (None, data.len().min(EXTENT_MAX as usize));
        // The first block may be inline, and its bytes are then part of the command. Only the service knows whether it is.
        let guess = at.unwrap_or_else(|| seen.map_or(0, |attr| attr.size));
        let inline_max = self.inline_max();
        let (mut is_inline, mut has_head) = (guess + len as u64 <= inline_max, guess < inline_max);
        let (asked, began, mut tries) = (self.table.asked(), self.volume.now(), 0);
        let written = loop {
            if !is_inline && extent.is_none() {
                let sealed = self.seal_what_fits(policy, &data[..len]).await?;
                len = sealed.plain_len as usize;
                extent = Some(sealed);
            }
            let head = if is_inline || has_head {
                data[..len.min(inline_max as usize)].to_vec()
            } else {
                Vec::new()
            };
            let command = Command::Write {
                ino: node.ino,
                at,
                len: len as u32,
                head,
                extent: extent.filter(|_| !is_inline),
                kill_priv,
            };
            // A resent write to a device counts as done only if its last part is stored.
            let is_last = !self.is_block() || at.is_none() || len == data.len();
            match self.call_for(if is_last { ctx } else { Ctx { unique: 0, ..ctx } }, command).await {
                Err(Errno::EAGAIN) if tries < TRIES => {
                    tries += 1;
                    self.changes.take_back(ctx.unique);
                    self.volume.session.answered(ctx.unique);
                    // From now on the command includes the first bytes. The next attempt can then be refused
                    // only if it guesses wrong about inline data, or the file changes again.
                    (is_inline, has_head) = (!is_inline && has_head && len as u64 <= inline_max, true);
                }
                written => break written,
            }
        };
        if let Some(extent) = &extent {
            match &written {
                Ok(_) if !is_inline => self.volume.extents.committed(extent.id),
                // It is unknown whether the commit took effect. The garbage sweep frees the fragments if no
                // row refers to them.
                Err(_) if self.is_over() => {}
                _ => self.volume.extents.discard(extent).await,
            }
        }
        match written? {
            Reply::Written { attr, bytes } => {
                self.table.store_change(node, asked, attr);
                node.state().leased.written_through = Some(attr.version());
                self.note_written_through(node, &attr, data.len(), began);
                let start = at.unwrap_or(attr.size.saturating_sub(bytes.into()));
                if let Some(extent) = &extent {
                    self.volume.duplicates.note(
                        &self.volume.extents,
                        (node.ino, policy),
                        start,
                        extent,
                        &data[..len],
                    );
                }
                if self.is_block() {
                    self.compaction.note_write_through(node.ino, start..start + u64::from(bytes));
                    return Ok(bytes);
                }
                self.pieces.note(
                    &attr,
                    if u64::from(bytes) < EXTENT_MAX / 2 { std::slice::from_ref(&start) } else { &[] },
                    self.volume.clock.elapsed(),
                );
                Ok(bytes)
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Stores `data` as an extent, or only its first bytes if no placement group has room for all of it.
    pub(super) async fn seal_what_fits(
        &self,
        policy: types::PathPolicy,
        mut data: &[u8],
    ) -> Result<ExtentRow, Errno> {
        let extents = &self.volume.extents;
        let (mut growths, mut has_refreshed, mut waits) = (0, false, 0);
        let (walks, mut hurry) = (self.compaction.walks(), None);
        loop {
            // The authentication tags of an encrypted extent take up to a block.
            let len = data.len() as u64 + u64::from(self.is_encrypted()) * BLOCK;
            let taken = match self.room.take(self.space.scope(), len, || extents.space()) {
                None => self.take_path_room(policy.labels(), len).await,
                taken => taken,
            };
            let error = match taken {
                None if growths < GROWTHS_MAX
                    && extents
                        .make_free(self.room.needs(self.space.scope(), len, extents.space().total))
                        .await =>
                {
                    growths += 1;
                    continue;
                }
                None => SealError::NoSpace(len as u32),
                Some(_taken) => match extents.seal_as(policy, data).await {
                    Ok(extent) => return Ok(extent),
                    Err(error) => error,
                },
            };
            // The volume's number of copies may have changed a moment ago.
            if matches!(error, SealError::NoGroup | SealError::NoSpace(_)) && !has_refreshed {
                has_refreshed = true;
                self.volume_info().await?;
                continue;
            }
            match errno::of_seal(&error) {
                Errno::ENOSPC
                    if extents.is_offloading() && waits < WAITS_MAX
                        || extents.offloads() && waits < ANNOUNCED_WAITS =>
                {
                    self.volume.check_not_broken()?;
                    waits = if extents.is_offloading() && extents.offloads() { 0 } else { waits + 1 };
                    self.volume.clock.sleep(RECLAIM_WAIT).await;
                }
                Errno::ENOSPC if data.len() >= 2 * PART_MIN => {
                    data = &data[..(data.len() / 2).next_multiple_of(BLOCK as usize)]
                }
                // Only a block volume runs the compactor on a shared mount.
                Errno::ENOSPC
                    if self.compaction.may_find_room()
                        && self.compaction.walks() <= walks + WALKS_MAX
                        && waits < WAITS_MAX =>
                {
                    hurry.get_or_insert_with(|| self.compaction.wait_for_room());
                    waits += 1;
                    self.volume.clock.sleep(RECLAIM_WAIT).await;
                }
                Errno::ENOSPC => return Err(Errno::ENOSPC),
                errno => {
                    tracing::error!(%error, "cannot store written data");
                    return Err(errno);
                }
            }
        }
    }
}
