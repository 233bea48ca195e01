//! Opening, closing and syncing files and directories, and the reporting of *late errors*: write-back
//! failures that occur after write(2) has returned.

use namespace::SetAttr;
use types::{Errno, Ino};

use crate::handle::SAMPLE_MASK;
use crate::names::is_directory;
use crate::node::{Node, has_data};
use crate::op::{Ctx, Handle, OpenFlags, Outcome};
use crate::shared::LOCKS_LOST;
use crate::vfs::Vfs;

impl Vfs {
    pub(crate) async fn open(&self, ctx: Ctx, ino: Ino, flags: OpenFlags) -> Result<Outcome, Errno> {
        self.check_replayed(ino)?;
        // The service would refuse the first write in any case.
        if flags.write && self.space.is_read_only() {
            return Err(Errno::EROFS);
        }
        let node = self.node(ino);
        {
            // The caller of a shared mount has just read the attributes, and they may not be cached.
            if !self.is_shared() && is_directory(&self.known_attr(&node).await?) && flags.write {
                return Err(Errno::EISDIR);
            }
            let mut state = node.state();
            if state.is_gone() {
                return Err(Errno::ESTALE);
            }
            state.opened(flags);
        }
        if flags.truncate && flags.write {
            let emptied = SetAttr { size: Some(0), ..SetAttr::default() };
            if let Err(error) = self.setattr(ctx, ino, emptied, !ctx.keeps_set_id()).await {
                self.close_one(&node, Handle::new(flags, 0, 0));
                return Err(error);
            }
        }
        let handle = self.new_handle(ino, flags);
        if flags.read && !flags.keeps_atime {
            // Reads from the page cache never reach this filesystem, so update the atime on open. Dropping
            // the cached pages of a just-written file, only to see its reads, would cost more than an atime
            // update without a read.
            self.touch(ctx, &node);
        }
        Ok(Outcome::Opened { handle, keep_cache: true, direct: false })
    }

    pub(crate) async fn opendir(&self, ctx: Ctx, ino: Ino) -> Result<Outcome, Errno> {
        let node = self.node(ino);
        let attr = self.known_attr(&node).await?;
        if !is_directory(&attr) {
            return Err(Errno::ENOTDIR);
        }
        let mut state = node.state();
        if state.is_gone() {
            return Err(Errno::ESTALE);
        }
        state.opens += 1;
        // The kernel fills one cached listing for all readers of a directory. A reader that uses it would
        // miss names created after another reader began to fill it. So only a sole reader uses the cache.
        let direct = state.opens > 1;
        drop(state);
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        self.touch(ctx, &node);
        let keep_cache = !self.reparented().remove(&ino);
        Ok(Outcome::Opened { handle: self.new_handle(ino, flags), keep_cache, direct })
    }

    /// Serves close(2) of one descriptor. Schedules a flush of the file, and returns any write-back error
    /// that fsync has not already reported.
    ///
    /// fsync still returns an error that a close has returned. A program that starts another program closes
    /// copies of its descriptors in the child, and ignores those results.
    pub(crate) fn close(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        // Create the node if it is not cached, because the inode's late error is kept in the arena
        // regardless.
        let node = self.node(ino);
        if handle.writes() {
            self.flush_soon(ino);
        }
        self.lose_if_broken(&node);
        if let Some((errno, _)) = self.pending_late_error(&node, handle) {
            if handle.writes() {
                let _ = self.take_unreported(ino);
            }
            return Err(errno);
        }
        let failing = {
            let state = node.state();
            state.failing.filter(|_| handle.writes() && !state.lost)
        };
        let is_at_risk = || self.arena.summary(ino).is_some_and(|dirty| !self.is_logged(ino, dirty.last));
        match failing {
            // The data is still buffered and will be retried, but this close may be the caller's last chance
            // to learn of the failure.
            Some(failing) if is_at_risk() => Err(failing.errno),
            _ => Ok(Outcome::Done),
        }
    }

    pub(crate) fn release(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        self.read_ahead.close(ino, handle);
        if self.is_block() {
            self.failed_devices.lock().remove(&handle);
        }
        let Some(node) = self.table.find(ino) else { return Ok(Outcome::Done) };
        node.state().told.retain(|(serial, _)| *serial != handle.serial());
        if handle.writes() {
            self.flush_soon(ino);
        }
        self.close_one(&node, handle);
        Ok(Outcome::Done)
    }

    /// Releases one open handle, and queues the inode for deletion if it has no name and no other user.
    pub(crate) fn close_one(&self, node: &Node, handle: Handle) {
        let is_over = {
            let mut state = node.state();
            state.closed(handle);
            state.is_over()
        };
        if is_over {
            self.queue_orphan(node.ino);
        }
    }

    pub(crate) async fn fsync(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        let node = self.node(ino);
        let synced = match self.is_block() {
            true => Box::pin(self.flush_device(&node, handle)).await,
            false => self.sync_node(&node, handle).await,
        };
        if synced.is_err() && self.volume.broken().is_some() {
            // This fsync reports the file's loss, so a later close must not report it again.
            self.lose_if_broken(&node);
            let _ = self.report_late_error(&node, handle);
        }
        synced.map(|()| Outcome::Done)
    }

    pub(crate) async fn fsync_dir(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        self.wait_durable().await?;
        self.report_late_error(&self.node(ino), handle).map(|()| Outcome::Done)
    }

    /// Whether applications have made changes that exist only in this node's memory. Access times do not count.
    pub fn has_buffered_changes(&self) -> bool {
        // In this order: data leaves the arena only after its commit was queued.
        self.has_unlogged_writes() || self.volume.session.has_pending_changes()
    }

    /// Whether a sync has nothing to wait for, and nothing to report about the session.
    pub(crate) fn is_all_durable(&self) -> bool {
        !self.has_buffered_changes() && self.volume.broken().is_none()
    }

    /// Serves [`Op::Persist`](crate::Op::Persist). A block device asks for durability itself.
    pub(crate) async fn persist(&self, ino: Ino) -> Result<(), Errno> {
        if self.is_block() || !self.has_buffered_changes() {
            return Ok(());
        }
        self.persist_waits.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let before = self.volume.session.mark();
        let stored = self.log_or_flush(&self.node(ino)).await?;
        self.wait_durable_to(stored.map_or(before, |place| place.max(before))).await
    }

    pub(crate) async fn sync_node(&self, node: &Node, handle: Handle) -> Result<(), Errno> {
        if self.is_shared() {
            self.wait_for_other_writers(node).await?;
        }
        // fsync also covers the file's name and attributes, even if it was not written.
        let before = self.volume.session.mark();
        let stored = self.log_or_flush(node).await?;
        // Only one error is returned at a time. If the flush failed above, a late error stays pending for the
        // next call.
        self.report_late_error(node, handle)?;
        self.wait_durable_to(stored.map_or(before, |place| place.max(before))).await
    }

    /// Returns the inode's late error if this handle has not reported it yet, and marks it as reported.
    pub(crate) fn report_late_error(&self, node: &Node, handle: Handle) -> Result<(), Errno> {
        let unreported = self.take_unreported(node.ino);
        let Some((errno, count)) = self.pending_late_error(node, handle) else { return unreported };
        let mut state = node.state();
        state.told.retain(|(serial, _)| *serial != handle.serial());
        state.told.push((handle.serial(), count));
        Err(errno)
    }

    /// Whether a file has lost writes or locks since this handle was opened.
    pub fn has_lost_since_open(&self, ino: Ino, handle: Handle) -> bool {
        self.arena.late_error(ino).count & SAMPLE_MASK != handle.sample()
    }

    /// The inode's late error and its error count, if this handle has not reported that error yet.
    fn pending_late_error(&self, node: &Node, handle: Handle) -> Option<(Errno, u32)> {
        let late = self.arena.late_error(node.ino);
        let count = late.count & SAMPLE_MASK;
        let state = node.state();
        let told = state.told.iter().find(|(serial, _)| *serial == handle.serial());
        let known = told.map_or(handle.sample(), |(_, count)| *count);
        late.errno
            .filter(|_| known != count)
            .map(|errno| (if errno == LOCKS_LOST { Errno::EIO } else { errno }, count))
    }

    /// `EBADF`, `EISDIR` or `EINVAL` unless data can be read or written through the handle.
    pub(crate) fn check_data(&self, attr: &namespace::Attr, allowed: bool) -> Result<(), Errno> {
        match () {
            () if !allowed => Err(Errno::EBADF),
            () if has_data(attr.kind) => Ok(()),
            () if is_directory(attr) => Err(Errno::EISDIR),
            () => Err(Errno::EINVAL),
        }
    }
}
