//! New inodes, and open(2) with `O_CREAT` of a name that another mount has made since the kernel's lookup.

use namespace::{Attr, Command, FileKind, Reply};
use types::Errno;
use vfs::{Ctx, OpenFlags, Outcome, check_name, errno, without_set_id};

use crate::references::Place;
use crate::through::Through;

/// How often other mounts may make and remove a name within one open(2).
const RACES_MAX: u32 = 1_000;

/// Permissions of the owner.
const READ: u32 = 0o400;
const WRITE: u32 = 0o200;

impl Through {
    /// open(2) with `O_CREAT`, mkdir(2), mknod(2), symlink(2): `command` creates the inode at `place`.
    pub(crate) async fn create(
        &self,
        ctx: Ctx,
        place: Place,
        command: Command,
        open: Option<OpenFlags>,
    ) -> Result<Outcome, Errno> {
        check_name(&place.name)?;
        for _ in 0..RACES_MAX {
            let flags = match (self.enter_when_there_is_room(ctx, command.clone()).await, open) {
                (Ok((Reply::Attr(attr), _entering)), _) => {
                    return Ok(self.entry(self.references.add(&attr, Some(place)), attr, open));
                }
                (Ok((other, _)), _) => return Err(errno::of_wrong_reply(&other)),
                (Err(Errno::EEXIST), Some(flags)) if !flags.exclusive => flags,
                (Err(error), _) => return Err(error),
            };
            match Box::pin(self.open_existing(ctx, &place, flags)).await {
                Err(Errno::ENOENT) => {}
                opened => return opened,
            }
        }
        Err(Errno::ESTALE)
    }

    /// open(2) with `O_TMPFILE`.
    pub(crate) async fn create_nameless(
        &self,
        ctx: Ctx,
        command: Command,
        open: OpenFlags,
    ) -> Result<Outcome, Errno> {
        match self.enter_when_there_is_room(ctx, command).await? {
            (Reply::Attr(attr), _entering) => {
                let id = self.references.add(&attr, None);
                self.references.set_nameless(attr.ino, true);
                Ok(self.entry(id, attr, Some(open)))
            }
            (other, _) => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Opens the file of another mount as if it was created, so the kernel checks no permissions. What is in doubt is `ESTALE`: the
    /// kernel walks the path again then, but only once.
    async fn open_existing(&self, ctx: Ctx, place: &Place, flags: OpenFlags) -> Result<Outcome, Errno> {
        let entering = self.entering.begin();
        let attr = self.find(place).await?;
        if !surely_may_open(ctx, &attr, flags) {
            return Err(Errno::ESTALE);
        }
        let id = self.references.add(&attr, Some(place.clone()));
        drop(entering);
        if !flags.truncate {
            return Ok(self.entry(id, attr, Some(flags)));
        }
        match self.empty(ctx, attr.ino).await {
            Ok(()) => Ok(self.entry(id, Attr { size: 0, allocated: 0, ..attr }, Some(flags))),
            Err(error) => {
                self.references.drop_some(id, 1);
                Err(error)
            }
        }
    }
}

/// Whether the kernel would let the caller open a file, and clear no bits for it. Only of its owner does a request tell enough: others
/// may need groups, capabilities or ACLs, and be refused for an unmapped owner, a sticky directory or `O_NOATIME`.
fn surely_may_open(ctx: Ctx, attr: &Attr, flags: OpenFlags) -> bool {
    let needed = if flags.read { READ } else { 0 } | if flags.write || flags.truncate { WRITE } else { 0 };
    let is_plain = attr.kind == FileKind::File && without_set_id(attr.mode) == attr.mode;
    is_plain && ctx.cred.uid == attr.uid && attr.mode & needed == needed
}
