//! Names: lookups, listings, links, unlinks and renames.

use std::time::Duration;

use namespace::{Answer, Attr, FileKind, Lease, Query};
use tokio::time::Instant;
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Listed, Op, Outcome, RenameFlags, TimeToLive, errno};

use crate::lifetimes::Shown;
use crate::mount::{NO_TIME, SharedMount};
use crate::nodeid::NodeId;
use crate::references::{Lookup, Place};

/// The kernel drops the pages of a file of up to this size within microseconds.
const SMALL_FILE: u64 = 1 << 20;

impl SharedMount {
    pub(crate) async fn lookup(&self, ctx: Ctx, place: &Place) -> Result<Outcome, Errno> {
        let (id, shown, may_cache) = match self.refer_to(ctx, place).await {
            Ok(found) => found,
            // A cached absence could only be invalidated under the directory's lock.
            Err(Errno::ENOENT) => return Ok(Outcome::NoEntry { ttl: NO_TIME.entry }),
            Err(error) => return Err(error),
        };
        self.announce_growth(ctx, id, shown.attr.size).await;
        let entry = if may_cache { self.name_lifetime(ctx, id, place, shown.stamp) } else { NO_TIME.entry };
        // The caller's request for the attributes of a moved directory confirms the move.
        let is_moving = shown.attr.kind == FileKind::Directory && self.references.is_moving(ctx.pid);
        let attr = if is_moving { NO_TIME.attr } else { self.attr_lifetime(ctx, id, &shown) };
        Ok(Outcome::Entry { nodeid: id.0, attr: shown.attr, ttl: TimeToLive { entry, attr } })
    }

    /// Looks a name up for the kernel, and counts the reference. Also returns whether the name may get a lifetime.
    async fn refer_to(&self, ctx: Ctx, place: &Place) -> Result<(NodeId, Shown, bool), Errno> {
        let mut entering = self.entering.begin();
        let mut shown = match self.remembers_names() && !matches!(place.name.as_slice(), b"." | b"..") {
            true => Box::pin(self.find_recent(ctx, place)).await?,
            false => self.find_shown(ctx, place).await?,
        };
        match place.name.as_slice() {
            // Only a file handle leads to these two.
            b"." => {
                return Ok((self.references.add_by_handle(Some(place.parent), &shown.attr), shown, false));
            }
            b".." => return Ok((self.references.add_by_handle(None, &shown.attr), shown, false)),
            _ => {}
        }
        let (mut given_before, mut movable) = (self.given_before(ctx, &shown.attr).await, None);
        if self.references.has_elsewhere(&shown.attr, place) {
            // This may be a local rename whose reply raced with this lookup. That rename may be waiting for `entering`.
            drop(entering);
            self.renaming.pass().await;
            if self.references.has_elsewhere(&shown.attr, place) {
                if self.must_be_repeated(ctx, &shown.attr, place).await {
                    return Err(Errno::ENOENT);
                }
                movable = Box::pin(self.prepare_move(ctx, &shown.attr, place)).await;
            }
            entering = self.entering.begin();
            shown = self.find_shown(ctx, place).await?;
            given_before = self.given_before(ctx, &shown.attr).await;
        }
        Box::pin(self.retire_if_moved(ctx, place, &shown.attr)).await?;
        if self.must_be_repeated(ctx, &shown.attr, place).await {
            return Err(Errno::ENOENT);
        }
        let lookup = Lookup { pid: ctx.pid, time: self.clock.elapsed(), movable, given_before };
        let is_slow =
            self.leases().consistency() == Consistency::Strict && self.may_drop_pages_slowly(&shown.attr);
        let id = self.references.add_found(&shown.attr, place.clone(), lookup);
        drop(entering);
        self.last_lookups.note(ctx.pid, place.clone(), id);
        Ok((id, shown, !is_slow))
    }

    /// Whether these attributes may make the caller spend time dropping a file's pages. It does that before starting
    /// the name's lifetime, and would wrongly appear to have finished with the reply.
    fn may_drop_pages_slowly(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::File
            && self.references.last_version(attr.ino).is_some_and(|told| told != attr.version())
            && (attr.size > SMALL_FILE
                || self.pages.as_ref().is_some_and(|pages| pages.is_open(NodeId(attr.ino))))
    }

    /// The node ID that an earlier engine gave the kernel for a directory that it has at the place of this lookup. With a different
    /// ID the kernel would drop the dentry, and working directories would lose their paths.
    ///
    /// If the kernel has the directory elsewhere, it is recorded like any that another mount has moved.
    async fn given_before(&self, ctx: Ctx, attr: &Attr) -> Option<NodeId> {
        if attr.kind != FileKind::Directory || self.before.is_none() || self.references.has(attr.ino) {
            return None;
        }
        let id = *self.known_from_before(&[attr.ino]).await.first()?;
        if Box::pin(self.stack_of(ctx)).await.is_new_lookup {
            self.references.enter_given_before(id);
            return None;
        }
        Some(id)
    }

    /// The attributes of the inode that currently has this name.
    pub(crate) async fn find(&self, place: &Place) -> Result<Attr, Errno> {
        let (parent, name) = (place.parent.ino(), place.name.clone());
        match self.ask(Query::Lookup { volume: self.volume(), parent, name }).await? {
            Answer::Attr(attr) => Ok(attr),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Like `find`, with the attributes as applications see them.
    pub(crate) async fn find_shown(&self, ctx: Ctx, place: &Place) -> Result<Shown, Errno> {
        self.shown(ctx, || Op::Lookup { parent: place.parent.ino(), name: place.name.clone() }).await
    }

    pub(crate) async fn readdir(&self, ctx: Ctx, dir: NodeId, op: Op) -> Result<Outcome, Errno> {
        let (_entering, leases) = (self.entering.begin(), self.leases());
        if !self.caches_names() {
            return self.list_names(ctx, dir, op).await;
        }
        let mut stamp = leases.stamp();
        let mut outcome = self.run(op.clone(), ctx).await?;
        let is_leased_since = |listed: &Listed| {
            listed.entry.attr.is_some()
                && !leases.is_current(listed.entry.ino, stamp)
                && leases.holds(listed.entry.ino, Lease::Read)
        };
        if matches!(&outcome, Outcome::Entries(entries) if entries.iter().any(is_leased_since)) {
            stamp = leases.stamp();
            outcome = self.run(op, ctx).await?;
        }
        let Outcome::Entries(mut entries) = outcome else { return Ok(outcome) };
        let now = Instant::now();
        for Listed { entry, ttl } in &mut entries {
            let is_stable = !std::mem::replace(ttl, NO_TIME).attr.is_zero();
            let Some(attr) = entry.attr else { continue };
            let (id, place) = (NodeId(attr.ino), Place { parent: dir, name: entry.name.clone() });
            // A lookup deals with the node IDs that an earlier engine gave, and with the size of an open file.
            let needs_lookup = attr.kind == FileKind::Directory
                && self.before.is_some()
                && self.references.ids_of(attr.ino).is_empty()
                || self.pages.as_ref().is_some_and(|pages| pages.is_open(id));
            // New attributes would make the kernel drop the inode's ACL, which `ls -l` then asks for again.
            let is_cached =
                self.lifetimes.is_fresh(attr.ino, &place, now) && self.references.at(&place) == Some(id);
            if !needs_lookup && !is_cached && self.references.add_listed(&attr, place.clone()) {
                *ttl = TimeToLive {
                    entry: self.name_lifetime(ctx, id, &place, stamp),
                    attr: self.attr_lifetime(ctx, id, &Shown { attr, is_stable, stamp, age: Duration::ZERO }),
                };
            } else {
                entry.attr = None;
            }
        }
        Ok(Outcome::Entries(entries))
    }

    /// A listing for a kernel that looks every name up again. If it asks for attributes, they are only brought into the engine's cache.
    async fn list_names(&self, ctx: Ctx, dir: NodeId, op: Op) -> Result<Outcome, Errno> {
        let Op::ReadDir { ino, handle, after, max, plus } = op else { return Err(Errno::EINVAL) };
        if plus && self.remembers_names() {
            return self.list_and_remember(ctx, dir, op).await;
        }
        let names = self.run(Op::ReadDir { ino, handle, after, max, plus: false }, ctx).await?;
        if plus && self.leases().holds(ino, Lease::Read) {
            // The lookups report an error themselves.
            let _ = self.ask(Query::ReadDir { volume: self.volume(), ino, after, max, attrs: true }).await;
        }
        Ok(names)
    }

    pub(crate) async fn link(&self, ctx: Ctx, ino: Ino, place: Place) -> Result<Outcome, Errno> {
        let op = Op::Link { ino, parent: place.parent.ino(), name: place.name.clone() };
        self.vfs.prepare_naming(&op, ctx).await?;
        let (_entering, stamp) = (self.entering.begin(), self.leases().stamp());
        // linkat(2) of an unlinked file is ENOENT. The kernel checks that itself, but does not know of an unlink on another mount.
        if self.before.is_none() && !self.references.is_nameless(ino) && self.attr(ino).await?.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        let outcome = self.run(op, ctx).await?;
        self.references.set_nameless(ino, false);
        self.invalidate_beside_alias(&place).await;
        self.entered(ctx, outcome, Some(place), stamp)
    }

    /// unlink(2) and rmdir(2).
    pub(crate) async fn unlink(&self, ctx: Ctx, place: Place, op: Op) -> Result<Outcome, Errno> {
        let outcome = self.run(op, ctx).await?;
        self.removed.note();
        self.relocate_dentry(&place, None);
        self.invalidate_beside_alias(&place).await;
        Ok(outcome)
    }

    pub(crate) async fn rename(
        &self,
        ctx: Ctx,
        old: Place,
        new: Place,
        flags: RenameFlags,
    ) -> Result<Outcome, Errno> {
        let (parent, name) = (old.parent.ino(), old.name.clone());
        let (new_parent, new_name) = (new.parent.ino(), new.name.clone());
        let op = Op::Rename { parent, name, new_parent, new_name, flags };
        self.vfs.prepare_naming(&op, ctx).await?;
        let _renaming = self.renaming.begin();
        let mut moves: Vec<(NodeId, &Place, &Place)> = Vec::new();
        if let Some(id) = self.dentry_at(&old).await? {
            moves.push((id, &old, &new));
        }
        if flags.exchange
            && let Some(id) = self.dentry_at(&new).await?
        {
            moves.push((id, &new, &old));
        }
        let stamp = self.leases().stamp();
        // Before the rename: a recall that comes right after it must find the dentries under their new names.
        moves.iter().for_each(|(id, from, to)| self.lifetimes.note_move(*id, from, to));
        let outcome = self.run_with_room(op, ctx).await?;
        for &(id, from, to) in &moves {
            self.end_moved_name(id, from, to, stamp).await;
        }
        for (id, from, _) in moves {
            self.references.note_use(id, from);
        }
        self.invalidate_beside_alias(&old).await;
        self.invalidate_beside_alias(&new).await;
        self.relocate_dentry(&new, flags.exchange.then_some(&old));
        self.relocate_dentry(&old, Some(&new));
        self.references.rename(old, new, flags.exchange);
        self.removed.note();
        Ok(outcome)
    }

    /// The node ID of the dentry that a rename is about to move. The kernel may have taken any hard link of a file from its cache.
    async fn dentry_at(&self, place: &Place) -> Result<Option<NodeId>, Errno> {
        let known = self.references.at(place);
        if known.is_some() || !self.references.has_links() || !self.caches_names() {
            return Ok(known);
        }
        match self.find(place).await {
            Ok(attr) => Ok((attr.kind != FileKind::Directory).then_some(NodeId(attr.ino))),
            // The rename reports this itself, unless an earlier engine has already run it.
            Err(Errno::ENOENT | Errno::ESTALE) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Notes that the kernel is about to move or drop its dentry at a place.
    fn relocate_dentry(&self, from: &Place, to: Option<&Place>) {
        self.references.at(from).into_iter().for_each(|id| self.dentries.relocate(id, from, to));
    }
}
