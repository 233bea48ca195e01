//! Extended attributes.

use extents::ValueError;
use namespace::limits::{XATTR_NAME_MAX, XATTR_VALUE_MAX};
use namespace::{Answer, Command, Cred, Query, Reply, ValueKind, XattrMode};
use types::{Errno, Ino};

use crate::caller::{CHECKED, UNNAMED};
use crate::errno;
use crate::op::{Ctx, Outcome};
use crate::overlay::{CAPABILITY, Step};
use crate::vfs::Vfs;

/// Access control lists, which the kernel enforces; see acl(5).
const LISTS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];

/// The prefix of attributes that only privileged callers may see; see xattr(7).
const TRUSTED: &[u8] = b"trusted.";

/// Checks that an attribute name is supported. Other `system.` attributes have a meaning to the kernel that
/// this filesystem does not implement.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Errno> {
    if LISTS.contains(&name) {
        return Ok(());
    }
    let prefix = [&b"user."[..], TRUSTED, b"security."].into_iter().find(|prefix| name.starts_with(prefix));
    match prefix {
        None => Err(Errno::EOPNOTSUPP),
        Some(prefix) if name.len() == prefix.len() => Err(Errno::EINVAL),
        Some(_) if name.len() > XATTR_NAME_MAX => Err(Errno::ERANGE),
        Some(_) => Ok(()),
    }
}

impl Vfs {
    pub(crate) async fn setxattr(
        &self,
        ctx: Ctx,
        ino: Ino,
        name: Vec<u8>,
        mut value: Vec<u8>,
        mode: XattrMode,
        in_group: Option<bool>,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        check_name(&name)?;
        if value.len() > XATTR_VALUE_MAX {
            return Err(Errno::E2BIG);
        }
        self.volume.extents.encrypt_value(ValueKind::Xattr(&name), &mut value).map_err(ValueError::errno)?;
        // The state machine only checks whether the caller is root or has the file's group as its primary
        // group, so choose credentials that give the known result.
        let cred = match in_group {
            Some(true) => CHECKED,
            Some(false) => Cred { uid: UNNAMED, gid: UNNAMED },
            None => ctx.cred,
        };
        self.change_xattr(ctx, ino, Command::SetXattr { ino, name, value, mode, cred }).await
    }

    pub(crate) async fn removexattr(&self, ctx: Ctx, ino: Ino, name: Vec<u8>) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        check_name(&name)?;
        self.change_xattr(ctx, ino, Command::RemoveXattr { ino, name, cred: ctx.cred }).await
    }

    async fn change_xattr(&self, ctx: Ctx, ino: Ino, command: Command) -> Result<Outcome, Errno> {
        let node = self.node(ino);
        let _alone = node.size.write().await;
        if node.state().kill_priv.is_some() {
            // Flush first: the commit of an earlier write that clears capabilities must not clear those that
            // are set now.
            let no_flush = node.flush.lock().await;
            self.flush_all_of(&node, &no_flush).await?;
        }
        node.state().leased.has_no_capability = false;
        let step = match &command {
            Command::SetXattr { name, .. } if name == CAPABILITY => Some(Step::SetCapability(ctx.pid)),
            Command::RemoveXattr { name, .. } if name == CAPABILITY => Some(Step::RemovedCapability(ctx.pid)),
            _ => None,
        };
        // Changing an extended attribute changes the ctime.
        let changing = node.change();
        let reply = self.call_for_inode(ctx, command).await?;
        drop(changing);
        if let Some(step) = step {
            node.state().last_step = step;
        }
        match reply {
            Reply::Done | Reply::Attr(_) => Ok(Outcome::Done),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    pub(crate) async fn getxattr(&self, ino: Ino, name: Vec<u8>) -> Result<Outcome, Errno> {
        if self.is_block() && ino == Ino::ROOT && name == types::block::MARKER_XATTR.as_bytes() {
            return Ok(Outcome::Bytes(b"true".to_vec()));
        }
        check_name(&name)?;
        if name == CAPABILITY {
            self.note_capability_query(ino);
        }
        if self.is_removed_by_write(ino, &name) {
            return Err(Errno::ENODATA);
        }
        match self.volume.ask(Query::GetXattr { volume: self.volume.id(), ino, name: name.clone() }).await? {
            Answer::Bytes(value) => self.plaintext(ino, ValueKind::Xattr(&name), value).map(Outcome::Bytes),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// A link target or an attribute value of an inode as programs see it, from the form in which the volume stores it.
    pub fn plaintext(&self, ino: Ino, kind: ValueKind<'_>, mut stored: Vec<u8>) -> Result<Vec<u8>, Errno> {
        if let Err(error) = self.volume.extents.decrypt_value(kind, &mut stored) {
            request_id::warn_limited!(%error, %ino, "cannot decrypt the metadata of a file");
            return Err(error.errno());
        }
        Ok(stored)
    }

    pub(crate) async fn listxattr(&self, ctx: Ctx, ino: Ino) -> Result<Outcome, Errno> {
        match self.volume.ask(Query::ListXattr { volume: self.volume.id(), ino }).await? {
            Answer::Names(mut names) => {
                // Overlayfs lists them for a copy-up, with privileges that its caller may lack.
                if names.iter().any(|name| name.starts_with(TRUSTED))
                    && !ctx.is_admin()
                    && (self.kernel().is_none()
                        || ctx.is_in_listxattr(&*self.volume.clock).await != Some(false))
                {
                    names.retain(|name| !name.starts_with(TRUSTED));
                }
                names.retain(|name| !self.is_removed_by_write(ino, name));
                Ok(Outcome::Names(names))
            }
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Whether the commit of a buffered write will remove this attribute.
    fn is_removed_by_write(&self, ino: Ino, name: &[u8]) -> bool {
        name == CAPABILITY && self.table.find(ino).is_some_and(|node| node.state().kill_priv.is_some())
    }
}
