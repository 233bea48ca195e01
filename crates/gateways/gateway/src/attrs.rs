//! Attributes, and the access checks that need them.

use namespace::{ACCESS_ACL, Attr, FileKind, SetAttr};
use types::{Errno, Ino};
use vfs::{Op, Outcome, StatFs};

use crate::caller::{Access, Caller};
use crate::data::check_regular;
use crate::permissions;
use crate::volume::{Volume, attr_of, bytes_of, unexpected};

/// Attributes as clients see them. The change counter moves only with a commit, and the ctime with each buffered write. Their
/// sum moves with both, and does not repeat after buffered writes were lost.
pub(crate) fn exported(attr: Attr) -> Attr {
    Attr { change: attr.version(), ..attr }
}

/// The stored change counter of [`exported`] attributes.
pub(crate) fn stored_change(attr: &Attr) -> u64 {
    attr.change.wrapping_sub(attr.ctime.0 as u64)
}

/// Rejects the two numbers that have another meaning for leases.
pub(crate) fn check_ino(ino: Ino) -> Result<Ino, Errno> {
    if matches!(ino.0, 0 | u64::MAX) { Err(Errno::ESTALE) } else { Ok(ino) }
}

impl Volume {
    /// stat(2). A removed file is `ESTALE` unless it is open here.
    pub async fn getattr(&self, ino: Ino) -> Result<Attr, Errno> {
        let attr = self.attr_even_if_removed(ino).await?;
        let is_kept = || {
            self.0.mount.is_held(ino) || self.0.locks.as_ref().is_some_and(|locks| locks.has_inherited(ino))
        };
        if attr.nlink > 0 || is_kept() { Ok(attr) } else { Err(Errno::ESTALE) }
    }

    pub(crate) async fn attr_even_if_removed(&self, ino: Ino) -> Result<Attr, Errno> {
        attr_of(self.run(Op::GetAttr { ino: check_ino(ino)? }).await?)
    }

    /// chmod(2), chown(2), truncate(2) and utimensat(2). As on any NFS server, an owner may truncate whatever the mode says.
    pub async fn setattr(&self, who: &Caller, ino: Ino, set: SetAttr) -> Result<Attr, Errno> {
        let attr = self.getattr(ino).await?;
        self.check_writable()?;
        if set.size.is_some() {
            check_regular(&attr)?;
        }
        let set = permissions::check_changes(who, &attr, set)?;
        if set == SetAttr::default() {
            return Ok(attr);
        }
        // What is left for others is to truncate and to touch.
        self.require_unless_owner(who, &attr, Access::WRITE).await?;
        self.apply(ino, set, permissions::drops_privileges(who, &set)).await
    }

    /// Changes attributes without any check.
    pub(crate) async fn apply(&self, ino: Ino, set: SetAttr, kill_priv: bool) -> Result<Attr, Errno> {
        let attr = attr_of(self.run(Op::SetAttr { ino, set, kill_priv }).await?)?;
        self.make_durable().await.map(|()| attr)
    }

    /// access(2): the permissions that the caller has.
    pub async fn access(&self, who: &Caller, ino: Ino) -> Result<(Access, Attr), Errno> {
        let attr = self.getattr(ino).await?;
        let acl = self.acl_for(who, &attr).await?;
        let write = if self.is_read_only() { Access::NONE } else { Access::WRITE };
        let granted = [Access::READ, write, Access::EXECUTE]
            .into_iter()
            .filter(|one| permissions::allows(who, &attr, acl.as_deref(), *one));
        Ok((granted.fold(Access::NONE, |all, one| all | one), attr))
    }

    /// statfs(2), of the innermost quota around the inode or of the volume.
    pub async fn statfs(&self, ino: Ino) -> Result<StatFs, Errno> {
        match self.run(Op::StatFs { ino: check_ino(ino)? }).await? {
            Outcome::StatFs(space) => Ok(space),
            _ => Err(unexpected()),
        }
    }

    async fn acl_for(&self, who: &Caller, attr: &Attr) -> Result<Option<Vec<u8>>, Errno> {
        if !permissions::depends_on_acl(who, attr) {
            return Ok(None);
        }
        match self.run(Op::GetXattr { ino: attr.ino, name: ACCESS_ACL.to_vec() }).await {
            Err(Errno::ENODATA) => Ok(None),
            outcome => bytes_of(outcome?).map(Some),
        }
    }

    pub(crate) async fn allows(&self, who: &Caller, attr: &Attr, wanted: Access) -> Result<bool, Errno> {
        if wanted.contains(Access::WRITE) {
            self.check_writable()?;
        }
        Ok(permissions::allows(who, attr, self.acl_for(who, attr).await?.as_deref(), wanted))
    }

    /// `EROFS` or `EACCES` unless the caller has all of `wanted`.
    pub(crate) async fn require(&self, who: &Caller, attr: &Attr, wanted: Access) -> Result<(), Errno> {
        if self.allows(who, attr, wanted).await? { Ok(()) } else { Err(Errno::EACCES) }
    }

    /// The same by the rules of NFS (RFC 1813, section 4.4), whose server cannot tell how a file was opened: the owner may
    /// always read and write, and whoever may run a file may read it.
    pub(crate) async fn require_unless_owner(
        &self,
        who: &Caller,
        attr: &Attr,
        wanted: Access,
    ) -> Result<(), Errno> {
        match self.require(who, attr, wanted).await {
            Err(Errno::EACCES) if who.owns(attr) => Ok(()),
            Err(Errno::EACCES) if wanted == Access::READ => self.require(who, attr, Access::EXECUTE).await,
            checked => checked,
        }
    }

    /// The attributes of a directory on which the caller has all of `wanted`.
    pub(crate) async fn directory(&self, who: &Caller, dir: Ino, wanted: Access) -> Result<Attr, Errno> {
        let attr = self.getattr(dir).await?;
        if attr.kind != FileKind::Directory {
            return Err(Errno::ENOTDIR);
        }
        self.require(who, &attr, wanted).await.map(|()| attr)
    }

    pub(crate) async fn searchable(&self, who: &Caller, dir: Ino) -> Result<Attr, Errno> {
        self.directory(who, dir, Access::EXECUTE).await
    }
}
