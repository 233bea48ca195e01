//! Runs resent requests exactly once. After a failover, the kernel resends the requests that the dead engine
//! had read but not answered.
//!
//! The evidence that a request has run is stored atomically with its effect: it is a write's last record in
//! the arena, or a command's journal entry. docs/design/takeover.md gives the order of these stores.

use namespace::{Answer, Attr, Query, Reply};
use types::{Errno, Ino};

use crate::errno;
use crate::op::{Ctx, Op, OpenFlags, Outcome};
use crate::vfs::Vfs;

/// Kernel state that may be stale after a failover, because messages to or from the dead engine were lost.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StaleKernelState {
    /// Unlinked inodes that are kept only because the kernel may refer to them. If the kernel no longer knows
    /// such an inode, its [`Op::Forget`] was lost.
    pub inodes: Vec<Ino>,
    /// Directory entries that were created or removed. The caller may have been killed before the reply, so
    /// that the kernel still caches the old state.
    pub names: Vec<(Ino, Vec<u8>)>,
}

impl Vfs {
    /// The kernel state to repair once all requests of the previous engine have been resent. A second call
    /// returns nothing.
    pub fn stale_kernel_state(&self) -> StaleKernelState {
        StaleKernelState {
            inodes: std::mem::take(&mut *self.found_nameless()),
            names: self.volume.session.take_names_changed(),
        }
    }

    /// Frees the evidence that a [non-idempotent](Op::is_non_idempotent) request has run, because the kernel
    /// has its reply or will not resend it. Without this call the arena fills up.
    pub fn answered(&self, unique: u64) {
        self.volume.session.answered(unique);
        if let Err(error) = self.arena.answered(unique) {
            tracing::debug!(%error, "cannot release unused arena space");
        }
    }

    /// Declares that the kernel has resent all requests of the previous engine. `running` lists the resent
    /// requests that are not [`Vfs::answered`] yet; the evidence for all others is freed.
    pub fn resends_ended(&self, running: &[u64]) {
        self.volume.session.resends_ended(running);
        if let Err(error) = self.arena.resends_ended(running) {
            tracing::debug!(%error, "cannot release unused arena space");
        }
    }

    /// The outcome of a resent request that has already run. `None` if it has not run, or can safely run
    /// again.
    pub(crate) async fn replay_outcome(&self, op: &Op, ctx: Ctx) -> Result<Option<Outcome>, Errno> {
        if !op.is_non_idempotent() {
            return Ok(None);
        }
        // There was no await up to here, so an interrupt cannot have told the caller that the request was
        // canceled.
        if let Some(record) = self.arena.find_unique(ctx.unique) {
            self.changes.begin(ctx.unique);
            let outcome = match op {
                Op::Write { ino, handle, data, flags, .. } => {
                    let sync = handle.is_sync() || flags.sync;
                    let node = self.node(*ino);
                    let losses_before = self.begin_direct_write(&node, *handle, *flags).await?;
                    let outcome = self.written(ctx, Some(&node), sync, data.len() as u64).await?;
                    losses_before.map_or(Ok(()), |losses| self.end_direct_write(&node, *handle, losses))?;
                    outcome
                }
                Op::CopyRange { to, to_handle, .. } => {
                    self.written(ctx, Some(&self.node(*to)), to_handle.is_sync(), record.len.into()).await?
                }
                _ => return Err(mismatched_evidence(ctx)),
            };
            return Ok(Some(outcome));
        }
        let reply =
            self.volume.session.reply_to(ctx.unique).map_err(|error| self.volume.session_failed(&error))?;
        let Some(reply) = reply else { return Ok(None) };
        self.changes.begin(ctx.unique);
        let outcome = match (op, reply) {
            // The request may have been about to retry.
            (_, Reply::Failed(Errno::EAGAIN | Errno::ENOSPC | Errno::EDQUOT)) if self.is_shared() => {
                return Ok(self.run_again(ctx));
            }
            // The range had too many map rows, and was about to be split.
            (Op::Fallocate { .. }, Reply::Failed(Errno::EFBIG)) => return Ok(self.run_again(ctx)),
            (_, Reply::Failed(errno)) => return Err(errno),
            // Nothing could be shared, and the bytes were to be copied next.
            (Op::CopyRange { .. }, Reply::Copied { bytes: 0, .. }) => return Ok(self.run_again(ctx)),
            // The command stored the last part of the write.
            (Op::Write { data, flags, .. }, Reply::Written { .. }) if self.is_block() && !flags.append => {
                Outcome::Written(data.len() as u32)
            }
            (Op::Write { .. } | Op::CopyRange { .. }, Reply::Written { bytes, .. }) => {
                Outcome::Written(bytes)
            }
            (Op::Create { open, .. }, Reply::Attr(attr)) => self.made_before(attr, *open).await?,
            (Op::CreateNameless { open, .. }, Reply::Attr(attr)) => {
                self.made_before(attr, Some(*open)).await?
            }
            (Op::Link { .. }, Reply::Attr(attr)) => self.made_before(attr, None).await?,
            (Op::Rename { parent, new_parent, .. }, Reply::Renamed { moved, other }) => {
                self.have_gone(&[Some(moved), other], *parent, *new_parent);
                Outcome::Done
            }
            (Op::Unlink { .. } | Op::Rmdir { .. }, Reply::Removed(_))
            | (Op::SetXattr { .. } | Op::RemoveXattr { .. }, Reply::Done | Reply::Attr(_))
            | (Op::Fallocate { .. }, Reply::Attr(_)) => Outcome::Done,
            (Op::SetAttr { ino, .. }, Reply::Attr(_)) => self.getattr(*ino).await?,
            (Op::Open { ino, flags }, Reply::Attr(_)) => {
                self.open(ctx, *ino, OpenFlags { truncate: false, ..*flags }).await?
            }
            (Op::CopyRange { to_handle, .. }, Reply::Copied { bytes, .. }) => {
                self.written(ctx, None, to_handle.is_sync(), bytes).await?
            }
            _ => return Err(mismatched_evidence(ctx)),
        };
        Ok(Some(outcome))
    }

    /// Drops the stored result of a resent request that changed nothing, so that it runs again.
    fn run_again(&self, ctx: Ctx) -> Option<Outcome> {
        self.volume.session.answered(ctx.unique);
        self.changes.take_back(ctx.unique);
        None
    }

    /// The outcome of a resent request that had created an inode or a link. It has the current attributes,
    /// because others may have changed them since.
    async fn made_before(&self, attr: Attr, open: Option<OpenFlags>) -> Result<Outcome, Errno> {
        let asked = self.table.asked();
        match self.volume.ask(Query::GetAttr { volume: self.volume.id(), ino: attr.ino }).await {
            Ok(Answer::Attr(now)) => Ok(self.made(asked, now, open).await),
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(Errno::ESTALE) => {
                // The inode was deleted since, so the attributes in the stored reply are all that is left.
                let node = self.node(attr.ino);
                node.state().set_gone(attr);
                Ok(self.made(asked, attr, open).await)
            }
            Err(error) => Err(error),
        }
    }
}

/// Logs that the stored evidence does not match the resent request, and returns `EIO`.
fn mismatched_evidence(ctx: Ctx) -> Errno {
    tracing::error!(
        unique = ctx.unique,
        "the saved state of a resent request belongs to a different request; this is a bug"
    );
    Errno::EIO
}
