//! User and group quotas: when they can be set, and chown(2), which moves a file's usage between them.

use meta_client::{CallError, SessionError};
use namespace::{Owner, PolicyChange, SetAttr};
use types::{Errno, Ino};

use crate::op::{Ctx, Outcome};
use crate::vfs::Vfs;
use crate::volume::succeeded;

impl Vfs {
    /// Checks that a user or group quota may be changed. Such a command must stay out of the log while
    /// release 0.1, which cannot decode it, is in use.
    pub(crate) async fn admit_owner_quota(&self, is_removal: bool) -> Result<(), Errno> {
        if self.volume_info().await?.options.accounting.has_quotas() {
            return Ok(());
        }
        if is_removal {
            return Err(Errno::ENODATA);
        }
        match self.volume.session.session().change_policy(PolicyChange::CheckOptions).await {
            Ok(reply) => succeeded(reply).map(drop),
            // A leader of release 0.1 cannot decode the request.
            Err(SessionError::Call(CallError::Refused(_))) => Err(Errno::EOPNOTSUPP),
            Err(error) => Err(self.volume.session_failed(&error)),
        }
    }

    /// As [`Vfs::setattr`], for a change of owner on a volume with user or group quotas.
    pub(crate) async fn chown(
        &self,
        ctx: Ctx,
        ino: Ino,
        set: SetAttr,
        kill_priv: bool,
    ) -> Result<Outcome, Errno> {
        // The service checks the quotas of a shared volume, so the old owners matter only for buffered writes.
        if self.is_shared() && !self.is_dirty(ino) {
            return self.setattr(ctx, ino, set, kill_priv).await;
        }
        let node = self.node(ino);
        let attr = self.known_attr(&node).await?;
        let mut receivers = Owner::both(set.uid.unwrap_or(attr.uid), set.gid.unwrap_or(attr.gid)).to_vec();
        receivers.retain(|owner| !Owner::both(attr.uid, attr.gid).contains(owner));
        if !receivers.is_empty() {
            // Buffered writes were accepted against the quotas of the former owners.
            self.flush_node(&node).await?;
        }
        if receivers.is_empty() || self.is_shared() {
            return self.setattr(ctx, ino, set, kill_priv).await;
        }
        let attempt = || async {
            let bytes = self.known_attr(&node).await?.allocated;
            self.reserve(&receivers, bytes).await?;
            let outcome = self.setattr(ctx, ino, set, kill_priv).await;
            self.volume.allowances.release(&receivers, bytes);
            outcome
        };
        self.retry_while_reclaiming(attempt).await
    }

    /// Charges bytes to owners, also counting their buffered writes, which their stored accounts do not
    /// include yet. `EDQUOT` if the bytes do not fit.
    async fn reserve(&self, owners: &[Owner], bytes: u64) -> Result<(), Errno> {
        let allowances = &self.volume.allowances;
        let charge = || allowances.charge(owners, bytes, bytes, || true);
        if charge() {
            return Ok(());
        }
        let mut has_flushed = false;
        loop {
            let epoch = allowances.epoch();
            self.volume.renew_allowances(owners).await?;
            if charge() {
                return Ok(());
            }
            if has_flushed && allowances.epoch() == epoch {
                return Err(Errno::EDQUOT);
            }
            self.flush_accepted().await.map_err(|failed| failed.errno)?;
            has_flushed = true;
        }
    }
}
