//! A *node*: the mount's in-memory state of one inode.

use std::time::Duration;

use arena::Summary;
use meta_client::LogPosition;
use namespace::{Attr, FileKind};
use parking_lot::{Mutex, MutexGuard};
use types::{BLOCK, Dseq, Errno, Grant, Ino, Nanos};

use crate::op::{Handle, OpenFlags};
use crate::shared::Leased;
use crate::space::Charge;

/// The in-memory state of an inode that the kernel refers to, or that has unfinished work.
///
/// Lock order: name locks, `size`, `flush` or `logging`, `state`. The locks of two inodes are taken in order
/// of inode number.
pub(crate) struct Node {
    pub(crate) ino: Ino,
    /// Held shared by writes, and exclusively by changes of the size or other attributes.
    pub(crate) size: tokio::sync::RwLock<()>,
    /// Held by the running flush, and by operations that must not overlap with a flush.
    pub(crate) flush: tokio::sync::Mutex<()>,
    /// Held while an intent is built and journaled, so that a file's intents have no gaps.
    pub(crate) logging: tokio::sync::Mutex<()>,
    /// Held by an append on a shared mount, where the kernel does not know the end of the file.
    pub(crate) appending: tokio::sync::Mutex<()>,
    state: Mutex<NodeState>,
}

/// The fields of a node that are protected by its short-lived lock.
#[derive(Debug, Default)]
pub(crate) struct NodeState {
    /// The kernel's references to the inode (the FUSE lookup count), counted since this node was created.
    pub(crate) lookups: u64,
    /// The kernel may also hold references that were counted by an evicted node or a previous engine.
    pub(crate) may_be_referred_to: bool,
    /// The number of open handles.
    pub(crate) opens: u32,
    /// The number of handles that are open for writing.
    pub(crate) writers: u32,
    /// The number of handles that are open for reading and writing, through which the file may be written
    /// with mmap(2).
    mappers: u32,
    /// The file was opened for writing with O_DIRECT, and has had a writer ever since.
    pub(crate) written_directly: bool,
    attr: Option<Attr>,
    /// The epoch at the end of the last change whose reply did not include this inode's attributes.
    /// Attributes that were requested earlier may be stale.
    pub(crate) unsure: AttrEpoch,
    /// The number of changes in flight whose replies will not include this inode's attributes.
    pub(crate) changing: u32,
    /// The inode is deleted from the metadata. This node's cached state is all that remains, until the kernel
    /// forgets the inode.
    gone: bool,
    /// The inode has no name (unlinked, or `O_TMPFILE`). It is kept until the kernel no longer refers to it.
    nameless: bool,
    /// The write grant under which this mount commits writes to the file.
    pub(crate) grant: Option<Grant>,
    /// The last uncommitted write that must clear the file's set-id bits and capabilities.
    pub(crate) kill_priv: Option<Dseq>,
    /// After the last flush, the file had no inline data.
    pub(crate) is_in_extents: bool,
    /// The journal position of the last commit of the file's data.
    pub(crate) committed: Option<LogPosition>,
    /// Buffered writes up to this one are hidden, because the kernel got an early reply to a truncation that
    /// removes them.
    pub(crate) gone_through: Option<Dseq>,
    /// The mtime was set explicitly after this buffered write, so committing the write must not change it.
    times_set: Option<Dseq>,
    /// The space reserved for the file's buffered writes.
    pub(crate) charge: Charge,
    /// The bytes by which the running flush may still grow the file's allocation.
    pub(crate) flushing: u64,
    /// The contiguous range of blocks that the latest writes were charged for. Rewriting those blocks is not
    /// charged as growth again.
    pub(crate) charged_run: (u64, u64),
    /// Counts how often buffered writes were freed. A read that sees it change starts again.
    pub(crate) mapped: u64,
    /// The file's buffered writes can never be stored, and the error was recorded for its open handles.
    pub(crate) lost: bool,
    pub(crate) failing: Option<FailedFlush>,
    /// The atime of a read that has not been stored yet.
    pub(crate) touched: Option<Nanos>,
    /// The atime has changed since the attributes were last reported to the kernel.
    pub(crate) atime_is_untold: bool,
    /// Counts the beginnings and the ends of truncations, so it is odd during one.
    pub(crate) truncations: u32,
    /// The last request that concerned the set-ID bits or the capabilities.
    pub(crate) last_step: crate::overlay::Step,
    /// For each handle that has reported a late error: its serial number, and the error count that it
    /// reported.
    pub(crate) told: Vec<(u32, u32)>,
    /// On a shared mount: the leases under which the other fields were cached.
    pub(crate) leased: Leased,
}

/// The last flush failed, and the data is still in the arena.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedFlush {
    pub(crate) errno: Errno,
    /// When to try again.
    pub(crate) next: Duration,
    /// How long to wait after the next failure.
    pub(crate) delay: Duration,
}

/// A logical timestamp that is taken before attributes are requested, to detect stale answers. It counts the
/// events after which an earlier answer may be stale: changes whose replies omit an affected inode's
/// attributes, and evictions of nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct AttrEpoch(pub(crate) u64);

impl Node {
    pub(crate) fn new(ino: Ino) -> Node {
        Node {
            ino,
            size: tokio::sync::RwLock::new(()),
            flush: tokio::sync::Mutex::new(()),
            logging: tokio::sync::Mutex::new(()),
            appending: tokio::sync::Mutex::new(()),
            state: Mutex::new(NodeState::default()),
        }
    }

    /// Locks the node's state. The guard must never be held across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock()
    }
}

impl NodeState {
    /// The committed attributes, if they are cached.
    pub(crate) fn attr(&self) -> Option<Attr> {
        self.attr
    }

    /// Caches attributes that were requested at `asked`, unless newer ones are cached or a change may have
    /// outdated them. Returns whether attributes at least as new are now cached.
    pub(crate) fn store(&mut self, asked: AttrEpoch, attr: Attr) -> bool {
        if self.gone {
            return true;
        }
        let newest = match self.attr {
            Some(known) => attr.change >= known.change,
            None => self.unsure <= asked && self.changing == 0,
        };
        if newest {
            // One of the two includes the writes of another mount's stalled file, and their order is unknown.
            if self.attr.is_some_and(|known| {
                known.change == attr.change && (known.size, known.mtime) != (attr.size, attr.mtime)
            }) {
                self.leased.attr_stamp = None;
            }
            self.attr = Some(attr);
        }
        self.attr.is_some()
    }

    /// Drops the cached attributes, because a change that ended at `now` did not return the new ones.
    pub(crate) fn forget_attr(&mut self, now: AttrEpoch) {
        self.unsure = self.unsure.max(now);
        if !self.gone {
            self.attr = None;
        }
    }

    /// Updates the cached atime for a read that the service has recorded.
    pub(crate) fn follow_read(&mut self, at: Nanos) {
        if let Some(attr) = &mut self.attr {
            attr.atime = namespace::atime_after_read(attr.atime, attr.mtime, attr.ctime, at);
        }
    }

    /// Counts a new open handle.
    pub(crate) fn opened(&mut self, flags: OpenFlags) {
        self.opens += 1;
        self.writers += u32::from(flags.write);
        self.mappers += u32::from(flags.write && flags.read);
        self.written_directly |= flags.write && flags.direct;
    }

    /// Counts the release of a handle.
    pub(crate) fn closed(&mut self, handle: Handle) {
        // Handles that a previous engine opened were never counted here.
        self.opens = self.opens.saturating_sub(1);
        self.writers = self.writers.saturating_sub(u32::from(handle.writes()));
        self.mappers = self.mappers.saturating_sub(u32::from(handle.writes() && handle.reads()));
        self.written_directly &= self.writers > 0;
    }

    /// Whether the kernel may have dirty pages of the file, written through a shared mapping.
    pub(crate) fn is_mappable(&self) -> bool {
        self.mappers > 0
    }

    /// Marks the inode as deleted, with its final attributes.
    pub(crate) fn set_gone(&mut self, attr: Attr) {
        self.attr = Some(Attr { nlink: 0, ..attr });
        self.gone = true;
        self.touched = None;
        self.kill_priv = None;
    }

    pub(crate) fn is_nameless(&self) -> bool {
        self.nameless
    }

    /// Marks the inode as having no name.
    pub(crate) fn set_nameless(&mut self) {
        self.nameless = true;
    }

    /// Marks the inode as having a name again, so that it is not deleted on its last close.
    pub(crate) fn set_named(&mut self) {
        self.nameless = false;
    }

    /// Whether the inode can be deleted: it has no name, and the kernel no longer refers to it.
    pub(crate) fn is_over(&self) -> bool {
        // Check `opens` too: an open whose reply never reached the kernel may be undone only after the kernel
        // has forgotten the inode.
        let is_referred_to = self.lookups > 0 || self.may_be_referred_to || self.opens > 0;
        self.nameless && !self.gone && !is_referred_to
    }

    /// Drops `count` kernel references. Returns whether the inode [can now be deleted](NodeState::is_over).
    pub(crate) fn forget(&mut self, count: u64) -> bool {
        // The kernel normally drops all its references at once, including those that a previous engine or
        // node counted. The exception is a single reference from a lookup reply that it did not use, and a
        // nameless inode cannot be looked up.
        let all = self.nameless || count > self.lookups;
        self.lookups = self.lookups.saturating_sub(count);
        self.may_be_referred_to &= !all;
        self.is_over()
    }

    /// Drops a reference whose reply never reached the kernel. Returns whether the inode [can now be
    /// deleted](NodeState::is_over).
    pub(crate) fn undo_lookup(&mut self) -> bool {
        self.lookups = self.lookups.saturating_sub(1);
        self.is_over()
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.gone
    }

    /// Whether the node has neither kernel references nor unfinished work.
    pub(crate) fn is_idle(&self) -> bool {
        self.lookups == 0 && !self.has_work()
    }

    /// Whether the node can be evicted, because all its useful state can be fetched again.
    pub(crate) fn is_unused(&self) -> bool {
        !self.gone && !self.nameless && !self.has_work()
    }

    /// Whether the inode is open or has unfinished work.
    fn has_work(&self) -> bool {
        // A previous engine's handle is not in `opens`, but its entry in `told` must stay so that it does not
        // report an error twice.
        self.opens > 0
            || !self.told.is_empty()
            || (self.nameless && !self.gone)
            || !self.charge.is_nothing()
            || self.kill_priv.is_some()
            || self.touched.is_some()
            || self.failing.is_some()
    }

    /// Describes what keeps the node in the cache, for the failure messages of tests.
    #[cfg(test)]
    pub(crate) fn kept_by(&self) -> String {
        let NodeState { lookups, opens, nameless, gone, .. } = self;
        let (charged, privs) = (!self.charge.is_nothing(), self.kill_priv.is_some());
        let (touched, failing) = (self.touched.is_some(), self.failing.is_some());
        format!(
            "lookups {lookups}, opens {opens}, nameless {nameless}, gone {gone}, charged {charged}, set-id bits {privs}, atime {touched}, \
             failing {failing}"
        )
    }

    /// The attributes to report to a caller: the committed attributes, adjusted for buffered writes.
    ///
    /// The adjustment follows the rules of a commit, so that flushing the writes does not change what callers
    /// see.
    pub(crate) fn shown(&self, attr: Attr, dirty: Option<&Summary>, now: Nanos) -> Attr {
        let mut shown = attr;
        if let Some(dirty) = dirty {
            shown.size = attr.size.max(dirty.end);
            if !self.has_times_set_after(dirty.last) {
                shown.mtime = dirty.newest.max(attr.mtime).min(now);
            }
            shown.ctime = dirty.newest.max(attr.ctime);
            if namespace::is_far_ahead(shown.ctime, now) {
                shown.ctime = dirty.newest.min(now);
            }
            shown.allocated =
                (attr.allocated + self.flushing + self.charge.growth).min(shown.size.next_multiple_of(BLOCK));
            shown.allocated = shown.allocated.max(attr.allocated);
        }
        if self.kill_priv.is_some() {
            shown.mode = without_set_id(shown.mode);
        }
        if let Some(touched) = self.touched {
            shown.atime = attr.atime.max(touched);
        }
        shown
    }

    /// Records that the mtime was set explicitly while the writes up to `last` were still buffered.
    pub(crate) fn set_times(&mut self, last: Dseq) {
        self.times_set = Some(last);
    }

    /// Whether the mtime was set explicitly after this buffered write.
    pub(crate) fn has_times_set_after(&self, record: Dseq) -> bool {
        self.times_set.is_some_and(|last| record <= last)
    }

    /// Records that all buffered writes up to `through` are committed or discarded.
    pub(crate) fn flushed(&mut self, through: Dseq) {
        self.failing = None;
        self.times_set = self.times_set.filter(|last| *last > through);
    }

    /// Whether the attributes change only through the kernel's own calls, so that it may cache them.
    /// `is_predictable` says that a flush of the buffered writes will not change the reported attributes.
    pub(crate) fn is_stable(&self, dirty: Option<&Summary>, is_predictable: bool) -> bool {
        let is_flushed = dirty.is_none() && self.kill_priv.is_none();
        // A pending atime does not matter, because it will be stored as reported. O_DIRECT does: the kernel
        // does not refresh attributes when an asynchronous direct write ends.
        self.changing == 0 && (is_flushed || is_predictable) && !self.written_directly
    }

    /// Whether a read should update the atime (relatime).
    pub(crate) fn is_due_for_touch(&self, shown: &Attr, now: Nanos) -> bool {
        !self.gone && namespace::is_due_for_touch(shown.atime, shown.mtime, shown.ctime, now)
    }
}

/// The mode after a write by an unprivileged caller, which clears set-id bits. Set-group-id stays if the
/// group cannot execute the file, because it then means mandatory locking instead of privilege.
pub fn without_set_id(mode: u32) -> u32 {
    let mode = mode & !0o4000;
    if mode & 0o010 != 0 { mode & !0o2000 } else { mode }
}

/// Whether this filesystem serves reads and writes for this kind of inode. Only regular files qualify.
pub(crate) fn has_data(kind: FileKind) -> bool {
    kind == FileKind::File
}
