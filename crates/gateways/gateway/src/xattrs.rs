//! Extended attributes. Those of the namespace `user` follow the file's permissions, and all others are for root alone.

use namespace::{Attr, FileKind, XattrMode};
use types::{Errno, Ino};
use vfs::Op;

use crate::caller::{Access, Caller};
use crate::permissions::is_sticky_for;
use crate::volume::{Volume, bytes_of};

impl Volume {
    /// getxattr(2).
    pub async fn get_xattr(&self, who: &Caller, ino: Ino, name: &[u8]) -> Result<Vec<u8>, Errno> {
        if who.is_root() {
            crate::attrs::check_ino(ino)?;
        } else {
            let attr = self.getattr(ino).await?;
            if !is_for_users(&attr, name) {
                return Err(Errno::ENODATA);
            }
            self.require(who, &attr, Access::READ).await?;
        }
        bytes_of(self.run(Op::GetXattr { ino, name: name.to_vec() }).await?)
    }

    /// setxattr(2). On a nameless file it becomes durable with the file's name.
    pub async fn set_xattr(&self, who: &Caller, ino: Ino, name: &[u8], value: Vec<u8>) -> Result<(), Errno> {
        let op = Op::SetXattr { ino, name: name.to_vec(), value, mode: XattrMode::Set, in_group: None };
        self.change_xattr(who, ino, name, op).await
    }

    /// setxattr(2) with `XATTR_CREATE`.
    pub async fn create_xattr(
        &self,
        who: &Caller,
        ino: Ino,
        name: &[u8],
        value: Vec<u8>,
    ) -> Result<(), Errno> {
        let op = Op::SetXattr { ino, name: name.to_vec(), value, mode: XattrMode::Create, in_group: None };
        self.change_xattr(who, ino, name, op).await
    }

    /// removexattr(2).
    pub async fn remove_xattr(&self, who: &Caller, ino: Ino, name: &[u8]) -> Result<(), Errno> {
        self.change_xattr(who, ino, name, Op::RemoveXattr { ino, name: name.to_vec() }).await
    }

    async fn change_xattr(&self, who: &Caller, ino: Ino, name: &[u8], op: Op) -> Result<(), Errno> {
        let attr = self.getattr(ino).await?;
        let is_protected = attr.kind == FileKind::Directory && is_sticky_for(who, &attr);
        if is_protected || !who.is_root() && !is_for_users(&attr, name) {
            return Err(Errno::EPERM);
        }
        self.require(who, &attr, Access::WRITE).await?;
        self.run_as(who.ctx(), op).await?;
        if attr.nlink == 0 { Ok(()) } else { self.make_durable().await }
    }
}

fn is_for_users(attr: &Attr, name: &[u8]) -> bool {
    name.starts_with(b"user.") && matches!(attr.kind, FileKind::File | FileKind::Directory)
}
