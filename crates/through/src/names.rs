//! Names: lookup, readdir, link, unlink, rename, and open.

use namespace::{Answer, Attr, Command, DirEntry, FileKind, Query, Reply};
use types::{Errno, Ino};
use vfs::{CHECKED, Ctx, Listed, OpenFlags, Outcome, RenameFlags, check_name, errno, rename_mode};

use crate::nodeid::NodeId;
use crate::references::{Lookup, Place};
use crate::through::{NO_TIME, Through};
use namespace::limits::NAME_MAX;

/// The cookies of `.` and `..`; those of names are above.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

/// The most entries of one READDIR reply, which are in memory as long as it is.
const ENTRIES_MAX: u32 = 4096;

impl Through {
    pub(crate) async fn lookup(&self, ctx: Ctx, place: Place) -> Result<Outcome, Errno> {
        match self.refer_to(ctx, place).await {
            Ok((id, attr)) => Ok(self.entry(id, attr, None)),
            Err(Errno::ENOENT) => Ok(Outcome::NoEntry { ttl: NO_TIME.entry }),
            Err(error) => Err(error),
        }
    }

    /// Looks a name up for the kernel, and counts the reference.
    async fn refer_to(&self, ctx: Ctx, place: Place) -> Result<(NodeId, Attr), Errno> {
        let mut entering = self.entering.begin();
        match place.name.as_slice() {
            b"." => {
                let attr = self.attr(place.parent.ino()).await?;
                return Ok((self.references.add_as(place.parent, &attr), attr));
            }
            b".." => {
                let attr = self.attr(self.parent_of(place.parent.ino()).await?).await?;
                return Ok((self.references.add(&attr, None), attr));
            }
            name if name.len() > NAME_MAX => return Err(Errno::ENAMETOOLONG),
            _ => {}
        }
        let mut attr = self.find(&place).await?;
        let mut may_move = false;
        if self.references.has_elsewhere(&attr, &place) {
            // It may be a rename of this mount, whose reply and this answer have passed each other. That may wait for `entering`.
            drop(entering);
            // The kernel does not look up again the name that mkdir(2) and its kind are to make.
            may_move = ctx.is_in_creation(&*self.clock).await != Some(true);
            self.renaming.pass().await;
            entering = self.entering.begin();
            attr = self.find(&place).await?;
        }
        self.retire_if_moved(ctx, &place, &attr).await?;
        let given_before = self.given_before(&attr).await;
        let lookup = Lookup { pid: ctx.pid, time: self.clock.elapsed(), may_move, given_before };
        let id = self.references.add_found(&attr, place.clone(), lookup);
        drop(entering);
        self.last_lookups.note(ctx.pid, place, id);
        Ok((id, attr))
    }

    /// The node ID that the kernel has of a directory from an earlier process. With another one it would drop the dentry, and working
    /// directories would lose their paths.
    async fn given_before(&self, attr: &Attr) -> Option<NodeId> {
        if attr.kind != FileKind::Directory || self.before.is_none() {
            return None;
        }
        match self.references.ids_of(attr.ino).is_empty() {
            true => self.known_from_before(&[attr.ino]).await.first().copied(),
            false => None,
        }
    }

    /// What has this name now.
    pub(crate) async fn find(&self, place: &Place) -> Result<Attr, Errno> {
        let (parent, name) = (place.parent.ino(), place.name.clone());
        match self.ask(Query::Lookup { volume: self.volume(), parent, name }).await? {
            Answer::Attr(attr) => Ok(attr),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// The reply with an entry, and with an open file if there are `open` flags. The caller has counted the reference.
    pub(crate) fn entry(&self, NodeId(nodeid): NodeId, attr: Attr, open: Option<OpenFlags>) -> Outcome {
        let Some(flags) = open else { return Outcome::Entry { nodeid, attr, ttl: NO_TIME } };
        let handle = self.new_handle(flags);
        Outcome::Created { nodeid, attr, ttl: NO_TIME, handle, keep_cache: false, direct: true }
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
            for attr in named.iter().filter_map(|entry| entry.attr.as_ref()) {
                self.references.add_as(NodeId(attr.ino), attr);
            }
            entries.extend(named.into_iter().map(|entry| Listed { entry, ttl: NO_TIME }));
        }
        Ok(Outcome::Entries(entries))
    }

    pub(crate) async fn link(&self, ctx: Ctx, ino: Ino, place: Place) -> Result<Outcome, Errno> {
        check_name(&place.name)?;
        let _entering = self.entering.begin();
        // linkat(2) of an unlinked file is ENOENT. The kernel checks that itself, but does not know of an unlink on another mount.
        if self.before.is_none() && !self.references.is_nameless(ino) && self.attr(ino).await?.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        let (parent, name) = (place.parent.ino(), place.name.clone());
        match self.call(ctx, Command::Link { ino, parent, name }).await? {
            Reply::Attr(attr) => {
                self.references.set_nameless(ino, false);
                Ok(self.entry(self.references.add(&attr, Some(place)), attr, None))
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
        old: Place,
        new: Place,
        flags: RenameFlags,
    ) -> Result<Outcome, Errno> {
        let mode = rename_mode(flags)?;
        for name in [&old.name, &new.name] {
            match name.as_slice() {
                b"." | b".." => return Err(Errno::EBUSY),
                _ => check_name(name)?,
            }
        }
        // The caller is the owner of the whiteout.
        let cred = if flags.whiteout { ctx.cred } else { CHECKED };
        let (parent, name) = (old.parent.ino(), old.name.clone());
        let (new_parent, new_name) = (new.parent.ino(), new.name.clone());
        let command = Command::Rename { parent, name, new_parent, new_name, mode, pinned: true, cred };
        let _renaming = self.renaming.begin();
        match self.call_when_there_is_room(ctx, command).await? {
            Reply::Renamed { .. } => {
                self.references.rename(old, new, flags.exchange);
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
