//! New inodes, and open(2) with `O_CREAT` of a name that another mount has made since the kernel's lookup.

use namespace::{Answer, Attr, Command, FileKind, Query, Reply};
use types::Errno;
use vfs::{ACCESS_LIST, Ctx, OpenFlags, Outcome, check_name, errno};

use crate::references::Place;
use crate::through::Through;

/// How often other mounts may make and remove a name within one open(2).
const RACES_MAX: u32 = 1_000;

/// Permissions of one class of users.
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;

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
        if attr.kind != FileKind::File || !self.surely_may_open(ctx, &attr, flags).await? {
            return Err(Errno::ESTALE);
        }
        let id = self.references.add(&attr, Some(place.clone()));
        drop(entering);
        if !(flags.truncate && flags.write) {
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

    /// Whether the caller may open a file, whatever its capabilities and further groups are, which the request does not tell.
    async fn surely_may_open(&self, ctx: Ctx, attr: &Attr, flags: OpenFlags) -> Result<bool, Errno> {
        let needed =
            if flags.read { READ } else { 0 } | if flags.write || flags.truncate { WRITE } else { 0 };
        let (owner, group, others) = (attr.mode >> 6, attr.mode >> 3, attr.mode);
        if ctx.cred.uid == attr.uid {
            return Ok(owner & needed == needed);
        }
        let given = if ctx.cred.gid == attr.gid { group } else { group & others };
        if given & needed != needed {
            return Ok(false);
        }
        let (volume, name) = (self.volume(), ACCESS_LIST.to_vec());
        match self.ask(Query::GetXattr { volume, ino: attr.ino, name }).await {
            Err(Errno::ENODATA) => Ok(true),
            Ok(Answer::Bytes(_)) => Ok(false),
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(error) => Err(error),
        }
    }
}
