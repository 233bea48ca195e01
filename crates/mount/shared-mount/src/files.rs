//! Attributes and data of files.

use namespace::{ACCESS_ACL, FileKind, Lease};
use types::{Consistency, Errno, FILE_SIZE_MAX, Ino};
use vfs::{Call, Ctx, Op, OpenFlags, Outcome};

use crate::mount::{NO_TIME, SharedMount};
use crate::nodeid::NodeId;

impl SharedMount {
    pub(crate) async fn getattr(&self, ctx: Ctx, id: NodeId) -> Result<Outcome, Errno> {
        if let Some(attr) = self.attr_of_creation(ctx, id.ino()) {
            return Ok(Outcome::Attr { attr, ttl: NO_TIME.attr });
        }
        // A read that waits for this reply goes on to use the cached pages.
        if self.leases().is_doubtful(id.ino()) {
            Box::pin(self.recall_doubtful_pages(id)).await;
        }
        if !self.leases().is_in_term() && !self.references.is_file(id.ino()) {
            Box::pin(self.end_names_in(id)).await;
        }
        let mut shown = self.shown(ctx, || Op::GetAttr { ino: id.ino() }).await?;
        if shown.attr.kind == FileKind::Directory && self.is_gated(id) {
            Box::pin(self.wait_at_gate(ctx, id)).await?;
            shown = self.shown(ctx, || Op::GetAttr { ino: id.ino() }).await?;
        }
        self.references.note_attr(&shown.attr);
        self.announce_growth(ctx, id, shown.attr.size).await;
        Ok(Outcome::Attr { attr: shown.attr, ttl: self.attr_lifetime(ctx, id, &shown) })
    }

    /// The kernel keeps an ACL without a lifetime, until it looks the name up again or the attributes are invalidated. An
    /// invalidation during the request keeps it from caching one that no lease covers.
    pub(crate) async fn getxattr(&self, ctx: Ctx, ino: Ino, name: Vec<u8>) -> Result<Outcome, Errno> {
        if name == b"security.capability" && self.is_about_to_lose_capabilities(ctx, ino) {
            self.vfs.note_capability_query(ino);
            return Err(Errno::ENODATA);
        }
        if name == ACCESS_ACL && self.remembers_names() {
            return Box::pin(self.recent_acl(ctx, ino, Op::GetXattr { ino, name })).await;
        }
        let (leases, is_acl) = (self.leases(), name.starts_with(b"system.posix_acl_"));
        let stamp = leases.stamp();
        let outcome = self.run(Op::GetXattr { ino, name }, ctx).await;
        if is_acl
            && !(leases.is_current(ino, stamp) && leases.holds(ino, Lease::Read))
            && self.lifetimes.has_names(ino)
        {
            self.invalidate_attributes(vec![ino]).await;
        }
        outcome
    }

    /// Whether the caller is changing the owner of a file that is being written here and is not cached, as tar(1) and cp(1) do.
    ///
    /// The kernel then asks for the file's capabilities only in order to remove them (`notify_change` in fs/attr.c). The command
    /// that sets the owner does that anyway, so the answer is not worth a round trip.
    fn is_about_to_lose_capabilities(&self, ctx: Ctx, ino: Ino) -> bool {
        self.vfs.has_writers(ino)
            && !self.leases().holds(ino, Lease::Read)
            && self.call_now(ctx) == Some(Call::SetOwner)
    }

    pub(crate) async fn setattr(&self, ctx: Ctx, id: NodeId, op: Op) -> Result<Outcome, Errno> {
        if let Op::SetAttr { ino, set, .. } = &op
            && self.is_rollback(*ino, ctx, set).await
        {
            return Err(Errno::EAGAIN);
        }
        // Write back mapped pages first, or they would change the mtime later. A truncation blocks write-back.
        if let Op::SetAttr { set, .. } = &op
            && set.mtime.is_some()
            && set.size.is_none()
        {
            self.write_mapped_pages(Some(id)).await;
        }
        match self.run_with_room(op, ctx).await? {
            Outcome::Attr { attr, .. } => {
                self.references.note_attr(&attr);
                self.pages.iter().for_each(|pages| pages.note_size(id, attr.size));
                // Older kernels do not check this reply against invalidations that have overtaken it.
                Ok(Outcome::Attr { attr, ttl: NO_TIME.attr })
            }
            other => Ok(other),
        }
    }

    /// Opens a file.
    ///
    /// A descriptor uses the page cache only if it cannot write. A cached write would fill pages, and choose the offset of an
    /// append, before the engine hears of it. The reads of other descriptors use the engine's memory cache.
    pub(crate) async fn open(&self, ctx: Ctx, id: NodeId, flags: OpenFlags) -> Result<Outcome, Errno> {
        let shown = self.shown(ctx, || Op::GetAttr { ino: id.ino() }).await?;
        let (ino, leases) = (id.ino(), self.leases());
        if shown.attr.kind == FileKind::Directory && flags.write {
            return Err(Errno::EISDIR);
        }
        let is_covered = match leases.consistency() {
            Consistency::Strict | Consistency::Cached => leases.holds(ino, Lease::Read),
            Consistency::CloseToOpen => {
                self.recent.forget(ino);
                if self.references.last_version(ino) != Some(shown.attr.version()) {
                    self.invalidate_attributes(vec![ino]).await;
                }
                true
            }
            Consistency::Uncached => false,
        };
        let handle = match self.run(Op::Open { ino, flags }, ctx).await? {
            Outcome::Opened { handle, .. } => handle,
            other => return Ok(other),
        };
        // No notice lowers the kernel's size, and a cached read would return zeros up to the old one.
        let has_shrunk = self.references.last_size(ino) > Some(shown.attr.size);
        let may_cache = self.pages.is_some() && is_covered && id.is_primary() && !has_shrunk;
        let is_cached = may_cache && !flags.write && !flags.direct;
        match self.open_pages(id, handle, &shown, is_cached).await {
            Ok(keep_cache) => {
                // Left to the first read, the notice would void its GETATTR, which may report a truncation.
                if is_cached {
                    self.announce_growth(ctx, id, shown.attr.size).await;
                }
                Ok(Outcome::Opened { handle, keep_cache, direct: !is_cached })
            }
            Err(error) => self.run(Op::Release { ino, handle }, ctx).await.and(Err(error)),
        }
    }

    pub(crate) async fn write(&self, ctx: Ctx, id: NodeId, op: &Op) -> Result<Outcome, Errno> {
        let Op::Write { ino, offset, data, flags, .. } = op else { return Err(Errno::EINVAL) };
        // An append lands at the real end of the file, which the kernel may not know.
        let is_append = flags.append && !flags.write_back;
        let range_of = |len: u64| *offset..if is_append { FILE_SIZE_MAX } else { offset.saturating_add(len) };
        let range = range_of(data.len() as u64);
        if flags.write_back {
            return Box::pin(self.write_back(ctx, id, range, op)).await;
        }
        let writing = self.begin_write(*ino, range).await;
        let result = self.write_direct(op, ctx).await;
        let current = match writing {
            Some(writing) => writing.end().await,
            None => Vec::new(),
        };
        if flags.direct && result != Ok(Outcome::Written(data.len() as u32)) {
            self.rollbacks.expect(*ino, ctx);
        }
        if let Ok(Outcome::Written(len @ 1..)) = result {
            let end = offset + u64::from(len);
            self.references.note_write(*ino, end);
            self.drop_written_pages(id, range_of(len.into()), end, &current).await;
        }
        result
    }
}
