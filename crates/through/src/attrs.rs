//! Attributes and extended attributes.

use namespace::limits::XATTR_VALUE_MAX;
use namespace::{Answer, Attr, Command, Cred, FileKind, Query, Reply, SetAttr, XattrMode};
use types::{Errno, FILE_SIZE_MAX, Ino};
use vfs::{CHECKED, Ctx, Outcome, UNNAMED, check_attribute_name, errno, without_set_id};

use crate::through::{NO_TIME, Through};

/// The prefix of extended attributes that only CAP_SYS_ADMIN sees, see xattr(7).
const TRUSTED: &[u8] = b"trusted.";

impl Through {
    fn shown(&self, attr: Attr) -> Outcome {
        self.references.note_attr(&attr);
        Outcome::Attr { attr, ttl: NO_TIME.attr }
    }

    pub(crate) async fn getattr(&self, ino: Ino) -> Result<Outcome, Errno> {
        Ok(self.shown(self.attr(ino).await?))
    }

    pub(crate) async fn setattr(
        &self,
        ctx: Ctx,
        ino: Ino,
        set: SetAttr,
        kill_priv: bool,
    ) -> Result<Outcome, Errno> {
        if set.size.is_some_and(|size| size > FILE_SIZE_MAX) {
            return Err(Errno::EFBIG);
        }
        if self.is_rollback(ino, ctx, &set).await {
            return Err(Errno::EAGAIN);
        }
        let kill_priv = match set == SetAttr::default() && !kill_priv {
            true => match self.loses_set_id(ctx, ino).await? {
                Ok(attr) => return Ok(self.shown(attr)),
                Err(()) => true,
            },
            false => kill_priv,
        };
        self.set(ctx, ino, set, kill_priv).await
    }

    async fn set(&self, ctx: Ctx, ino: Ino, set: SetAttr, kill_priv: bool) -> Result<Outcome, Errno> {
        let kill_priv = match set.size {
            // The flag applies to the new mode, if there is one.
            Some(_) if !kill_priv => {
                let mode = set.mode.unwrap_or(self.attr(ino).await?.mode);
                self.kill_priv(ino, mode, false).await?
            }
            _ => kill_priv,
        };
        let command = Command::SetAttr { ino, set, kill_priv, applied: None, cred: ctx.cred };
        match self.call_when_there_is_room(ctx, command).await? {
            Reply::Attr(attr) => Ok(self.shown(attr)),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// For a SETATTR that sets nothing: `Ok` with the attributes if set-id bits stay, `Err` if they are to be cleared. The kernel sends
    /// it for a chown(2) with both ids -1, which clears them as any other chown if its caller owns the file, and before a write, which
    /// has a flag of its own for that.
    async fn loses_set_id(&self, ctx: Ctx, ino: Ino) -> Result<Result<Attr, ()>, Errno> {
        let attr = self.attr(ino).await?;
        let has_none = attr.kind == FileKind::Directory || without_set_id(attr.mode) == attr.mode;
        if has_none || ctx.is_in_chown(&*self.clock).await != Some(true) {
            return Ok(Ok(attr));
        }
        match ctx.owns(attr.uid) {
            Some(true) => Ok(Err(())),
            Some(false) => Err(Errno::EPERM),
            None => Ok(Ok(attr)),
        }
    }

    /// open(2) with `O_TRUNC`.
    pub(crate) async fn empty(&self, ctx: Ctx, ino: Ino) -> Result<(), Errno> {
        let set = SetAttr { size: Some(0), ..SetAttr::default() };
        self.set(ctx, ino, set, !ctx.keeps_set_id()).await.map(|_| ())
    }

    pub(crate) async fn setxattr(
        &self,
        ctx: Ctx,
        (ino, name): (Ino, Vec<u8>),
        value: Vec<u8>,
        mode: XattrMode,
        in_group: Option<bool>,
    ) -> Result<Outcome, Errno> {
        check_attribute_name(&name)?;
        if value.len() > XATTR_VALUE_MAX {
            return Err(Errno::E2BIG);
        }
        // The state machine checks whether the caller is root, or has the file's group as primary group.
        let cred = match in_group {
            Some(true) => CHECKED,
            Some(false) => Cred { uid: UNNAMED, gid: UNNAMED },
            None => ctx.cred,
        };
        self.change_xattr(ctx, Command::SetXattr { ino, name, value, mode, cred }).await
    }

    pub(crate) async fn removexattr(&self, ctx: Ctx, ino: Ino, name: Vec<u8>) -> Result<Outcome, Errno> {
        check_attribute_name(&name)?;
        self.change_xattr(ctx, Command::RemoveXattr { ino, name, cred: ctx.cred }).await
    }

    async fn change_xattr(&self, ctx: Ctx, command: Command) -> Result<Outcome, Errno> {
        match self.call(ctx, command).await? {
            Reply::Done | Reply::Attr(_) => Ok(Outcome::Done),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    pub(crate) async fn getxattr(&self, ino: Ino, name: Vec<u8>) -> Result<Outcome, Errno> {
        check_attribute_name(&name)?;
        match self.ask(Query::GetXattr { volume: self.volume(), ino, name }).await? {
            Answer::Bytes(value) => Ok(Outcome::Bytes(value)),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    pub(crate) async fn listxattr(&self, ctx: Ctx, ino: Ino) -> Result<Outcome, Errno> {
        match self.ask(Query::ListXattr { volume: self.volume(), ino }).await? {
            Answer::Names(mut names) => {
                if names.iter().any(|name| name.starts_with(TRUSTED)) && !ctx.is_admin() {
                    names.retain(|name| !name.starts_with(TRUSTED));
                }
                Ok(Outcome::Names(names))
            }
            other => Err(errno::of_wrong_answer(&other)),
        }
    }
}
