//! Files and directories: opened, closed, pinned.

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
            // Reads from the kernel's cache do not come here. To drop what it has of a file that was just written, only
            // so that it asks, would cost more than an atime that moves without a read.
            self.touch(&node);
        }
        Ok(Outcome::Opened { handle, keep_cache: true, direct: false })
    }

    pub(crate) async fn opendir(&self, ino: Ino) -> Result<Outcome, Errno> {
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
        // The kernel fills one list of names for all readers of the directory, and a reader that goes on in it misses
        // what was made since another one had begun it. So only a lone reader fills and reads it.
        let direct = state.opens > 1;
        drop(state);
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        self.touch(&node);
        let keep_cache = !self.reparented().remove(&ino);
        Ok(Outcome::Opened { handle: self.new_handle(ino, flags), keep_cache, direct })
    }

    /// close(2) of one descriptor: the flush of its data begins, and it hears of what went wrong so far, unless fsync has told.
    ///
    /// fsync returns an error nonetheless that a close has returned: a program that starts another one closes copies
    /// of its descriptors there, and does not check those results.
    pub(crate) fn close(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        // Also of an inode that is not remembered: its late error is.
        let node = self.node(ino);
        if handle.writes() {
            self.flush_soon(ino);
        }
        self.lose_if_broken(&node);
        if let Some((errno, _)) = self.untold_error(&node, handle) {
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
            // The data is still there and will be tried again, but after this close the caller may not ask again.
            Some(failing) if is_at_risk() => Err(failing.errno),
            _ => Ok(Outcome::Done),
        }
    }

    pub(crate) fn release(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        self.read_ahead.close(ino, handle);
        let Some(node) = self.table.find(ino) else { return Ok(Outcome::Done) };
        node.state().told.retain(|(serial, _)| *serial != handle.serial());
        if handle.writes() {
            self.flush_soon(ino);
        }
        self.close_one(&node, handle);
        Ok(Outcome::Done)
    }

    /// One open file less.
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
        let synced = self.sync_node(&node, handle).await;
        if synced.is_err() && self.volume.broken().is_some() {
            // What the file has lost is told with this, and its close has nothing to add.
            self.lose_if_broken(&node);
            let _ = self.hear_of_late_error(&node, handle);
        }
        synced.map(|()| Outcome::Done)
    }

    pub(crate) async fn fsync_dir(&self, ino: Ino, handle: Handle) -> Result<Outcome, Errno> {
        self.wait_durable().await?;
        self.hear_of_late_error(&self.node(ino), handle).map(|()| Outcome::Done)
    }

    /// Fails once after a loss that no call has returned. If the session is over, that is left to the next one.
    fn take_unreported(&self, ino: Ino) -> Result<(), Errno> {
        if self.is_shared() && !self.is_over() { self.unreported.take(ino) } else { Ok(()) }
    }

    async fn sync_node(&self, node: &Node, handle: Handle) -> Result<(), Errno> {
        // The file's name and attributes too: also of one that was not written.
        let before = self.volume.session.mark();
        let stored = self.log_or_flush(node).await?;
        // A caller hears of one error at a time; the other one is not forgotten.
        self.hear_of_late_error(node, handle)?;
        self.wait_durable_to(stored.map_or(before, |place| place.max(before))).await
    }

    /// The late error of an inode, if this handle has not heard of it. It has from now on.
    fn hear_of_late_error(&self, node: &Node, handle: Handle) -> Result<(), Errno> {
        let unreported = self.take_unreported(node.ino);
        let Some((errno, count)) = self.untold_error(node, handle) else { return unreported };
        let mut state = node.state();
        state.told.retain(|(serial, _)| *serial != handle.serial());
        state.told.push((handle.serial(), count));
        Err(errno)
    }

    /// The late error of an inode, if this handle has not heard of it, and the count that says so.
    fn untold_error(&self, node: &Node, handle: Handle) -> Option<(Errno, u32)> {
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
