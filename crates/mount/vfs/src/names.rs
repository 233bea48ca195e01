//! Operations on names: lookup, create, link, unlink and rename.

use extents::ValueError;
use namespace::limits::NAME_MAX;
use namespace::{Answer, Attr, Command, FileKind, NewKind, Publish, Query, RenameMode, Reply, ValueKind};
use types::{Errno, Ino};

use crate::caller::CHECKED;
use crate::errno;
use crate::node::{AttrEpoch, has_data};
use crate::op::{Ctx, Handle, OpenFlags, Outcome, RenameFlags};
use crate::table::NodeRef;
use crate::vfs::Vfs;

/// Checks that a name is valid for creation or removal.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Errno> {
    match name {
        b"" => Err(Errno::ENOENT),
        b"." | b".." => Err(Errno::EINVAL),
        _ if name.len() > NAME_MAX => Err(Errno::ENAMETOOLONG),
        _ if name.contains(&b'/') || name.contains(&0) => Err(Errno::EINVAL),
        _ => Ok(()),
    }
}

impl Vfs {
    pub(crate) async fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Outcome, Errno> {
        let query = match name {
            b"." => Query::GetAttr { volume: self.volume.id(), ino: parent },
            b".." => Query::GetAttr { volume: self.volume.id(), ino: self.parent_of(parent).await? },
            _ if name.len() > NAME_MAX => return Err(Errno::ENAMETOOLONG),
            _ => Query::Lookup { volume: self.volume.id(), parent, name: name.to_vec() },
        };
        let asked = self.table.asked();
        match self.volume.ask(query).await {
            // The kernel looks up `.` only for a file handle whose inode it has forgotten. Without a name, that
            // inode is about to be deleted.
            Ok(Answer::Attr(attr)) if name == b"." && attr.nlink == 0 => Err(Errno::ESTALE),
            Ok(Answer::Attr(attr)) => Ok(self.entry(asked, attr).await),
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(Errno::ENOENT) => Ok(Outcome::NoEntry { ttl: self.absent_ttl() }),
            Err(error) => Err(error),
        }
    }

    /// Builds the reply to a lookup, and counts the kernel's new reference to the inode.
    async fn entry(&self, asked: AttrEpoch, attr: Attr) -> Outcome {
        let node = self.refer(asked, attr).await;
        let (attr, ttl) = self.show(&node, attr);
        Outcome::Entry { nodeid: attr.ino, attr, ttl }
    }

    /// Counts a reference of the kernel to the inode with these attributes.
    ///
    /// If the attributes may already be stale, they are fetched again, because the kernel trusts the reported
    /// size and appends there.
    pub(crate) async fn refer(&self, asked: AttrEpoch, attr: Attr) -> NodeRef<'_> {
        let node = self.node(attr.ino);
        let is_known = node.state().store(asked, attr);
        if !is_known && has_data(attr.kind) {
            // An error is ignored: if the inode was deleted meanwhile, there are no newer attributes.
            let _newer = Box::pin(self.known_attr(&node)).await;
        }
        node.state().lookups += 1;
        node
    }

    pub(crate) async fn parent_of(&self, ino: Ino) -> Result<Ino, Errno> {
        match self.volume.ask(Query::Parent { volume: self.volume.id(), ino }).await? {
            Answer::Parent(parent) => Ok(parent),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    pub(crate) fn forget(&self, ino: Ino, count: u64) -> Result<Outcome, Errno> {
        self.reparented().remove(&ino);
        if let Some(node) = self.table.find(ino)
            && node.state().forget(count)
        {
            self.queue_orphan(ino);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn undo_lookup(&self, ino: Ino) -> Result<Outcome, Errno> {
        if let Some(node) = self.table.find(ino)
            && node.state().undo_lookup()
        {
            self.queue_orphan(ino);
        }
        Ok(Outcome::Done)
    }

    pub(crate) async fn readlink(&self, ctx: Ctx, ino: Ino) -> Result<Outcome, Errno> {
        match self.volume.ask(Query::ReadLink { volume: self.volume.id(), ino }).await? {
            Answer::Bytes(target) => {
                let node = self.node(ino);
                self.touch(ctx, &node);
                self.plaintext(ino, ValueKind::LinkTarget, target).map(Outcome::Bytes)
            }
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    #[allow(clippy::too_many_arguments)] // they are those of the system call
    pub(crate) async fn create(
        &self,
        ctx: Ctx,
        parent: Ino,
        name: Vec<u8>,
        mut kind: NewKind,
        mode: u32,
        umask: u32,
        open: Option<OpenFlags>,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        check_name(&name)?;
        if let NewKind::Symlink(target) = &mut kind {
            self.volume.extents.encrypt_value(ValueKind::LinkTarget, target).map_err(ValueError::errno)?;
        }
        let directory = self.node(parent);
        let _name = self.lock_name(parent, &name).await;
        let changing = directory.change();
        let command = Command::Create { parent, name, kind, mode, umask, cred: ctx.cred };
        let asked = self.table.asked();
        let reply = self.call_for_inode(ctx, command).await?;
        drop(changing);
        match reply {
            Reply::Attr(attr) => {
                // The node must stay in the table until `made` has opened it.
                let node = open.is_some().then(|| self.node(attr.ino));
                if let Some(node) = &node {
                    self.take_initial_grant(node);
                }
                Ok(self.made(asked, attr, open).await)
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// open(2) with `O_TMPFILE`.
    pub(crate) async fn create_tmpfile(
        &self,
        ctx: Ctx,
        parent: Ino,
        mode: u32,
        umask: u32,
        open: OpenFlags,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        let command = Command::CreateNameless { parent, mode, umask, cred: ctx.cred };
        let asked = self.table.asked();
        match self.call_for_inode(ctx, command).await? {
            Reply::Attr(attr) => {
                let node = self.node(attr.ino);
                if !self.is_shared() {
                    node.state().set_nameless();
                }
                self.volume.adopt_policy(attr.ino, parent);
                self.take_initial_grant(&node);
                Ok(self.made(asked, attr, Some(open)).await)
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// The reply to a request that has created a name or a file. With `open`, the file is opened too.
    pub(crate) async fn made(&self, asked: AttrEpoch, attr: Attr, open: Option<OpenFlags>) -> Outcome {
        let Some(flags) = open else { return self.entry(asked, attr).await };
        let node = self.refer(asked, attr).await;
        node.state().opened(flags);
        let (attr, ttl) = self.show(&node, attr);
        let handle = self.new_handle(attr.ino, flags);
        Outcome::Created { nodeid: attr.ino, attr, ttl, handle, keep_cache: true, direct: false }
    }

    pub(crate) async fn link(
        &self,
        ctx: Ctx,
        ino: Ino,
        parent: Ino,
        name: Vec<u8>,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        check_name(&name)?;
        if !self.volume.has_same_labels(ino, parent).await? {
            return Err(Errno::EXDEV);
        }
        self.journal_content(ino).await?;
        let (node, directory) = (self.node(ino), self.node(parent));
        let _name = self.lock_name(parent, &name).await;
        let changing = directory.change();
        let asked = self.table.asked();
        let reply = self.call_for_inode(ctx, Command::Link { ino, parent, name }).await?;
        drop(changing);
        match reply {
            Reply::Attr(attr) => {
                node.state().set_named();
                Ok(self.entry(asked, attr).await)
            }
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Flushes a nameless file of a shared mount and gives it a name. Both are durable on return. Must be polled to its end.
    ///
    /// Returns the attributes of the file, and of the inode that it has replaced.
    #[border::boxed]
    pub async fn publish(&self, publish: Publish) -> Result<(Attr, Option<Attr>), Errno> {
        self.volume.check_not_broken()?;
        let Publish { ino, parent, .. } = publish;
        if !self.volume.has_same_labels(ino, parent).await? {
            return Err(Errno::EXDEV);
        }
        let (node, directory) = (self.node(ino), self.node(parent));
        self.flush_node(&node).await?;
        let changing = directory.change();
        let asked = self.table.asked();
        let reply = self.volume.call(Command::Publish(publish)).await?;
        drop(changing);
        self.renamed(asked, &reply, parent, parent)?;
        match reply {
            Reply::Renamed { moved, other } => Ok((moved, other)),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Releases the inode references and the open file that an outcome has counted. For callers other than
    /// the kernel, which never send `Forget`.
    pub fn drop_references(&self, outcome: &Outcome) {
        let forget = |attr: &Attr| _ = self.forget(attr.ino, 1);
        match outcome {
            Outcome::Entry { attr, .. } => forget(attr),
            Outcome::Created { attr, handle, .. } => {
                self.close_one(&self.node(attr.ino), *handle);
                forget(attr);
            }
            Outcome::Entries(all) => all.iter().flat_map(|listed| &listed.entry.attr).for_each(forget),
            _ => {}
        }
    }

    /// Locks a name against other changes by this mount. A shared mount takes no lock, because other mounts
    /// could change the name anyway.
    async fn lock_name(&self, parent: Ino, name: &[u8]) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if self.is_shared() { None } else { Some(self.names.lock(parent, name).await) }
    }

    /// The inode that a name currently refers to, if any.
    pub(crate) async fn named(&self, parent: Ino, name: &[u8]) -> Result<Option<Ino>, Errno> {
        let query = Query::Lookup { volume: self.volume.id(), parent, name: name.to_vec() };
        match self.volume.ask(query).await {
            Ok(Answer::Attr(attr)) => Ok(Some(attr.ino)),
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(Errno::ENOENT) => Ok(None),
            Err(error) => Err(error),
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
        self.volume.check_not_broken()?;
        match name.as_slice() {
            b"." if directory => return Err(Errno::EINVAL),
            b".." if directory => return Err(Errno::ENOTEMPTY),
            b"." | b".." => return Err(Errno::EISDIR),
            _ => check_name(&name)?,
        }
        self.release_full_batch().await;
        let within = self.node(parent);
        let _name = self.lock_name(parent, &name).await;
        let changing = within.change();
        let asked = self.table.asked();
        let (pinned, cred) = (true, CHECKED);
        let command = match directory {
            true => Command::Rmdir { parent, name, pinned, cred },
            false => Command::Unlink { parent, name, pinned, cred },
        };
        let reply = self.call_for(ctx, command).await?;
        drop(changing);
        match reply {
            Reply::Removed(attr) => self.lost_a_name(asked, attr),
            other => return Err(errno::of_wrong_reply(&other)),
        }
        Ok(Outcome::Done)
    }

    /// Handles the removal of one of an inode's names; `attr` is its state afterwards. An inode without names
    /// is kept while it is open, a working directory or a mount point. Only the kernel knows all those users,
    /// and it sends `Forget` when none is left.
    fn lost_a_name(&self, asked: AttrEpoch, attr: Attr) {
        let node = self.node(attr.ino);
        self.table.store_change(&node, asked, attr);
        // On a shared volume any mount may have it open, so its writes are still needed. `shared-mount` releases it.
        if attr.nlink > 0 || self.is_shared() {
            return;
        }
        let is_over = {
            let mut state = node.state();
            state.set_nameless();
            if state.opens == 0 {
                // The kernel usually forgets the inode right after the reply, so its space will be free soon.
                self.space.shrank();
                self.orphans.is_removed();
            }
            state.is_over()
        };
        if is_over {
            self.queue_orphan(attr.ino);
        }
    }

    pub(crate) async fn rename(
        &self,
        ctx: Ctx,
        (parent, name): (Ino, Vec<u8>),
        (new_parent, new_name): (Ino, Vec<u8>),
        flags: RenameFlags,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        let mode = rename_mode(flags)?;
        for name in [&name, &new_name] {
            match name.as_slice() {
                b"." | b".." => return Err(Errno::EBUSY),
                _ => check_name(name)?,
            }
        }
        let mut changes_policy = false;
        if parent != new_parent && self.volume.extents.paths().generation > 0 {
            changes_policy = Box::pin(self.check_move((parent, &name), new_parent)).await?;
            if mode == RenameMode::Exchange {
                Box::pin(self.check_move((new_parent, &new_name), parent)).await?;
            }
        }
        self.journal_content_at(parent, &name).await?;
        if mode == RenameMode::Exchange {
            self.journal_content_at(new_parent, &new_name).await?;
        }
        let renamed = self.rename_checked(ctx, (parent, name), (new_parent, new_name), flags).await;
        if changes_policy {
            self.forget_policies();
        }
        renamed
    }

    async fn rename_checked(
        &self,
        ctx: Ctx,
        (parent, name): (Ino, Vec<u8>),
        (new_parent, new_name): (Ino, Vec<u8>),
        flags: RenameFlags,
    ) -> Result<Outcome, Errno> {
        let mode = rename_mode(flags)?;
        self.release_full_batch().await;
        let (from, to) = (self.node(parent), self.node(new_parent));
        let _names = match self.is_shared() {
            true => None,
            false => Some(self.names.lock_both((parent, &name), (new_parent, &new_name)).await),
        };
        // A whiteout is owned by the caller who creates it.
        let cred = if flags.whiteout { ctx.cred } else { CHECKED };
        let command = Command::Rename { parent, name, new_parent, new_name, mode, pinned: true, cred };
        let changing = (from.change(), to.change());
        let asked = self.table.asked();
        let reply = self.call_for(ctx, command).await?;
        drop(changing);
        self.renamed(asked, &reply, parent, new_parent)
    }

    fn renamed(&self, asked: AttrEpoch, reply: &Reply, from: Ino, to: Ino) -> Result<Outcome, Errno> {
        let Reply::Renamed { moved, other } = reply else { return Err(errno::of_wrong_reply(reply)) };
        self.have_gone(&[Some(*moved), *other], from, to);
        self.table.store_change(&self.node(moved.ino), asked, *moved);
        if let Some(other) = other {
            self.lost_a_name(asked, *other);
        }
        Ok(Outcome::Done)
    }

    /// Records the directories that a rename has moved between two parents, because the kernel's cached
    /// listings of them have a stale `..`.
    pub(crate) fn have_gone(&self, moved: &[Option<Attr>], from: Ino, to: Ino) {
        // The kernel caches no listings of a shared mount.
        if from != to && !self.is_shared() {
            let directories = moved.iter().flatten().filter(|attr| is_directory(attr));
            self.reparented().extend(directories.map(|attr| attr.ino));
        }
    }

    /// Creates a handle for a new open of an inode.
    pub(crate) fn new_handle(&self, ino: Ino, flags: OpenFlags) -> Handle {
        Handle::new(flags, self.arena.late_error(ino).count, self.next_serial())
    }
}

/// The combinations that renameat2(2) allows.
fn rename_mode(flags: RenameFlags) -> Result<RenameMode, Errno> {
    match (flags.no_replace, flags.exchange, flags.whiteout) {
        (false, false, false) => Ok(RenameMode::Replace),
        (true, false, false) => Ok(RenameMode::NoReplace),
        (false, true, false) => Ok(RenameMode::Exchange),
        (false, false, true) => Ok(RenameMode::Whiteout),
        (true, false, true) => Ok(RenameMode::NoReplaceWhiteout),
        (_, true, _) => Err(Errno::EINVAL),
    }
}

/// Whether the inode is a directory.
pub(crate) fn is_directory(attr: &Attr) -> bool {
    attr.kind == FileKind::Directory
}
