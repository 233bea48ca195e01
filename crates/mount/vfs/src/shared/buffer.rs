//! Buffered writes on a shared mount.
//!
//! A write is buffered only under a write lease, outside directory quotas, and within the mount's *credit*: a
//! fraction of the volume's free space. The service never refuses the commit of a buffered write, so the
//! credit bounds how far a mount can take the volume beyond its size. The same holds for the quotas of users
//! and groups.

use namespace::{Answer, INTENT_MAX, LOGGED_WRITE_OVERHEAD, Query};
use types::{Dseq, EXTENT_MAX, Errno, FILE_SIZE_MAX, Grant, Ino};

use crate::errno;
use crate::node::{Node, NodeState};
use crate::op::{Ctx, Handle, Outcome, WriteFlags};
use crate::space::Charge;
use crate::vfs::Vfs;
use crate::write::Piece;

/// The largest credit in bytes. A credit lasts for up to a second.
const CREDIT_MAX: u64 = 128 << 20;

/// The credit is at most this fraction of the free space.
const CREDIT_DIVISOR: u64 = 8;

/// With less free space than this, writes are not buffered, and the service checks each one.
const FREE_MIN: u64 = 32 << 20;

/// How many bytes a mount may add with buffered writes before it asks again, if a volume or an owner has
/// `free` bytes left.
pub(crate) fn credit_for(free: u64) -> u64 {
    if free < FREE_MIN { 0 } else { CREDIT_MAX.min(free / CREDIT_DIVISOR) }
}

impl Vfs {
    /// Serves a write on a shared mount. The write may be short if it is longer than an extent, or than the
    /// free space of any placement group, except on a block volume.
    pub(crate) async fn write_shared(
        &self,
        ctx: Ctx,
        node: &Node,
        handle: Handle,
        offset: u64,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<Outcome, Errno> {
        if !handle.writes() {
            return Err(Errno::EBADF);
        }
        if data.is_empty() {
            return Ok(Outcome::Written(0));
        }
        self.check_device_intact(node.ino, handle)?;
        if self.is_block() && !flags.append && data.len() > EXTENT_MAX as usize {
            return Box::pin(self.write_all_through(ctx, node, offset, data, flags)).await;
        }
        let data = &data[..data.len().min(EXTENT_MAX as usize)];
        let at = (!flags.append).then_some(offset);
        if at.is_some_and(|at| at.saturating_add(data.len() as u64) > FILE_SIZE_MAX) {
            return Err(Errno::EFBIG);
        }
        let one_append = if flags.append { Some(node.appending.lock().await) } else { None };
        let is_sync = handle.is_sync() || flags.sync;
        let fits_log = || data.len() as u64 + LOGGED_WRITE_OVERHEAD <= INTENT_MAX && self.logs_intents();
        if (!is_sync || fits_log()) && self.leases().is_some_and(|leases| leases.writes_back()) {
            let mut buffered = self.buffer(ctx, node, at, data, flags).await;
            // If the lease is being returned to a reader, wait and buffer again: writing through would add a
            // commit to the flush that the reader waits for. Page write-back must not wait, because returning
            // the lease waits for it.
            if buffered == Err(Errno::EAGAIN)
                && !flags.write_back
                && let Some(leases) = self.leases()
                && Box::pin(leases.await_return(node.ino)).await
            {
                buffered = Box::pin(self.buffer(ctx, node, at, data, flags)).await;
            }
            match buffered {
                Err(Errno::EAGAIN) => {}
                Err(errno) => return Err(errno),
                Ok(()) => {
                    drop(one_append);
                    return match self.written(ctx, Some(node), is_sync, data.len() as u64).await {
                        // The caller would retry after a space error, and this append is already in the file.
                        Err(Errno::ENOSPC | Errno::EDQUOT) if flags.append => Err(Errno::EIO),
                        outcome => outcome,
                    };
                }
            }
        }
        if self.should_log_first(ctx, node, data.len(), flags)
            && Box::pin(self.log_first(ctx, node, at, data, flags)).await?
        {
            return Ok(Outcome::Written(data.len() as u32));
        }
        if self.is_block() && !flags.append {
            return Box::pin(self.write_all_through(ctx, node, offset, data, flags)).await;
        }
        Box::pin(self.write_through(ctx, node, at, data, flags)).await.map(Outcome::Written)
    }

    /// Buffers a write at an offset, or at the end of the file. `EAGAIN` if it must be written through.
    async fn buffer(
        &self,
        ctx: Ctx,
        node: &Node,
        at: Option<u64>,
        data: &[u8],
        flags: WriteFlags,
    ) -> Result<(), Errno> {
        let piece = self.piece_under_lease(ctx, node, at, data, flags).await?;
        self.write_piece(node, &piece).await
    }

    /// Takes the file's write lease, and prepares a write for the arena. `EAGAIN` if it must be written through.
    pub(super) async fn piece_under_lease<'a>(
        &self,
        ctx: Ctx,
        node: &Node,
        at: Option<u64>,
        data: &'a [u8],
        flags: WriteFlags,
    ) -> Result<Piece<'a>, Errno> {
        let term = Some(self.write_term(node).await?);
        let attr = self.known_attr(node).await?;
        self.check_data(&attr, true)?;
        if attr.nlink == 0 && !Box::pin(self.is_pinned(node)).await? {
            return Err(Errno::EAGAIN);
        }
        let offset = at.unwrap_or_else(|| self.size_now(node, attr));
        let label = self.label_of(node).await?;
        if label != Ino(0) || offset + data.len() as u64 > FILE_SIZE_MAX {
            return Err(Errno::EAGAIN);
        }
        let kill_priv = self.buffered_write_kills_priv(node, &attr, flags).await?;
        let owners = self.volume.allowances.owners_of(&attr);
        let (unique, request) = (ctx.unique, ctx.unique);
        Ok(Piece { offset, data, unique, request, is_first: true, kill_priv, label, owners, term })
    }

    /// Whether the service keeps an unlinked file for this session. After a fence, the kernel may have a file
    /// open that was unlinked before this session began. Other mounts can delete that file without a recall,
    /// so its buffered writes could never be flushed.
    async fn is_pinned(&self, node: &Node) -> Result<bool, Errno> {
        if self.arena.engines_before() == 0 || node.state().leased.is_pinned {
            return Ok(true);
        }
        let (info, after) = (self.volume.session.info(), Ino(node.ino.0.saturating_sub(1)));
        let found =
            self.ask(Query::Pinned { volume: info.volume, session: info.session, after, max: 1 }).await?;
        let is_pinned = matches!(found, Answer::Inodes(inos) if inos == [node.ino]);
        node.state().leased.is_pinned = is_pinned;
        Ok(is_pinned)
    }

    /// The term of the file's write lease, which is acquired if needed. `EAGAIN` without one.
    async fn write_term(&self, node: &Node) -> Result<u64, Errno> {
        let term = || self.leases().and_then(|leases| leases.write_term(node.ino));
        if term().is_none() {
            Box::pin(self.volume.session.lease_for_writing(node.ino))
                .await
                .map_err(|error| self.volume.session_failed(&error))?;
        }
        let mut state = node.state();
        let term = term().ok_or(Errno::EAGAIN)?;
        if state.leased.term != Some(term) {
            // An engine of release 0.1 would ignore the records of a shared mount; it must refuse the arena instead.
            self.arena.allow_intents().map_err(|failed| errno::of_memory(&failed))?;
            // Other mounts may have written the file since the last term.
            (state.leased.term, state.leased.has_no_capability) = (Some(term), false);
            (state.grant, state.is_in_extents, state.leased.is_pinned) = (None, false, false);
        }
        Ok(term)
    }

    /// Whether a write that was prepared under the write lease `term` can still be buffered.
    pub(crate) fn may_buffer(&self, ino: Ino, state: &NodeState, term: Option<u64>) -> bool {
        // A flush rewrites whole blocks, so it could undo a concurrent write-through to the same block.
        self.leases().is_none_or(|leases| state.leased.writing_through == 0 && leases.write_term(ino) == term)
    }

    /// Whether a shared mount can write a file under the grant that it was created with.
    pub(crate) fn has_unused_grant(&self, node: &Node) -> bool {
        self.is_shared()
            && self.current_attr(node).is_some_and(|attr| (attr.grant, attr.applied) == (Grant(0), Dseq(0)))
    }

    /// Renews the credit for a write that exceeded it, and charges the write. `EAGAIN` if the new credit is
    /// too small as well.
    pub(crate) async fn renew_credit(&self, charge: Charge) -> Result<Charge, Errno> {
        self.space.refresh(&self.volume).await?;
        if self.volume.allowances.apply() && charge.owners.all().is_empty() {
            // Another mount has just set the first quota.
            return Err(Errno::EAGAIN);
        }
        self.volume.renew_allowances(charge.owners.all()).await?;
        self.space.let_disks_grow(&self.volume, charge).await;
        if self.charge(charge) { Ok(charge) } else { Err(Errno::EAGAIN) }
    }

    /// Ends the mount's credit, so that its next buffered write reads the limits again.
    pub(crate) fn expire_credit(&self) {
        self.space.expire();
        self.volume.allowances.expire();
    }
}
