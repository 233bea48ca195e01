//! Writes. They are buffered in the arena, from where the flusher writes them back.
//!
//! A write is split into *pieces* that each fit in one arena record. Buffering a piece needs three things:
//!
//! - The file's *write grant*, a number from the service under which the writes are later committed. It is
//!   requested on the first write.
//! - A space reservation, so that the later flush does not run out of space or quota.
//! - Room in the arena. While the arena is full the write waits (backpressure), and it fails only if flushes
//!   keep failing.
//!
//! The record and its reservation are added together under the inode's state lock, so a flush never releases
//! the reservation of a record that it does not store. The waits for space and for the arena hold no inode
//! lock.
//!
//! Only the last piece carries the request ID. After a failover, a resent write therefore counts as done only
//! if all of it was buffered; otherwise it is written again.

mod direct;
mod fallocate;

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arena::{AcceptError, RECORD_MAX};
use namespace::{Attr, Command, Reply};
use types::{BLOCK, Errno, FILE_SIZE_MAX, Feature, Grant, Ino};

use crate::allowances::Owners;
use crate::errno;
use crate::flusher::STREAM_BYTES;
use crate::interrupt::EarlyReply;
use crate::layout::block_bytes;
use crate::node::{Node, without_set_id};
use crate::op::{Ctx, Handle, Outcome, WriteFlags};
use crate::space::Charge;
use crate::vfs::Vfs;

/// A write that waits for a full arena fails after this time if all recent flushes have failed.
const STUCK: Duration = Duration::from_secs(5);

/// The part of a write that goes into one arena record.
pub(crate) struct Piece<'a> {
    pub(crate) offset: u64,
    pub(crate) data: &'a [u8],
    /// The request ID on the last piece, and 0 on the others: a resent request counts as done only if all its
    /// pieces were buffered.
    pub(crate) unique: u64,
    /// The request ID, on every piece.
    pub(crate) request: u64,
    pub(crate) is_first: bool,
    pub(crate) kill_priv: bool,
    /// The file's quota directory.
    pub(crate) label: Ino,
    pub(crate) owners: Owners,
    /// On a shared mount: the [term](meta_client::Leases::write_term) of the lease under which this write was prepared.
    pub(crate) term: Option<u64>,
}

impl Piece<'_> {
    fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.data.len() as u64
    }
}

/// Why a piece could not be buffered at the moment.
enum Refused {
    /// The cached figures do not show enough space, so the slow path must check.
    Space,
    /// The arena is full, or the file may use no more of it.
    Arena,
    Failed(Errno),
}

impl Vfs {
    pub(crate) async fn write(
        &self,
        ctx: Ctx,
        ino: Ino,
        handle: Handle,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        let node = self.node(ino);
        if self.is_shared() {
            self.tally_write(&node, handle, data.len(), flags);
            return Box::pin(self.write_shared(ctx, &node, handle, offset, data, flags)).await;
        }
        let attr = self.known_attr(&node).await?;
        self.check_data(&attr, handle.writes())?;
        self.check_device_intact(ino, handle)?;
        if offset.checked_add(data.len() as u64).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(Errno::EFBIG);
        }
        let label = self.label_of(&node).await?;
        let losses_before = self.begin_direct_write(&node, handle, flags).await?;
        let kill_priv = flags.kill_priv;
        let mut written = 0;
        while written < data.len() {
            let part = &data[written..data.len().min(written + RECORD_MAX)];
            let last = written + part.len() == data.len();
            let unique = if last { ctx.unique } else { 0 };
            let (offset, request) = (offset + written as u64, ctx.unique);
            let piece = Piece {
                offset,
                data: part,
                unique,
                request,
                is_first: written == 0,
                kill_priv,
                label,
                owners: self.volume.allowances.owners_of(&attr),
                term: None,
            };
            match self.write_piece(&node, &piece).await {
                Ok(()) => written += part.len(),
                // Return a short count, as write(2) does. The next call gets the error. A device has no short writes.
                Err(_) if written > 0 && !self.is_block() => break,
                Err(error) => return Err(error),
            }
        }
        let outcome = self.written(ctx, Some(&node), handle.is_sync() || flags.sync, written as u64).await?;
        losses_before.map_or(Ok(()), |losses| self.end_direct_write(&node, handle, losses))?;
        Ok(outcome)
    }

    /// The outcome of a write of `bytes` bytes. If `sync` is set, first makes them durable.
    ///
    /// `node` is the inode whose buffered writes hold the data. It is `None` if a command made the change.
    /// Nothing is flushed then, because the command's journal entry stays until the request is answered, and
    /// a flush might wait for the journal space behind it.
    pub(crate) async fn written(
        &self,
        ctx: Ctx,
        node: Option<&Node>,
        sync: bool,
        bytes: u64,
    ) -> Result<Outcome, Errno> {
        if sync && bytes > 0 {
            // A killed caller cannot rely on durability, so it need not wait for the sync.
            let outcome = Outcome::Written(bytes as u32);
            self.changes.set_early_reply(ctx.unique, EarlyReply { outcome, changes: None });
            if let Some(node) = node {
                self.log_or_flush(node).await?;
            }
            self.wait_durable().await?;
        }
        Ok(Outcome::Written(bytes as u32))
    }

    /// Buffers one piece, waiting for space if necessary. On a shared mount, fails with `EAGAIN` if the piece
    /// must be written through.
    pub(crate) async fn write_piece(&self, node: &Node, piece: &Piece<'_>) -> Result<(), Errno> {
        let mut charged = None;
        let result = self.write_charged(node, piece, &mut charged).await;
        if let (Err(_), Some(charged)) = (&result, charged) {
            self.give_back(charged);
        }
        result
    }

    /// The retry loop of [`Vfs::write_piece`]. `charged` holds the piece's reservation until it is handed to
    /// the inode.
    async fn write_charged(
        &self,
        node: &Node,
        piece: &Piece<'_>,
        charged: &mut Option<Charge>,
    ) -> Result<(), Errno> {
        let mut waiting_since = None;
        loop {
            // Register before trying the arena, or space that is freed in between would be missed.
            let freed = self.volume.freed.notified();
            let refused = {
                let _size_stays = node.size.read().await;
                let grant = self.grant(node).await?;
                if !self.changes.begin(piece.request) {
                    return Err(Errno::EINTR);
                }
                match self.accept(node, grant, piece, charged) {
                    Ok(()) => return Ok(()),
                    Err(refused) => refused,
                }
            };
            if piece.is_first {
                self.changes.take_back(piece.request);
            }
            match refused {
                Refused::Failed(errno) => return Err(errno),
                Refused::Space => {
                    let range = piece.range();
                    let whole = Charge::of(&range, block_bytes(&range), piece.label, piece.owners)
                        .with_tags(self.is_encrypted());
                    *charged = Some(match self.is_shared() {
                        true => self.renew_credit(whole).await?,
                        false => self.wait_for_space(node.ino, &range, whole).await?,
                    });
                }
                Refused::Arena => {
                    self.volume.check_not_broken()?;
                    let since = *waiting_since.get_or_insert_with(|| self.volume.clock.elapsed());
                    if let Some(errno) = self.flusher.stuck()
                        && self.volume.clock.elapsed().saturating_sub(since) >= STUCK
                    {
                        return Err(errno);
                    }
                    self.volume.work.notify_one();
                    freed.await;
                }
            }
        }
    }

    /// Tries to buffer a piece, without waiting.
    fn accept(
        &self,
        node: &Node,
        grant: Grant,
        piece: &Piece<'_>,
        charged: &mut Option<Charge>,
    ) -> Result<(), Refused> {
        let ended = self.writes_ended.read();
        if *ended {
            return Err(Refused::Failed(Errno::EIO));
        }
        let dirty = self.arena.summary(node.ino);
        let before = dirty.as_ref().map(|dirty| dirty.bytes);
        let len = piece.data.len() as u64;
        let is_much = before.is_some_and(|bytes| bytes / STREAM_BYTES < (bytes + len) / STREAM_BYTES);
        let mut state = node.state();
        if state.is_gone() {
            return Err(Refused::Failed(Errno::ESTALE));
        }
        if !self.may_buffer(node.ino, &state, piece.term) {
            return Err(Refused::Failed(Errno::EAGAIN));
        }
        if dirty.is_some_and(|dirty| self.is_backlog_full(&dirty)) {
            return Err(Refused::Arena);
        }
        let range = piece.range();
        let blocks = (range.start / BLOCK, range.end.div_ceil(BLOCK));
        let (run, growth) = extend_run(state.charged_run, blocks);
        if charged.is_none() {
            let charge = Charge::of(&range, growth, piece.label, piece.owners).with_tags(self.is_encrypted());
            if !self.charge(charge) {
                return Err(Refused::Space);
            }
            *charged = Some(charge);
        }
        let write = arena::Write {
            ino: node.ino,
            grant,
            offset: piece.offset,
            unique: piece.unique,
            time: self.volume.now(),
            kill_priv: piece.kill_priv,
            data: piece.data,
        };
        match self.arena.accept(write) {
            Ok(dseq) => {
                if let Some(charged) = charged.take() {
                    self.add_charge(&mut state.charge, charged);
                }
                state.charged_run = run;
                if piece.kill_priv {
                    state.kill_priv = Some(dseq);
                }
            }
            Err(error) => {
                if matches!(error, AcceptError::ArenaFull) {
                    self.flusher.is_awaited.store(true, Ordering::SeqCst);
                } else {
                    tracing::error!(ino = node.ino.0, %error, "cannot buffer a write");
                }
                return Err(errno::of_accept(&error).map_or(Refused::Arena, Refused::Failed));
            }
        }
        drop(state);
        if is_much || self.is_under_pressure() {
            self.volume.work.notify_one();
        } else if before.is_none() {
            self.wake_flusher();
        }
        Ok(())
    }

    /// The write grant under which the mount commits a file's writes. It is requested on the first write.
    pub(crate) async fn grant(&self, node: &Node) -> Result<Grant, Errno> {
        if let Some(grant) = node.state().grant {
            return Ok(grant);
        }
        // Two concurrent requests for a grant would invalidate each other.
        let _one = node.flush.lock().await;
        let (grant, term) = {
            let state = node.state();
            (state.grant, state.leased.term)
        };
        if let Some(grant) = grant {
            return Ok(grant);
        }
        // Buffered writes must be committed under their grant, so reuse the grant of any that an evicted node
        // has left.
        let grant = match self.arena.summary(node.ino) {
            Some(dirty) => dirty.grant,
            None if self.has_unused_grant(node) => Grant(0),
            None => match self.volume.call(Command::GrantWrite { ino: node.ino }).await? {
                Reply::Granted(grant) => grant,
                other => return Err(errno::of_wrong_reply(&other)),
            },
        };
        let mut state = node.state();
        if state.leased.term == term {
            state.grant = Some(grant);
        }
        Ok(grant)
    }

    /// Takes grant 0 of a file that this mount has just created, which saves its first write a command.
    pub(crate) fn take_initial_grant(&self, node: &Node) {
        // A write that holds the lock is already asking for a grant.
        if !self.is_shared()
            && self.volume.extents.metadata_features().has(Feature::ImplicitGrants)
            && let Ok(_no_request) = node.flush.try_lock()
            && self.arena.allow_intents().is_ok()
        {
            node.state().grant.get_or_insert(Grant(0));
        }
    }
}

/// Whether fallocate(2) or copy_file_range(2) must clear set-id bits and capabilities. With
/// HANDLE_KILLPRIV_V2 the kernel leaves that to the filesystem, but does not pass the caller's privileges
/// with these requests.
pub(crate) fn kills_priv(ctx: Ctx, attr: &Attr) -> bool {
    match without_set_id(attr.mode) == attr.mode {
        // Every write removes capabilities. For root's calls, the kernel has already done that.
        true => ctx.cred.uid != 0,
        false => !ctx.keeps_set_id(),
    }
}

/// Extends the last charged run of blocks by the blocks of a write. Returns the new run, and the bytes to
/// charge for the blocks that it adds. A write that does not touch the run starts a new one.
pub(crate) fn extend_run(run: (u64, u64), blocks: (u64, u64)) -> ((u64, u64), u64) {
    let touches = run.0 < run.1 && blocks.0 <= run.1 && blocks.1 >= run.0;
    if !touches {
        return (blocks, (blocks.1 - blocks.0) * BLOCK);
    }
    let whole = (run.0.min(blocks.0), run.1.max(blocks.1));
    (whole, ((whole.1 - whole.0) - (run.1 - run.0)) * BLOCK)
}

#[cfg(test)]
mod tests {
    use super::extend_run;
    use types::BLOCK;

    #[test]
    fn blocks_of_a_run_are_charged_once() {
        let cases = [
            ((0, 0), (5, 7), (5, 7), 2),
            ((5, 7), (6, 7), (5, 7), 0),
            ((5, 7), (6, 9), (5, 9), 2),
            ((5, 7), (7, 8), (5, 8), 1),
            ((5, 7), (3, 5), (3, 7), 2),
            ((5, 7), (8, 9), (8, 9), 1),
            ((5, 7), (0, 20), (0, 20), 18),
        ];
        for (run, blocks, whole, count) in cases {
            assert_eq!(extend_run(run, blocks), (whole, count * BLOCK), "{run:?} {blocks:?}");
        }
    }
}
