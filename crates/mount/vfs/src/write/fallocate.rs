//! fallocate(2): preallocation, hole punching and zeroed ranges.
//!
//! A command occupies the metadata service for as long as its map rows take, so a range with many rows is split into *steps*.
//! Only the last step carries the request ID and changes the file's size. After a failover, a resent request therefore counts as
//! done only if all its steps have run; otherwise it starts again, and repeats the earlier steps without harm.

use std::ops::Range;

use namespace::{Answer, Attr, Command, FallocateMode, FileKind, Query, Reply, SetAttr};
use tokio::sync::MutexGuard;
use types::{BLOCK, Errno, FILE_SIZE_MAX, Ino};

use crate::errno;
use crate::interrupt::EarlyReply;
use crate::node::Node;
use crate::op::{Ctx, Handle, Outcome};
use crate::space::{Charge, RECLAIM_WAIT, RECLAIM_WAITS};
use crate::vfs::Vfs;

/// The map rows that one step is meant to cover.
const STEP_ROWS: u32 = 8_192;

/// One call, which holds its file's `size` and `flush` locks.
#[derive(Clone, Copy)]
struct Call<'a> {
    ctx: Ctx,
    node: &'a Node,
    no_flush: &'a MutexGuard<'a, ()>,
    mode: FallocateMode,
    kill_priv: bool,
}

impl Vfs {
    pub(crate) async fn fallocate(
        &self,
        ctx: Ctx,
        ino: Ino,
        handle: Handle,
        mode: FallocateMode,
        offset: u64,
        len: u64,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        self.check_device_intact(ino, handle)?;
        let node = self.node(ino);
        let attr = self.known_attr(&node).await?;
        self.check_data(&attr, handle.writes())?;
        if len == 0 {
            return Err(Errno::EINVAL);
        }
        let range = match offset.checked_add(len) {
            Some(end) if end <= FILE_SIZE_MAX => offset..end,
            _ => return Err(Errno::EFBIG),
        };
        // A device is thin, so it can be zeroed and extended even when the disks are full.
        let is_thin = self.is_block();
        let mode =
            if is_thin && mode == FallocateMode::ZeroKeepSize { FallocateMode::PunchHole } else { mode };
        let mut charge = Charge::of_reserve(&range);
        // No data is buffered, so the range may be as large as all free space, not only this client's share.
        charge.disk = self.volume.extents.share_of(charge.disk);
        let charged = match is_thin || mode == FallocateMode::PunchHole {
            true => Charge::default(),
            false => self.charge_for_command(&node, &range, charge).await?,
        };
        let done = self.fallocate_charged(ctx, &node, mode, &range).await;
        self.give_back(charged);
        done?;
        if handle.is_sync() {
            self.wait_durable().await?;
        }
        Ok(Outcome::Done)
    }

    async fn fallocate_charged(
        &self,
        ctx: Ctx,
        node: &Node,
        mode: FallocateMode,
        range: &Range<u64>,
    ) -> Result<(), Errno> {
        let _alone = node.size.write().await;
        let no_flush = node.flush.lock().await;
        let before = self.known_attr(node).await?;
        let kill_priv = self.command_kills_priv(ctx, &before).await?;
        let call = Call { ctx, node, no_flush: &no_flush, mode, kill_priv };
        // Preallocation changes no data, so its order relative to buffered writes does not matter.
        let keeps_bytes = matches!(mode, FallocateMode::Allocate | FallocateMode::AllocateKeepSize);
        if !keeps_bytes && self.arena.has_any(node.ino, range.clone()) {
            match self.flush_all_of(node, &no_flush).await {
                Err(Errno::ENOSPC) if self.is_block() => {
                    Box::pin(self.make_room_for_flush(call, range)).await?;
                }
                flushed => flushed?,
            }
        }
        let done = self.run_steps(call, range).await;
        let grows = matches!(mode, FallocateMode::Allocate | FallocateMode::Zero);
        if done.is_err() && self.changes.revoke_early_reply(ctx.unique) && grows && range.end > before.size {
            // The command failed after an early reply, so the kernel believes that the file is longer
            // and will append there. Extend the file to match. First free the failed command's
            // journal entry, which is useless and could block the new command.
            self.volume.session.answered(ctx.unique);
            let set = SetAttr { size: Some(range.end), ..SetAttr::default() };
            let (ino, cred) = (node.ino, ctx.cred);
            self.volume.call(Command::SetAttr { ino, set, kill_priv, applied: None, cred }).await?;
        }
        done
    }

    /// Before a truncation to the present size, frees what is preallocated beyond it, as ext4 and XFS do. The service does that only
    /// when a file shrinks, and does not know the size that buffered writes have given it.
    pub(crate) async fn free_beyond_end(
        &self,
        ctx: Ctx,
        node: &Node,
        no_flush: &MutexGuard<'_, ()>,
        size: u64,
    ) -> Result<(), Errno> {
        let (attr, buffered) = (self.known_attr(node).await?, self.arena.summary(node.ino));
        let beyond = size.next_multiple_of(BLOCK)..FILE_SIZE_MAX / BLOCK * BLOCK;
        let is_trim =
            attr.kind == FileKind::File && size == buffered.map_or(0, |dirty| dirty.end).max(attr.size);
        if !is_trim || attr.allocated == 0 || beyond.is_empty() || self.is_block() {
            return Ok(());
        }
        // The map of an empty or inline file is not shown, but its allocation tells.
        let is_certain = attr.size <= BLOCK && attr.allocated > attr.size.next_multiple_of(BLOCK);
        if !is_certain && self.allocated_in(node.ino, &beyond).await? == 0 {
            return Ok(());
        }
        let (ctx, mode) = (Ctx { unique: 0, ..ctx }, FallocateMode::PunchHole);
        self.run_steps(Call { ctx, node, no_flush, mode, kill_priv: false }, &beyond).await
    }

    /// Frees the stored data of a range whose buffered writes found no space, and flushes them then. A discard is the only way
    /// to free a device's space, so it must not depend on any.
    async fn make_room_for_flush(&self, call: Call<'_>, range: &Range<u64>) -> Result<(), Errno> {
        if !self.changes.begin(call.ctx.unique) {
            return Err(Errno::EINTR);
        }
        let ctx = Ctx { unique: 0, ..call.ctx };
        self.run_steps(Call { ctx, mode: FallocateMode::PunchHole, ..call }, range).await?;
        for _ in 0..RECLAIM_WAITS {
            self.volume.clock.sleep(RECLAIM_WAIT).await;
            match self.flush_all_of(call.node, call.no_flush).await {
                Err(Errno::ENOSPC) => {}
                flushed => return flushed,
            }
        }
        Err(Errno::ENOSPC)
    }

    async fn run_steps(&self, call: Call<'_>, range: &Range<u64>) -> Result<(), Errno> {
        let (mut start, mut longest) = (range.start, u64::MAX);
        while start < range.end {
            let before = self.known_attr(call.node).await?;
            let limit = range.end.min(start.saturating_add(longest) / BLOCK * BLOCK);
            let step = start..self.end_of_step(&before, start..limit).await;
            let done = match step.end == range.end {
                true => self.run_last_step(call, &before, &step).await,
                false => self.run_earlier_step(call, &before, &step).await,
            };
            match done {
                Ok(()) => (start, longest) = (step.end, longest.saturating_mul(2)),
                // The step has more rows than the service takes. Some were hidden by a truncation, or are very short.
                Err(Errno::EFBIG) if step.end - start > 4 * BLOCK => {
                    self.volume.session.answered(call.ctx.unique);
                    longest = (step.end - start) / 2;
                }
                Err(errno) => return Err(errno),
            }
        }
        if call.mode == FallocateMode::PunchHole {
            self.compaction.note_hole(call.node.ino, range);
        }
        Ok(())
    }

    /// Where a step should end that may cover up to `range`. Holes cost nothing, so the map decides.
    async fn end_of_step(&self, attr: &Attr, range: Range<u64>) -> u64 {
        let Range { start, end } = range;
        if attr.allocated.min(end - start) <= u64::from(STEP_ROWS) * BLOCK {
            return end;
        }
        let query = Query::Map { volume: self.volume.id(), ino: attr.ino, start, end, max: STEP_ROWS + 1 };
        // If the map cannot be read, the command shows whether that matters.
        let Ok(Answer::Map { segments, .. }) = self.volume.session.read_uncached(attr.ino, query).await
        else {
            return end;
        };
        // Two steps within one block would allocate it twice.
        segments.get(STEP_ROWS as usize).map_or(end, |next| next.start / BLOCK * BLOCK)
    }

    async fn run_earlier_step(&self, call: Call<'_>, before: &Attr, step: &Range<u64>) -> Result<(), Errno> {
        if !self.changes.begin(call.ctx.unique) {
            return Err(Errno::EINTR);
        }
        if self.is_shared() {
            // A recall would otherwise wait for the flush lock until the last step. A failed flush is retried later.
            let _ = self.flush_all_of(call.node, call.no_flush).await;
        }
        let mode = match call.mode {
            FallocateMode::Allocate => FallocateMode::AllocateKeepSize,
            FallocateMode::Zero => FallocateMode::ZeroKeepSize,
            mode => mode,
        };
        self.send_step(Call { ctx: Ctx { unique: 0, ..call.ctx }, mode, ..call }, before, step).await
    }

    async fn run_last_step(&self, call: Call<'_>, before: &Attr, step: &Range<u64>) -> Result<(), Errno> {
        let promise = EarlyReply { outcome: Outcome::Done, changes: Some((call.node.ino, None)) };
        self.changes.set_early_reply(call.ctx.unique, promise);
        self.send_step(call, before, step).await
    }

    async fn send_step(&self, call: Call<'_>, before: &Attr, step: &Range<u64>) -> Result<(), Errno> {
        let Call { ctx, node, mode, kill_priv, .. } = call;
        let (asked, offset, len) = (self.table.asked(), step.start, step.end - step.start);
        match self.call_for(ctx, Command::Fallocate { ino: node.ino, mode, offset, len, kill_priv }).await? {
            Reply::Attr(attr) => {
                node.state().store(asked, attr);
                self.moved(before.allocated, &attr);
                Ok(())
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }
}
