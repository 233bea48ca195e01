//! What callers and the driver of a store share.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use budget::Permit;
use clock::Clock;
use device::{BlockDev, IoError, IoFuture, IoVec};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};
use types::{BLOCK, Epoch, FragmentId, GroupId};

use crate::admission::Admission;
use crate::alloc::Allocator;
use crate::bad::BadBlocks;
use crate::checkpoint::{self, Group};
use crate::copy::Copies;
use crate::fragments::ReadError;
use crate::headers::HeaderCache;
use crate::index::{Entry, Index, Left, Run};
use crate::layout::{DiskId, Layout};
use crate::room::Room;

/// The checkpoint space reserved for new placement groups, so that epochs can be recorded even when the index
/// is full.
const GROUPS_SPARE: u64 = 256;

/// An operation queued for the journal. Puts, deletes and epoch changes hold admission permits until they are
/// acknowledged.
pub(crate) enum Op {
    /// A fragment whose data is being written.
    Put {
        id: FragmentId,
        entry: Entry,
        write: IoFuture<IoVec>,
        _admitted: Permit,
    },
    Delete {
        ids: Vec<FragmentId>,
        answer: oneshot::Sender<Result<(), IoError>>,
        _admitted: Permit,
    },
    Group {
        id: GroupId,
        group: Group,
        answer: oneshot::Sender<Result<(), IoError>>,
        _admitted: Permit,
    },
    /// The disk failed: wakes the driver.
    Poisoned,
    Close {
        answer: oneshot::Sender<Result<(), IoError>>,
    },
}

/// A put that has been admitted but not yet acknowledged, with the callers that wait for it.
pub(crate) struct InFlight {
    pub(crate) content_crc: u32,
    pub(crate) stored_len: u32,
    pub(crate) waiting: Vec<oneshot::Sender<Result<(), IoError>>>,
}

/// The state of an open disk. Each lock is held for a few instructions and never across a wait.
pub(crate) struct Shared {
    pub(crate) dev: Arc<dyn BlockDev>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk: DiskId,
    pub(crate) layout: Layout,
    pub(crate) index: Index,
    pub(crate) alloc: Allocator,
    pub(crate) room: Room,
    pub(crate) bad: BadBlocks,
    pub(crate) headers: HeaderCache,
    pub(crate) copies: Copies,
    pub(crate) in_flight: Mutex<HashMap<FragmentId, InFlight>>,
    pub(crate) groups: Mutex<BTreeMap<GroupId, Group>>,
    pub(crate) admission: Admission,
    /// Bounded by `admission`: senders hold permits.
    pub(crate) queue: mpsc::UnboundedSender<Op>,
    /// The maximum number of IDs in one delete operation, so that it fits a journal batch. Larger deletes are
    /// split.
    pub(crate) delete_ids_max: usize,
    pub(crate) read_only: bool,
    /// Whether this open has rebuilt the index.
    pub(crate) is_rebuilt: bool,
    /// See [`FragmentStore::has_unread_headers`](crate::FragmentStore::has_unread_headers). Only the open sets it.
    pub(crate) has_unread_headers: AtomicBool,
    pub(crate) poisoned: AtomicBool,
    /// Checkpoints that were taken since the open.
    pub(crate) checkpoints: AtomicU64,
    pub(crate) closed: AtomicBool,
}

impl Shared {
    /// Fails if the disk has failed or the store is closed.
    pub(crate) fn check(&self) -> Result<(), IoError> {
        if self.poisoned.load(Ordering::Acquire) || self.closed.load(Ordering::Acquire) {
            return Err(IoError::Gone);
        }
        Ok(())
    }

    /// Marks the disk as failed and rejects all further I/O, because its content is now uncertain.
    pub(crate) fn poison(&self, why: &IoError) {
        if !self.poisoned.swap(true, Ordering::AcqRel) {
            tracing::error!(disk = %self.disk, error = %why, "the disk failed; its store rejects all further I/O");
        }
        self.admission.close();
        // The driver may be gone already.
        let _ = self.queue.send(Op::Poisoned);
    }

    pub(crate) fn check_not_poisoned(&self) -> Result<(), IoError> {
        if self.poisoned.load(Ordering::Acquire) { Err(IoError::Gone) } else { Ok(()) }
    }

    pub(crate) fn in_flight(&self) -> MutexGuard<'_, HashMap<FragmentId, InFlight>> {
        self.in_flight.lock()
    }

    pub(crate) fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupId, Group>> {
        self.groups.lock()
    }

    /// Returns a placement group's fencing epoch. Puts with a lower epoch are rejected.
    pub(crate) fn epoch_of(&self, group: GroupId) -> Epoch {
        self.groups().get(&group).map_or(Epoch(0), |group| group.epoch)
    }

    /// The first block of the data region: the allocator counts from there.
    pub(crate) fn first_block(&self) -> u64 {
        self.layout.data.at / BLOCK
    }

    /// Converts disk block numbers to the allocator's numbering. The run must lie in the data region.
    fn to_alloc(&self, run: Run) -> Run {
        Run { block: run.block - self.first_block(), ..run }
    }

    /// Allocates a contiguous run, and returns it in disk block numbers.
    pub(crate) fn claim(&self, blocks: u32) -> Option<Run> {
        let block = self.alloc.claim(blocks)?;
        Some(Run { block: block + self.first_block(), blocks })
    }

    /// Frees an unreferenced run, unless it is retired as bad.
    pub(crate) fn release(&self, run: Run) {
        if self.bad.may_free(run) {
            self.alloc.free_run(self.to_alloc(run));
        }
    }

    /// Marks a recovered run as allocated. Returns `false` if it is outside the data region or already
    /// allocated.
    pub(crate) fn mark(&self, run: Run) -> bool {
        run.block >= self.first_block() && self.alloc.mark(self.to_alloc(run))
    }

    /// Returns whether every block of a run is allocated.
    pub(crate) fn is_taken(&self, run: Run) -> bool {
        run.block >= self.first_block() && self.alloc.is_taken(self.to_alloc(run))
    }

    /// Frees the blocks of a removed fragment, unless a reader has pinned them.
    pub(crate) fn left(&self, left: Left) {
        if let Left::Free(run) = left {
            self.release(run);
        }
    }

    /// Returns `read` unchanged, and marks the fragment's blocks as suspect if it failed. The caller must
    /// have them pinned.
    pub(crate) fn judged<T>(&self, entry: &Entry, read: Result<T, ReadError>) -> Result<T, ReadError> {
        match read {
            // The disk is not to blame for a gap.
            Err(ReadError::Damaged { id, block, .. }) if self.is_gap(&id, entry, block) => {}
            Err(ReadError::Damaged { .. } | ReadError::Io(IoError::Failed { .. })) => {
                self.bad.suspect(entry.run())
            }
            _ => {}
        }
        read
    }

    /// Retires the blocks of a fragment that is about to be removed, if they are suspect. Returns whether
    /// they are retired.
    pub(crate) fn withhold(&self, run: Run) -> bool {
        // A bad-block record uses checkpoint space, so take the lock under which puts check that space.
        let in_flight = self.in_flight();
        self.index_has_room(in_flight.len(), 1) && self.bad.withhold(run)
    }

    /// Returns whether the checkpoint area can hold `more` fragments in addition to those stored and in
    /// flight.
    pub(crate) fn index_has_room(&self, in_flight: usize, more: u64) -> bool {
        more <= self.index_left(in_flight, self.index_room_bytes())
    }

    /// How many more fragments the checkpoint area has room for.
    pub(crate) fn index_room(&self) -> u64 {
        let in_flight = self.in_flight().len();
        self.index_left(in_flight, self.index_room_bytes())
    }

    /// How many more fragments `area` bytes of a checkpoint area have room for.
    pub(crate) fn index_left(&self, in_flight: usize, area: u64) -> u64 {
        let groups = self.groups().len() as u64 + self.bad.count();
        // Reserve space for extra groups: puts never add a group record, but fencing can.
        let taken =
            checkpoint::bytes_needed(self.index.checkpoint_len() + in_flight as u64, groups + GROUPS_SPARE);
        let left = checkpoint::capacity(area).saturating_sub(taken);
        left / checkpoint::bytes_needed(1, 0)
    }

    /// Finds a fragment and keeps its blocks until the guard is dropped.
    pub(crate) fn pin(self: &Arc<Self>, id: FragmentId) -> Option<Pinned> {
        let entry = self.index.pin(&id)?;
        Some(Pinned { shared: Arc::clone(self), entry })
    }
}

/// A guard that prevents a fragment's blocks from being reused while they are read.
pub(crate) struct Pinned {
    shared: Arc<Shared>,
    pub(crate) entry: Entry,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some(run) = self.shared.index.unpin(&self.entry) {
            self.shared.release(run);
        }
    }
}
