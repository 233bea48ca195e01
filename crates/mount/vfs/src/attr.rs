//! Inode attributes: stat(2), changes to attributes, and how long the kernel may cache them.

use std::time::Duration;

use arena::Summary;
use namespace::{Answer, Attr, Command, FileKind, Query, Reply, SetAttr, SetTime};
use planted_bugs::Bug;
use types::{BLOCK, Errno, FILE_SIZE_MAX, Ino};

use crate::errno;
use crate::interrupt::EarlyReply;
use crate::node::{Node, NodeState, has_data, without_set_id};
use crate::op::{Ctx, Outcome, TimeToLive};
use crate::overlay::Step;
use crate::vfs::Vfs;

/// How long the kernel may cache a directory entry, or its absence. Names change only through this mount, and
/// the kernel itself invalidates the entries that its calls change.
const NAME_TTL: Duration = Duration::from_secs(3600);

/// How long the kernel may cache attributes that change only through its own calls, which invalidate them.
/// One race remains: a reply with old attributes can reach the kernel after the reply to a later change. The
/// kernel detects this for the inode that the call targets, but not for the parent directory of a name. This
/// timeout bounds how long such stale attributes last.
const ATTR_TTL: Duration = Duration::from_secs(60);

/// As [`ATTR_TTL`], for directories.
const DIRECTORY_TTL: Duration = Duration::from_secs(1);

/// As [`ATTR_TTL`], for a file with buffered writes whose flush will not change the reported attributes. It
/// is short because the flush may fail, or the clock may be set back.
const BUFFERED_TTL: Duration = Duration::from_secs(1);

/// The most buffered writes that are searched for a hole beyond the committed end of a file.
const SEARCHED_RECORDS: usize = 256;

impl Vfs {
    pub(crate) async fn getattr(&self, ino: Ino) -> Result<Outcome, Errno> {
        let node = self.node(ino);
        if !self.is_shared() {
            self.known_attr(&node).await?;
        }
        let (attr, ttl) = self.shown(&node).await?;
        Ok(Outcome::Attr { attr, ttl: ttl.attr })
    }

    /// The inode's committed attributes, from the inode cache or else from the metadata client.
    pub(crate) async fn known_attr(&self, node: &Node) -> Result<Attr, Errno> {
        if let Some(attr) = self.current_attr(node) {
            return Ok(attr);
        }
        self.fetch_attr(node).await
    }

    /// The cached attributes, unless another mount may have changed them since they were read.
    pub(crate) fn current_attr(&self, node: &Node) -> Option<Attr> {
        let state = node.state();
        state.attr().filter(|_| {
            self.leases().is_none_or(|leases| {
                state.leased.attr_stamp.is_some_and(|stamp| leases.is_current(node.ino, stamp))
            })
        })
    }

    pub(crate) async fn fetch_attr(&self, node: &Node) -> Result<Attr, Errno> {
        let (asked, stamp) = (self.table.asked(), self.leases().map(|leases| leases.stamp()));
        match self.volume.ask(Query::GetAttr { volume: self.volume.id(), ino: node.ino }).await? {
            Answer::Attr(attr) => {
                let mut state = node.state();
                if state.store(asked, attr) {
                    state.leased.attr_stamp = state.leased.attr_stamp.max(stamp);
                }
                Ok(attr)
            }
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// The attributes to report to a caller, including buffered writes, and how long the kernel may cache
    /// them.
    pub(crate) async fn shown(&self, node: &Node) -> Result<(Attr, TimeToLive), Errno> {
        let attr = self.known_attr(node).await?;
        Ok(self.show(node, attr))
    }

    /// As [`Vfs::shown`], for attributes that the metadata client has just returned.
    pub(crate) fn show(&self, node: &Node, attr: Attr) -> (Attr, TimeToLive) {
        let dirty = if has_data(attr.kind) { self.dirty(node) } else { None };
        let is_predictable = dirty.as_ref().is_some_and(|dirty| self.flushes_as_shown(&attr, dirty));
        let mut state = node.state();
        state.atime_is_untold = false;
        // The cached attributes may be newer than `attr`. If none are cached, `attr` may already be stale.
        let remembered = state.attr();
        let newest = remembered.filter(|known| known.change >= attr.change).unwrap_or(attr);
        // The kernel is not told when a write clears set-id bits, so it must not cache them while the file
        // may be written.
        let settled = remembered.is_some()
            && state.is_stable(dirty.as_ref(), is_predictable && newest == attr)
            && !(has_set_id(&newest) && self.may_be_written(&state));
        let mut shown = state.shown(newest, dirty.as_ref(), self.volume.now());
        if self.is_shared() {
            self.unsent_reads.apply_to(&mut shown);
        }
        // Archivers treat a file without blocks as empty and skip reading it. But data written through
        // mmap(2) may exist only in the kernel's page cache, so report one block.
        let is_hole = has_data(shown.kind) && shown.size > 0 && shown.allocated == 0;
        if is_hole && self.is_mappable(&state) {
            shown.allocated = BLOCK;
        }
        let attr_ttl = match newest.kind {
            _ if !settled || is_hole => Duration::ZERO,
            FileKind::Directory => DIRECTORY_TTL,
            _ if dirty.is_some() => BUFFERED_TTL,
            _ => ATTR_TTL,
        };
        (shown, TimeToLive { entry: NAME_TTL, attr: attr_ttl })
    }

    /// Whether a flush will leave the reported attributes unchanged, so that the kernel may cache them. This
    /// matters for databases, which stat a busy file constantly.
    ///
    /// The number of blocks is only an estimate until the flush, unless the file has no holes. On a shared mount the times are too.
    fn flushes_as_shown(&self, attr: &Attr, dirty: &Summary) -> bool {
        let appended = dirty.end.saturating_sub(attr.size);
        !self.is_shared()
            && !has_set_id(attr)
            && attr.allocated == attr.size.next_multiple_of(BLOCK)
            && (appended == 0
                || dirty.records <= SEARCHED_RECORDS && self.arena.covers(attr.ino, attr.size, appended))
    }

    /// A summary of the inode's buffered writes, unless a truncation in progress hides them all.
    pub(crate) fn dirty(&self, node: &Node) -> Option<Summary> {
        let dirty = self.arena.summary(node.ino)?;
        let gone = node.state().gone_through;
        gone.is_none_or(|gone| dirty.last > gone).then_some(dirty)
    }

    /// How long the kernel may cache that a name does not exist.
    pub(crate) fn absent_ttl(&self) -> Duration {
        NAME_TTL
    }

    /// The size of a file, including its buffered writes.
    pub(crate) fn size_shown(attr: &Attr, dirty: Option<&Summary>) -> u64 {
        dirty.map_or(attr.size, |dirty| attr.size.max(dirty.end))
    }

    /// As [`Vfs::size_shown`], for an `attr` that may be outdated by now.
    pub(crate) fn size_now(&self, node: &Node, attr: Attr) -> u64 {
        // Read the buffered writes first. In the other order, a write that is committed between the two reads
        // would be counted in neither.
        let dirty = self.dirty(node);
        let newest = node.state().attr().filter(|known| known.change > attr.change).unwrap_or(attr);
        Vfs::size_shown(&newest, dirty.as_ref())
    }

    pub(crate) async fn setattr(
        &self,
        ctx: Ctx,
        ino: Ino,
        set: SetAttr,
        kill_priv: bool,
    ) -> Result<Outcome, Errno> {
        self.volume.check_not_broken()?;
        self.check_replayed(ino)?;
        if set.size.is_some_and(|size| size > FILE_SIZE_MAX) {
            return Err(Errno::EFBIG);
        }
        let node = self.node(ino);
        // This lock keeps out writes and atime updates while the attributes change.
        let _alone = node.size.write().await;
        let kill_priv = !self.is_of_copy_up(ctx, &node, &set).await?
            && (kill_priv
                || self.is_unflagged_truncation(ctx, &node, &set).await?
                || self.truncate_kills_priv(&node, &set).await?);
        let attr = if set == SetAttr::default() && !kill_priv {
            self.set_nothing(ctx, &node).await?
        } else {
            let count = || {
                let mut state = node.state();
                state.truncations = state.truncations.wrapping_add(set.size.is_some().into());
            };
            count();
            let changed = self.change_attr(ctx, &node, set, kill_priv).await;
            count();
            changed?
        };
        node.state().last_step = Step::of_change(ctx, &set);
        let (attr, ttl) = self.show(&node, attr);
        Ok(Outcome::Attr { attr, ttl: ttl.attr })
    }

    /// Handles a SETATTR request that sets nothing. The kernel sends one in two cases. Before a write, it stands for
    /// the removal of set-id bits or of capabilities. For chown(2) with both IDs -1, which anyone may call on any file,
    /// the bits are cleared as for every chown, provided that the caller may change the file.
    async fn set_nothing(&self, ctx: Ctx, node: &Node) -> Result<Attr, Errno> {
        let attr = self.known_attr(node).await?;
        // A chown also clears the bits of pipes and devices, whose writes never reach this filesystem.
        let has_lost_them = node.state().kill_priv.is_some();
        if attr.kind == FileKind::Directory || has_lost_them || without_set_id(attr.mode) == attr.mode {
            return Ok(attr);
        }
        let is_in_chown = ctx.is_in_chown(&*self.volume.clock).await;
        if !is_in_chown.unwrap_or_else(|| !self.may_be_written(&node.state())) {
            return match self.is_before_unprivileged_write(ctx, node).await {
                true => self.change_attr(ctx, node, SetAttr::default(), true).await,
                false => Ok(attr),
            };
        }
        match ctx.owns(attr.uid) {
            Some(true) => self.change_attr(ctx, node, SetAttr::default(), true).await,
            Some(false) => Err(Errno::EPERM),
            None => Ok(attr),
        }
    }

    /// Whether the kernel may have dirty pages of a file, written through a shared mapping. Must not block.
    pub fn may_be_mapped(&self, ino: Ino) -> bool {
        self.table.find(ino).map_or(self.resumed, |node| self.is_mappable(&node.state()))
    }

    /// The cached files for which [`Vfs::may_be_mapped`] is true. Files that a previous engine opened are
    /// missing unless they were used since.
    pub fn mapped(&self) -> Vec<Ino> {
        self.table.inodes_that(|state| {
            state.attr().is_none_or(|attr| has_data(attr.kind)) && self.is_mappable(state)
        })
    }

    fn is_mappable(&self, state: &NodeState) -> bool {
        state.is_mappable() || (self.resumed && state.may_be_referred_to)
    }

    /// Whether the file may be open for writing.
    fn may_be_written(&self, state: &NodeState) -> bool {
        state.writers > 0 || (self.resumed && state.may_be_referred_to)
    }

    /// Changes an inode's attributes. The caller holds the node's `size` lock exclusively.
    async fn change_attr(&self, ctx: Ctx, node: &Node, set: SetAttr, kill_priv: bool) -> Result<Attr, Errno> {
        let no_flush = node.flush.lock().await;
        if let Some(size) = set.size {
            Box::pin(self.free_beyond_end(ctx, node, &no_flush, size)).await?;
        }
        let dirty = self.arena.summary(node.ino);
        let emptied = set.size == Some(0);
        // Buffered writes beyond the new size must be committed first, or their commit would extend the file
        // again.
        let cut = dirty.as_ref().filter(|dirty| set.size.is_some_and(|size| size < dirty.end));
        let applied = cut.map(|dirty| (dirty.grant, dirty.last));
        // Likewise, the commit of a write that clears set-id bits would clear bits that are set now.
        let kills_priv = node.state().kill_priv.is_some();
        // Likewise, a replay of writes from the intent log would overwrite an mtime that is set now.
        let sets_time =
            matches!(set.mtime, Some(SetTime::To(_))) && !planted_bugs::is(Bug::TimesOvertakeIntents);
        // Likewise, other mounts take the size, the mtime and the loss of set-id bits from the mark on a stalled file. Until
        // its last write is committed, the mark also has the effects of those that are committed already.
        let sets_id = set.mode.is_some_and(|mode| without_set_id(mode) != mode);
        let outdates_mark = (set.size.is_some() || set.mtime.is_some() || sets_id)
            && self.leases().is_some_and(|leases| leases.write_term(node.ino).is_none());
        let order_matters =
            cut.is_some() || kills_priv || outdates_mark || (sets_time && self.intents.has(node.ino));
        if dirty.is_some() && !emptied && order_matters {
            self.flush_all_of(node, &no_flush).await?;
        }
        let kill_priv = kill_priv || (emptied && node.state().kill_priv.is_some());
        let asked = self.table.asked();
        let before = match set.size {
            Some(_) => Some(self.known_attr(node).await?),
            None => None,
        };
        if set.mtime.is_some()
            && let Err(error) = self.arena.times_are_set(node.ino)
        {
            // The mtime is recorded before the command is sent. If the engine dies in between, the kernel
            // resends the request.
            tracing::warn!(ino = node.ino.0, %error, "cannot record an explicit mtime; a failover may replace it with the time of the last write");
        }
        if let (Some(size), Some(before)) = (set.size, before) {
            let now = self.volume.now();
            let attr = Attr { size, mtime: now, ctime: now, ..before };
            let outcome = Outcome::Attr { attr, ttl: Duration::ZERO };
            let changes = Some((node.ino, applied.map(|(_, last)| last)));
            self.changes.set_early_reply(ctx.unique, EarlyReply { outcome, changes });
        }
        // Otherwise the writes are committed by now, and another mount may take the file's grant before the command arrives.
        let applied = applied.filter(|_| emptied);
        let command = Command::SetAttr { ino: node.ino, set, kill_priv, applied, cred: ctx.cred };
        let attr = match self.call_for(ctx, command).await {
            Ok(Reply::Attr(attr)) => attr,
            other => {
                self.changes.revoke_early_reply(ctx.unique);
                node.state().gone_through = None;
                return Err(other.map_or_else(|error| error, |other| errno::of_wrong_reply(&other)));
            }
        };
        {
            let mut state = node.state();
            state.store(asked, attr);
            if emptied {
                // Set this before the buffered writes are dropped: a sync that finds none must know which
                // command to wait for.
                state.committed = Some(self.volume.session.mark());
            }
            if set.atime.is_some() {
                state.touched = None;
            }
            if let (Some(_), Some(dirty)) = (set.mtime, &dirty) {
                state.set_times(dirty.last);
            }
        }
        if let Some(before) = before {
            self.moved(before.allocated, &attr);
        }
        if let (true, Some(dirty)) = (emptied, &dirty) {
            self.drop_records(node, dirty.last);
        }
        Ok(attr)
    }

    /// Records that a file was read. The new atime is visible at once, and is stored later.
    pub(crate) fn touch(&self, ctx: Ctx, node: &Node) {
        /// The most atime updates that wait for the flusher, which is woken at half of that. Further reads leave the
        /// atime unchanged.
        const TOUCHED_MAX: usize = 4096;
        // A device is read and written all the time, so it would need an update every second.
        if self.is_block() || self.is_shared() && !self.may_share_atimes() {
            return;
        }
        let now = self.volume.now();
        let dirty = self.arena.summary(node.ino);
        let shown = {
            let state = node.state();
            let Some(attr) = state.attr().filter(|_| state.touched.is_none()) else { return };
            let mut shown = state.shown(attr, dirty.as_ref(), now);
            if self.is_shared() && state.is_due_for_touch(&shown, now) {
                self.unsent_reads.apply_to(&mut shown);
            }
            if !state.is_due_for_touch(&shown, now) {
                return;
            }
            shown
        };
        let is_unwanted =
            || ctx.is_visible() && self.kernel().is_some_and(|kernel| kernel.keeps_atimes(ctx.pid));
        if self.volume.broken().is_some() || self.space.is_read_only() || is_unwanted() {
            return;
        }
        if self.is_shared() {
            return self.unsent_reads.add(&shown, now);
        }
        let (mut state, mut touched) = (node.state(), self.flusher.touched());
        if touched.len() < TOUCHED_MAX && !state.is_gone() {
            touched.insert(node.ino);
            state.touched = Some(now);
            state.atime_is_untold = true;
            if touched.len() == TOUCHED_MAX / 2 {
                self.volume.work.notify_one();
            }
        }
    }

    /// Whether an inode's atime has changed since its attributes were last reported to the kernel. The call
    /// resets this flag.
    pub fn atime_moved(&self, ino: Ino) -> bool {
        self.table.find(ino).is_some_and(|node| std::mem::take(&mut node.state().atime_is_untold))
    }

    /// Sends an inode's pending atime update to the metadata service.
    pub(crate) async fn store_touch(&self, node: &Node) {
        // The atime of an earlier read must not overwrite the result of a concurrent utimes(2).
        let _not_while_set = node.size.read().await;
        let Some(at) = node.state().touched else { return self.touch_is_done(node) };
        // The service compares the atime with the mtime to decide on the update, so the mtime of buffered
        // writes must be committed first.
        let _told_elsewhere = self.flush_node(node).await;
        let asked = self.table.asked();
        let reply = self.volume.call(Command::Touch { ino: node.ino, at }).await;
        let stored = match reply {
            Ok(Reply::Attr(attr)) => Some(attr),
            Ok(other) => {
                errno::of_wrong_reply(&other);
                None
            }
            // Losing an atime update is not an error, and an ended session has been reported elsewhere.
            Err(error) => {
                tracing::debug!(ino = node.ino.0, %error, "cannot store an atime");
                None
            }
        };
        {
            let mut state = node.state();
            if let Some(attr) = stored {
                state.store(asked, attr);
            }
            state.touched = state.touched.filter(|touched| *touched > at);
        }
        self.touch_is_done(node);
    }

    /// Removes an inode from the pending atime updates, unless it was read again meanwhile.
    fn touch_is_done(&self, node: &Node) {
        let state = node.state();
        if state.touched.is_none() {
            self.flusher.touched().remove(&node.ino);
        }
    }
}

/// Whether the file has set-id bits that a write by an unprivileged caller would clear.
fn has_set_id(attr: &Attr) -> bool {
    has_data(attr.kind) && without_set_id(attr.mode) != attr.mode
}
