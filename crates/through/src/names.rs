//! Names: lookup, readdir, create, link, unlink, rename, and open.

use namespace::{Answer, Attr, Command, DirEntry, FileKind, Query, Reply};
use types::{Errno, Ino};
use vfs::{CHECKED, Ctx, Listed, OpenFlags, Outcome, RenameFlags, check_name, errno, rename_mode};

use crate::claims::Seen;
use crate::references::EntryName;
use crate::through::{NO_TIME, Through};
use namespace::limits::NAME_MAX;

/// The cookies of `.` and `..`; those of names are above.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

/// The most entries of one READDIR reply, which are in memory as long as it is.
const ENTRIES_MAX: u32 = 4096;

impl Through {
    pub(crate) async fn lookup(&self, ctx: Ctx, parent: Ino, name: Vec<u8>) -> Result<Outcome, Errno> {
        let _entering = self.entering.begin();
        let volume = self.volume();
        let query = match name.as_slice() {
            b"." => Query::GetAttr { volume, ino: parent },
            b".." => Query::GetAttr { volume, ino: self.parent_of(parent).await? },
            _ if name.len() > NAME_MAX => return Err(Errno::ENAMETOOLONG),
            _ => Query::Lookup { volume, parent, name: name.clone() },
        };
        match self.ask(query).await {
            Ok(Answer::Attr(attr)) => {
                if name == b"." || name == b".." {
                    return Ok(self.entry(attr, None));
                }
                self.check_moved(ctx.pid, Seen { parent, name: name.clone(), ino: attr.ino }).await?;
                let before = self.references.add(&attr, Some((parent, name)));
                if before.is_some() && attr.kind == FileKind::Directory {
                    // The kernel has one dentry of a directory. It moves that here, but not for a rename(2), which gets ESTALE.
                    (self.prune_kernel)(vec![(attr.ino, before)]).await;
                }
                Ok(Outcome::Entry { attr, ttl: NO_TIME })
            }
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(Errno::ENOENT) => Ok(Outcome::NoEntry { ttl: NO_TIME.entry }),
            Err(error) => Err(error),
        }
    }

    /// The reply with an entry, which adds one to the kernel's lookup count. The caller has called `Entering::begin`.
    pub(crate) fn entry(&self, attr: Attr, place: Option<EntryName>) -> Outcome {
        self.references.add(&attr, place);
        Outcome::Entry { attr, ttl: NO_TIME }
    }

    /// As [`Through::entry`], with an open file if there are `open` flags.
    pub(crate) fn made(&self, attr: Attr, place: Option<EntryName>, open: Option<OpenFlags>) -> Outcome {
        let Some(flags) = open else { return self.entry(attr, place) };
        self.references.add(&attr, place);
        let handle = self.new_handle(flags);
        Outcome::Created { attr, ttl: NO_TIME, handle, keep_cache: false, direct: true }
    }

    async fn parent_of(&self, ino: Ino) -> Result<Ino, Errno> {
        match self.ask(Query::Parent { volume: self.volume(), ino }).await? {
            Answer::Parent(parent) => Ok(parent),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    pub(crate) async fn readlink(&self, ino: Ino) -> Result<Outcome, Errno> {
        match self.ask(Query::ReadLink { volume: self.volume(), ino }).await? {
            Answer::Bytes(target) => Ok(Outcome::Bytes(target)),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    pub(crate) async fn readdir(&self, ino: Ino, after: u64, max: u32, plus: bool) -> Result<Outcome, Errno> {
        let _entering = self.entering.begin();
        let max = max.min(ENTRIES_MAX) as usize;
        let mut entries = Vec::new();
        let dot = |cookie, ino, name: &[u8]| {
            let (kind, name) = (FileKind::Directory, name.to_vec());
            Listed { entry: DirEntry { cookie, ino, kind, name, attr: None }, ttl: NO_TIME }
        };
        if after < DOT && entries.len() < max {
            entries.push(dot(DOT, ino, b"."));
        }
        if after < DOT_DOT && entries.len() < max {
            let parent = match self.parent_of(ino).await {
                // The directory was removed while it is open.
                Err(Errno::ENOENT) => ino,
                parent => parent?,
            };
            entries.push(dot(DOT_DOT, parent, b".."));
        }
        if entries.len() < max {
            let (volume, after, max) = (self.volume(), after.max(DOT_DOT), (max - entries.len()) as u32);
            let named = match self.ask(Query::ReadDir { volume, ino, after, max, attrs: plus }).await? {
                Answer::Entries(named) => named,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            named
                .iter()
                .filter_map(|entry| entry.attr.as_ref())
                .for_each(|attr| _ = self.references.add(attr, None));
            entries.extend(named.into_iter().map(|entry| Listed { entry, ttl: NO_TIME }));
        }
        Ok(Outcome::Entries(entries))
    }

    /// open(2) with `O_CREAT` or `O_TMPFILE`, mkdir(2), mknod(2), symlink(2): `command` creates the inode.
    pub(crate) async fn create(
        &self,
        ctx: Ctx,
        command: Command,
        open: Option<OpenFlags>,
    ) -> Result<Outcome, Errno> {
        let place = match &command {
            Command::Create { parent, name, .. } => {
                check_name(name)?;
                Some((*parent, name.clone()))
            }
            _ => None,
        };
        let is_nameless = place.is_none();
        match self.enter_when_there_is_room(ctx, command).await {
            Ok((Reply::Attr(attr), _entering)) => {
                let made = self.made(attr, place, open);
                if is_nameless {
                    self.references.set_nameless(attr.ino, true);
                }
                Ok(made)
            }
            Ok((other, _)) => Err(errno::of_wrong_reply(&other)),
            // Another mount has created it since the kernel's lookup. After ESTALE the kernel looks it up again, and checks the
            // caller's permissions.
            Err(Errno::EEXIST) if open.is_some_and(|flags| !flags.exclusive) => Err(Errno::ESTALE),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn link(
        &self,
        ctx: Ctx,
        ino: Ino,
        parent: Ino,
        name: Vec<u8>,
    ) -> Result<Outcome, Errno> {
        check_name(&name)?;
        let _entering = self.entering.begin();
        // linkat(2) of an unlinked file is ENOENT. The kernel checks that itself, but does not know of an unlink on another mount.
        if self.before.is_none() && !self.references.is_nameless(ino) && self.attr(ino).await?.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        let place = (parent, name.clone());
        match self.call(ctx, Command::Link { ino, parent, name }).await? {
            Reply::Attr(attr) => {
                self.references.set_nameless(ino, false);
                Ok(self.entry(attr, Some(place)))
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// unlink(2), or rmdir(2) of a `directory`.
    pub(crate) async fn unlink(
        &self,
        ctx: Ctx,
        parent: Ino,
        name: Vec<u8>,
        directory: bool,
    ) -> Result<Outcome, Errno> {
        match name.as_slice() {
            b"." if directory => return Err(Errno::EINVAL),
            b".." if directory => return Err(Errno::ENOTEMPTY),
            b"." | b".." => return Err(Errno::EISDIR),
            _ => check_name(&name)?,
        }
        let (pinned, cred) = (true, CHECKED);
        let command = match directory {
            true => Command::Rmdir { parent, name, pinned, cred },
            false => Command::Unlink { parent, name, pinned, cred },
        };
        match self.call(ctx, command).await? {
            Reply::Removed(_) => self.removed.note(),
            other => return Err(errno::of_wrong_reply(&other)),
        }
        Ok(Outcome::Done)
    }

    pub(crate) async fn rename(
        &self,
        ctx: Ctx,
        (parent, name): (Ino, Vec<u8>),
        (new_parent, new_name): (Ino, Vec<u8>),
        flags: RenameFlags,
    ) -> Result<Outcome, Errno> {
        let mode = rename_mode(flags)?;
        for name in [&name, &new_name] {
            match name.as_slice() {
                b"." | b".." => return Err(Errno::EBUSY),
                _ => check_name(name)?,
            }
        }
        // The caller is the owner of the whiteout.
        let cred = if flags.whiteout { ctx.cred } else { CHECKED };
        let (old, new) = ((parent, name.clone()), (new_parent, new_name.clone()));
        let command = Command::Rename { parent, name, new_parent, new_name, mode, pinned: true, cred };
        match self.call_when_there_is_room(ctx, command).await? {
            Reply::Renamed { moved, other } => {
                self.references.set_place(moved.ino, Some(new));
                if let Some(other) = other.filter(|_| flags.exchange) {
                    self.references.set_place(other.ino, Some(old));
                }
                self.removed.note();
            }
            other => return Err(errno::of_wrong_reply(&other)),
        }
        Ok(Outcome::Done)
    }

    pub(crate) async fn open(&self, ctx: Ctx, ino: Ino, flags: OpenFlags) -> Result<Outcome, Errno> {
        if self.attr(ino).await?.kind == FileKind::Directory && flags.write {
            return Err(Errno::EISDIR);
        }
        if flags.truncate && flags.write {
            self.empty(ctx, ino).await?;
        }
        Ok(self.opened(flags))
    }

    pub(crate) async fn opendir(&self, ino: Ino) -> Result<Outcome, Errno> {
        if self.attr(ino).await?.kind != FileKind::Directory {
            return Err(Errno::ENOTDIR);
        }
        Ok(self.opened(OpenFlags { read: true, ..OpenFlags::default() }))
    }

    /// Opens with direct I/O: the kernel caches no pages.
    pub(crate) fn opened(&self, flags: OpenFlags) -> Outcome {
        Outcome::Opened { handle: self.new_handle(flags), keep_cache: false, direct: true }
    }
}
