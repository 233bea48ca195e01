//! Refuses calls that may have followed a stale name in the kernel's cache.
//!
//! The mode `close-to-open` invalidates no names. In the other modes a caller that wakes up late can start a name's lifetime after
//! its lease has ended, if the engine could not observe the caller, was stopped, or was replaced. A request does not say which path
//! led to its inode. So before a call opens a file or changes a directory, the engine checks every name by which the kernel may have
//! reached it. A name needs no query while the inode has been leased since the name was looked up, because removing it recalls that
//! lease. The name of a directory may rely on its parent's lease instead, so that another mount can keep changing the directory.
//!
//! If one of the names is gone, the reply is `ESTALE`. The kernel then repeats the system call once, and looks up every name again
//! (`LOOKUP_REVAL` in fs/namei.c). That attempt is accepted unchecked, since all that it found was current during the call. This also
//! lets a removed file be opened through /proc/self/fd. `retries` recognizes the second attempt.

use std::time::Duration;

use futures_util::future::try_join_all;
use namespace::{Attr, NewKind};
use planted_bugs::Bug;
use types::{Consistency, Errno};
use vfs::{Ctx, Op, OpenFlags, Outcome};

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::references::Place;

/// How long after its last lifetime was given a name is checked. The names of a file that is to be changed have no limit, so no delay
/// of a caller can lose a write.
const FOR_WRITING: Duration = Duration::MAX;

/// The same limit for a directory's names. Without it, every call below a directory that another mount renamed would
/// run twice for as long as the kernel caches it. A caller delayed beyond it acts on the directory under its new name,
/// or gets `ENOENT`.
const FOR_DIRECTORIES: Duration = Duration::from_secs(60);

/// The same for a file that is opened for reading in the mode `close-to-open`.
const FOR_READING: Duration = Duration::from_secs(2);

/// Whether the kernel repeats the system call of this request after `ESTALE`. bind(2), which creates sockets, does not.
pub(crate) fn is_retried(op: &Op) -> bool {
    match op {
        Op::SetAttr { by_path, .. } => *by_path,
        Op::Create { kind, .. } => *kind != NewKind::Socket,
        Op::Open { .. }
        | Op::CreateNameless { .. }
        | Op::Unlink { .. }
        | Op::Rmdir { .. }
        | Op::Rename { .. }
        | Op::Link { .. } => true,
        _ => false,
    }
}

impl SharedMount {
    /// Whether the mode lets the kernel cache names.
    pub(crate) fn caches_names(&self) -> bool {
        match self.leases().consistency() {
            Consistency::Cached | Consistency::CloseToOpen => true,
            Consistency::Strict => self.expires_exactly(),
            Consistency::Uncached => false,
        }
    }

    /// The first attempt of open(2). `ESTALE` if its path may be stale.
    pub(crate) async fn open_checked(
        &self,
        ctx: Ctx,
        id: NodeId,
        flags: OpenFlags,
    ) -> Result<Outcome, Errno> {
        let is_stale = async {
            match self.leases().consistency() {
                _ if flags.write => self.is_file_stale(ctx, id).await,
                Consistency::CloseToOpen => self.is_any_gone(self.unconfirmed(id, FOR_READING), false).await,
                _ => Ok(false),
            }
        };
        // At once, so that an open without a lease still waits for one round trip.
        let (shown, is_stale) = tokio::join!(self.shown(ctx, || Op::GetAttr { ino: id.ino() }), is_stale);
        let shown = shown?;
        refuse_if(ctx, is_stale? || flags.write && self.may_have_inherited_name(ctx, &shown.attr))?;
        self.open_shown(ctx, id, flags, shown).await
    }

    /// Checks the first attempt of any other call that [`is_retried`]. `id` is the node ID that the request is about.
    pub(crate) async fn check_paths(&self, ctx: Ctx, id: NodeId, op: &Op) -> Result<(), Errno> {
        // An earlier engine has already run this request, so it must not run again.
        if ctx.resent && self.vfs.client().reply_to(ctx.unique) != Ok(None) {
            return Ok(());
        }
        let is_stale = match op {
            Op::SetAttr { .. } => self.is_file_stale(ctx, id).await?,
            Op::Rename { new_parent: other, .. } | Op::Link { parent: other, .. } => {
                self.is_any_gone(self.unconfirmed_paths(&[id, NodeId(*other)]), true).await?
            }
            _ => self.is_any_gone(self.unconfirmed_paths(&[id]), true).await?,
        };
        refuse_if(ctx, is_stale)
    }

    /// Whether a caller that is about to change a file may have reached it by a stale path.
    async fn is_file_stale(&self, ctx: Ctx, id: NodeId) -> Result<bool, Errno> {
        // The names that an earlier engine gave out are not recorded.
        let is_inherited = self.inherits_names(ctx)
            && (self.lifetimes.may_have_inherited_names() || !self.dentries.is_known(id));
        if is_inherited || self.dentries.is_incomplete(id) {
            return Ok(true);
        }
        let above = self.dentries.with_ancestors(&[id]).into_iter().skip(1);
        let above = above.flat_map(|dir| self.unconfirmed_directory(dir)).collect();
        let (own, above) = tokio::join!(
            self.is_any_gone(self.unconfirmed(id, FOR_WRITING), false),
            self.is_any_gone(above, true)
        );
        Ok(own? || above?)
    }

    /// Whether a file is removed, and a late caller may have revived a name that an earlier engine gave it.
    fn may_have_inherited_name(&self, ctx: Ctx, attr: &Attr) -> bool {
        attr.nlink == 0 && self.inherits_names(ctx)
    }

    /// Callers whose threads are not visible got no lifetimes from an earlier engine either. A caller that has just looked the
    /// file up again has followed no name of that engine.
    fn inherits_names(&self, ctx: Ctx) -> bool {
        self.before.is_some() && ctx.pid != 0 && !self.retries.has_walked(ctx.pid)
    }

    fn unconfirmed(&self, id: NodeId, within: Duration) -> Vec<(NodeId, Place)> {
        let names =
            self.dentries.unconfirmed(id, within, |_, stamp| self.leases().is_current(id.ino(), stamp));
        names.into_iter().map(|place| (id, place)).collect()
    }

    fn unconfirmed_directory(&self, id: NodeId) -> Vec<(NodeId, Place)> {
        let names = self.dentries.unconfirmed(id, FOR_DIRECTORIES, |place, stamp| {
            [id, place.parent].iter().any(|leased| self.leases().is_current(leased.ino(), stamp))
        });
        names.into_iter().map(|place| (id, place)).collect()
    }

    fn unconfirmed_paths(&self, ids: &[NodeId]) -> Vec<(NodeId, Place)> {
        let all = self.dentries.with_ancestors(ids).into_iter();
        all.flat_map(|id| self.unconfirmed_directory(id)).collect()
    }

    /// Whether any of the names no longer refers to its inode. If it `takes_leases`, the next check needs no query.
    async fn is_any_gone(&self, names: Vec<(NodeId, Place)>, takes_leases: bool) -> Result<bool, Errno> {
        if names.is_empty() {
            return Ok(false);
        }
        let checks = names.iter().map(|(id, place)| self.is_gone(*id, place, takes_leases));
        Ok(try_join_all(checks).await?.contains(&true))
    }

    async fn is_gone(&self, id: NodeId, place: &Place, takes_lease: bool) -> Result<bool, Errno> {
        if takes_lease {
            self.leases()
                .acquire_for_path(id.ino(), place.parent.ino())
                .await
                .map_err(|error| self.vfs.session_failed(&error))?;
        }
        let stamp = self.leases().stamp();
        match self.find(place).await {
            Ok(attr) if attr.ino == id.ino() => {
                self.dentries.confirm(id, place, stamp);
                Ok(false)
            }
            Ok(_) | Err(Errno::ENOENT | Errno::ESTALE) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// A thread of the kernel, such as its NFS server, follows no path and would not try again.
fn refuse_if(ctx: Ctx, is_stale: bool) -> Result<(), Errno> {
    if is_stale && !ctx.is_kernel_thread() && !planted_bugs::is(Bug::StalePathUnchecked) {
        Err(Errno::ESTALE)
    } else {
        Ok(())
    }
}
