//! A cached inode: what the mount remembers of it.

use std::time::Duration;

use arena::Summary;
use meta_client::LogPosition;
use namespace::{Attr, FileKind};
use parking_lot::{Mutex, MutexGuard};
use types::{BLOCK, Dseq, Errno, Grant, Ino, Nanos};

use crate::op::{Handle, OpenFlags};
use crate::shared::Leased;
use crate::space::Charge;

/// An inode that the kernel refers to, or that has work left.
///
/// Locks are taken in this order: names, `size`, `flush` or `logging`, `state`; those of two inodes in ino order.
pub(crate) struct Node {
    pub(crate) ino: Ino,
    /// Shared by writes; exclusive for changes of its size or of other attributes.
    pub(crate) size: tokio::sync::RwLock<()>,
    /// Held by the one flush, and by what must not run beside one.
    pub(crate) flush: tokio::sync::Mutex<()>,
    /// Held while an intent is put together and journaled, so that intents have no gaps.
    pub(crate) logging: tokio::sync::Mutex<()>,
    /// Held by an append on a shared mount, where the kernel does not know the end of the file.
    pub(crate) appending: tokio::sync::Mutex<()>,
    state: Mutex<NodeState>,
}

/// The part of a node behind a short lock.
#[derive(Debug, Default)]
pub(crate) struct NodeState {
    /// References that the kernel has, as far as they were counted since the node was made.
    pub(crate) lookups: u64,
    /// The kernel may have references that an earlier node of the inode counted.
    pub(crate) may_be_referred_to: bool,
    /// Open files and directories.
    pub(crate) opens: u32,
    /// Those of them that can be written through.
    pub(crate) writers: u32,
    /// Those that can be read through too: their file may be mapped, and be written by stores.
    mappers: u32,
    /// It was opened to be written with O_DIRECT, and not closed by all since.
    pub(crate) written_directly: bool,
    attr: Option<Attr>,
    /// When the last change ended whose outcome for this inode was not told: what was asked before may be old.
    pub(crate) unsure: AttrEpoch,
    /// Such changes in flight.
    pub(crate) changing: u32,
    /// It has no row any more: what is remembered is all there is, until the kernel forgets it.
    gone: bool,
    /// It has no name any more, or none yet: it is kept until the kernel refers to it no more.
    nameless: bool,
    /// Under which the mount may write it.
    pub(crate) grant: Option<Grant>,
    /// A write without the right to keep set-id bits was accepted since the last flush.
    /// The last record of such a write.
    pub(crate) kill_priv: Option<Dseq>,
    /// When it was flushed last, none of its bytes were in a row.
    pub(crate) is_in_extents: bool,
    /// Where the last commit of its data has its place.
    pub(crate) committed: Option<LogPosition>,
    /// The records up to this one are not to be seen any more: the kernel believes that they were cut off.
    pub(crate) gone_through: Option<Dseq>,
    /// The mtime was set after this record was written: it stays when that is committed.
    times_set: Option<Dseq>,
    /// What accepted writes may take.
    pub(crate) charge: Charge,
    /// Bytes that the file takes more when what is being flushed is committed.
    pub(crate) flushing: u64,
    /// The blocks of the last charged writes, one after the other: written again they are not charged again.
    pub(crate) charged_run: (u64, u64),
    /// How often records were freed: a read that saw it move reads again.
    pub(crate) mapped: u64,
    /// What was accepted for it can never be stored, and its open handles got the error.
    pub(crate) lost: bool,
    pub(crate) failing: Option<FailedFlush>,
    /// Read since the last atime was stored: the atime to show.
    pub(crate) touched: Option<Nanos>,
    /// The atime moved since attributes were last told.
    pub(crate) atime_is_untold: bool,
    /// Handles that were told of late errors after they were opened: serial and count.
    pub(crate) told: Vec<(u32, u32)>,
    /// On a shared mount: the leases under which the other fields were learned.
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

/// A moment of the mount, taken before something is asked that answers attributes: the count of events after which an
/// earlier answer may be old: changes whose outcome for some inode was not told, and nodes that were forgotten.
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

    /// Never held across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock()
    }
}

impl NodeState {
    /// The attributes of the rows, if they are known.
    pub(crate) fn attr(&self) -> Option<Attr> {
        self.attr
    }

    /// Remembers attributes that were answered, unless newer ones are known or may be on their way. Whether as new ones
    /// are known now.
    pub(crate) fn store(&mut self, asked: AttrEpoch, attr: Attr) -> bool {
        if self.gone {
            return true;
        }
        let newest = match self.attr {
            Some(known) => attr.change >= known.change,
            None => self.unsure <= asked && self.changing == 0,
        };
        if newest {
            self.attr = Some(attr);
        }
        self.attr.is_some()
    }

    /// A change ended at `now` whose outcome for this inode was not told.
    pub(crate) fn forget_attr(&mut self, now: AttrEpoch) {
        self.unsure = self.unsure.max(now);
        if !self.gone {
            self.attr = None;
        }
    }

    /// It is open once more.
    pub(crate) fn opened(&mut self, flags: OpenFlags) {
        self.opens += 1;
        self.writers += u32::from(flags.write);
        self.mappers += u32::from(flags.write && flags.read);
        self.written_directly |= flags.write && flags.direct;
    }

    /// It is open once less.
    pub(crate) fn closed(&mut self, handle: Handle) {
        // There may be handles of an earlier engine, which this one did not count.
        self.opens = self.opens.saturating_sub(1);
        self.writers = self.writers.saturating_sub(u32::from(handle.writes()));
        self.mappers = self.mappers.saturating_sub(u32::from(handle.writes() && handle.reads()));
        self.written_directly &= self.writers > 0;
    }

    /// Whether the kernel may have stores through a mapping that it has not written yet.
    pub(crate) fn is_mappable(&self) -> bool {
        self.mappers > 0
    }

    /// The inode's rows are gone, and these were its last attributes.
    pub(crate) fn set_gone(&mut self, attr: Attr) {
        self.attr = Some(Attr { nlink: 0, ..attr });
        self.gone = true;
        self.touched = None;
        self.kill_priv = None;
    }

    pub(crate) fn is_nameless(&self) -> bool {
        self.nameless
    }

    /// It has no name any more, or none yet.
    pub(crate) fn set_nameless(&mut self) {
        self.nameless = true;
    }

    /// It got a name: it is kept for that.
    pub(crate) fn set_named(&mut self) {
        self.nameless = false;
    }

    /// Whether it was kept for the kernel alone, which refers to it no more.
    pub(crate) fn is_over(&self) -> bool {
        // An open that was not told to the kernel is taken back only after it has forgotten the inode.
        let is_referred_to = self.lookups > 0 || self.may_be_referred_to || self.opens > 0;
        self.nameless && !self.gone && !is_referred_to
    }

    /// The kernel gives references back. Whether [it is over](NodeState::is_over) with that.
    pub(crate) fn forget(&mut self, count: u64) -> bool {
        // It gives all back at once, those among them that an earlier engine or node has counted. But for a reply that it had no use
        // for: that is of a name, and of an inode without one there are no such replies.
        let all = self.nameless || count > self.lookups;
        self.lookups = self.lookups.saturating_sub(count);
        self.may_be_referred_to &= !all;
        self.is_over()
    }

    /// A reference that was counted did not reach the kernel. Whether [it is over](NodeState::is_over) with that.
    pub(crate) fn undo_lookup(&mut self) -> bool {
        self.lookups = self.lookups.saturating_sub(1);
        self.is_over()
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.gone
    }

    /// Neither the kernel refers to it nor is there work left for it.
    pub(crate) fn is_idle(&self) -> bool {
        self.lookups == 0 && !self.has_work()
    }

    /// All that is remembered can be asked for again, or is worth nothing.
    pub(crate) fn is_unused(&self) -> bool {
        !self.gone && !self.nameless && !self.has_work()
    }

    /// It is open, or there is something to be done for it.
    fn has_work(&self) -> bool {
        // A handle of an earlier engine is not counted, but must not be told of an error twice.
        self.opens > 0
            || !self.told.is_empty()
            || (self.nameless && !self.gone)
            || !self.charge.is_nothing()
            || self.kill_priv.is_some()
            || self.touched.is_some()
            || self.failing.is_some()
    }

    /// What keeps it from being forgotten, for tests that wonder.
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

    /// The attributes as a caller sees them: those of the rows, with what was accepted since.
    ///
    /// What was accepted will be stored by the rules of a commit, so it is shown by them.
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

    /// The mtime was set, when the records up to this one were not committed yet.
    pub(crate) fn set_times(&mut self, last: Dseq) {
        self.times_set = Some(last);
    }

    /// Whether the mtime was set after this record was written.
    pub(crate) fn has_times_set_after(&self, record: Dseq) -> bool {
        self.times_set.is_some_and(|last| record <= last)
    }

    /// Everything up to this record is committed, or not needed.
    pub(crate) fn flushed(&mut self, through: Dseq) {
        self.failing = None;
        self.times_set = self.times_set.filter(|last| *last > through);
    }

    /// Whether the attributes will not change by themselves, so that the kernel may cache them. `is_predictable`: a flush of the
    /// buffered writes will leave them as they are shown.
    pub(crate) fn is_stable(&self, dirty: Option<&Summary>, is_predictable: bool) -> bool {
        let is_flushed = dirty.is_none() && self.kill_priv.is_none();
        // An atime that is not stored yet will be stored as it is shown. Of an asynchronous write with O_DIRECT the kernel does
        // not ask again when it has ended.
        self.changing == 0 && (is_flushed || is_predictable) && !self.written_directly
    }

    /// Whether a read moves the atime.
    pub(crate) fn is_due_for_touch(&self, shown: &Attr, now: Nanos) -> bool {
        !self.gone && namespace::is_due_for_touch(shown.atime, shown.mtime, shown.ctime, now)
    }
}

/// A mode after a write without the right to keep set-id bits: set-group-id of a file that its group cannot execute
/// means mandatory locking, not privilege, and stays.
pub fn without_set_id(mode: u32) -> u32 {
    let mode = mode & !0o4000;
    if mode & 0o010 != 0 { mode & !0o2000 } else { mode }
}

/// Whether a kind has data that is read and written here.
pub(crate) fn has_data(kind: FileKind) -> bool {
    kind == FileKind::File
}
