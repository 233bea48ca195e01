//! Resent requests: after a failover the kernel sends unanswered requests again, and each takes effect once.

use namespace::{Attr, Reply};
use types::Errno;
use vfs::{Ctx, Op, OpenFlags, Outcome, errno};

use crate::references::Place;
use crate::through::Through;

impl Through {
    /// Forgets a request that the kernel will not send again: it has its reply, for example.
    pub fn answered(&self, unique: u64) {
        self.session.answered(unique);
    }

    /// All resent requests have arrived; these are the ones without a reply yet. Records of others are dropped.
    pub fn have_come(&self, running: &[u64]) {
        self.session.have_come(running);
    }

    /// The outcome of a resent request that was run before, from the reply that the service has kept.
    pub(crate) async fn replay_outcome(&self, op: Op, ctx: Ctx, reply: Reply) -> Result<Outcome, Errno> {
        match (op, reply) {
            (Op::Create { parent, name, open, .. }, Reply::Attr(attr)) => {
                self.made_before(attr, Some(Place::new(parent, name)), open).await
            }
            (Op::CreateNameless { open, .. }, Reply::Attr(attr)) => {
                self.made_before(attr, None, Some(open)).await
            }
            (Op::Link { parent, name, .. }, Reply::Attr(attr)) => {
                self.made_before(attr, Some(Place::new(parent, name)), None).await
            }
            (Op::SetAttr { ino, .. }, Reply::Attr(_)) => self.getattr(ino).await,
            (Op::Open { ino, flags }, Reply::Attr(_)) => {
                self.open(ctx, ino, OpenFlags { truncate: false, ..flags }).await
            }
            (Op::Write { .. } | Op::CopyRange { .. }, Reply::Written { bytes, .. }) => {
                Ok(Outcome::Written(bytes))
            }
            (Op::CopyRange { .. }, Reply::Copied { bytes, .. }) => Ok(Outcome::Written(bytes as u32)),
            (Op::Unlink { .. } | Op::Rmdir { .. }, Reply::Removed(_))
            | (Op::Rename { .. }, Reply::Renamed { .. })
            | (Op::SetXattr { .. } | Op::RemoveXattr { .. }, Reply::Done | Reply::Attr(_))
            | (Op::Fallocate { .. }, Reply::Attr(_)) => Ok(Outcome::Done),
            (_, other) => {
                tracing::error!(
                    unique = ctx.unique,
                    "the saved reply to a resent request has the wrong type; this is a bug"
                );
                Err(errno::of_wrong_reply(&other))
            }
        }
    }

    /// The created inode with its current attributes, which others may have changed since.
    async fn made_before(
        &self,
        attr: Attr,
        place: Option<Place>,
        open: Option<OpenFlags>,
    ) -> Result<Outcome, Errno> {
        let _entering = self.entering.begin();
        let now = match self.attr(attr.ino).await {
            // It was removed since: the attributes of the first reply are all that is left.
            Err(Errno::ESTALE) => attr,
            now => now?,
        };
        Ok(self.entry(self.references.add(&now, place), now, open))
    }
}
