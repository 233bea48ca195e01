//! Exactly-once for resent requests: after a failover the kernel sends again what the dead engine had read.
//!
//! What shows that a request was run is the same store as its effect: the last record of a write, the journal's entry of
//! a command. docs/design/takeover.md has the order of stores.

use namespace::{Answer, Attr, Query, Reply};
use types::{Errno, Ino};

use crate::errno;
use crate::op::{Ctx, Op, OpenFlags, Outcome};
use crate::vfs::Vfs;

/// What the kernel may have cached wrongly after a failover: messages to or from the dead engine were lost.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StaleKernelState {
    /// Inodes without a name that are kept for it alone. If it does not know one it has said [`Op::Forget`].
    pub inodes: Vec<Ino>,
    /// Directories, and names in them that were made or taken away. The caller may have been killed before the reply,
    /// and the kernel have cached what was before.
    pub names: Vec<(Ino, Vec<u8>)>,
}

impl Vfs {
    /// What is to be put right with the kernel, once no request of an earlier engine comes again. The second answer is
    /// empty.
    pub fn stale_kernel_state(&self) -> StaleKernelState {
        StaleKernelState {
            inodes: std::mem::take(&mut *self.found_nameless()),
            names: self.volume.session.take_names_changed(),
        }
    }

    /// A request whose [`Op::is_non_idempotent`] has its reply, or will not come again for another reason. Without this
    /// call the arena fills up.
    pub fn answered(&self, unique: u64) {
        self.volume.session.answered(unique);
        if let Err(error) = self.arena.answered(unique) {
            tracing::debug!(%error, "cannot release unused arena space");
        }
    }

    /// No request of an earlier engine comes again but those that came by now and are not [`Vfs::answered`]: `running` are
    /// those.
    pub fn resends_ended(&self, running: &[u64]) {
        self.volume.session.resends_ended(running);
        if let Err(error) = self.arena.resends_ended(running) {
            tracing::debug!(%error, "cannot release unused arena space");
        }
    }

    /// The outcome of a resent request that was run; `None` if it was not, or leaves nothing and may run again.
    pub(crate) async fn replay_outcome(&self, op: &Op, ctx: Ctx) -> Result<Option<Outcome>, Errno> {
        if !op.is_non_idempotent() {
            return Ok(None);
        }
        // Nothing has waited up to here, so no caller was told that it is left undone.
        if let Some(record) = self.arena.find_unique(ctx.unique) {
            self.changes.begin(ctx.unique);
            let outcome = match op {
                Op::Write { ino, handle, data, flags, .. } => {
                    let sync = handle.is_sync() || flags.sync;
                    self.written(ctx, Some(&self.node(*ino)), sync, data.len() as u64).await?
                }
                Op::CopyRange { to, to_handle, .. } => {
                    self.written(ctx, Some(&self.node(*to)), to_handle.is_sync(), record.len.into()).await?
                }
                _ => return Err(foreign(ctx)),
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
            (_, Reply::Failed(errno)) => return Err(errno),
            // Nothing could be shared, and the bytes were to be copied next.
            (Op::CopyRange { .. }, Reply::Copied { bytes: 0, .. }) => return Ok(self.run_again(ctx)),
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
            _ => return Err(foreign(ctx)),
        };
        Ok(Some(outcome))
    }

    /// Drops the result of a resent request that changed nothing, so that it is run anew.
    fn run_again(&self, ctx: Ctx) -> Option<Outcome> {
        self.volume.session.answered(ctx.unique);
        self.changes.take_back(ctx.unique);
        None
    }

    /// What was made, as it is now: others may have changed it since.
    async fn made_before(&self, attr: Attr, open: Option<OpenFlags>) -> Result<Outcome, Errno> {
        let asked = self.table.asked();
        match self.volume.ask(Query::GetAttr { volume: self.volume.id(), ino: attr.ino }).await {
            Ok(Answer::Attr(now)) => Ok(self.made(asked, now, open).await),
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(Errno::ESTALE) => {
                // Removed since: what the reply said is all that is left of it.
                let node = self.node(attr.ino);
                node.state().set_gone(attr);
                Ok(self.made(asked, attr, open).await)
            }
            Err(error) => Err(error),
        }
    }
}

/// What is kept of a request does not belong to it.
fn foreign(ctx: Ctx) -> Errno {
    tracing::error!(
        unique = ctx.unique,
        "the saved state of a resent request belongs to a different request; this is a bug"
    );
    Errno::EIO
}
