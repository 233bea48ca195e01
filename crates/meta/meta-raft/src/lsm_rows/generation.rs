//! One generation of the row store: an LSM tree that is in use until the next snapshot is installed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lsm_tree::{AbstractTree, AnyTree, Memtable, SequenceNumberCounter};
use namespace::{Batch, Rows, RowsError, Write};
use parking_lot::{Mutex, MutexGuard};

use super::merges::Load;
use super::settings::{self, Interrupt};
use super::view::{LsmView, Views};
use super::{Room, RowsOpenError, check, merges, room, tombstones};
use crate::record::Position;
use crate::rows::{Applied, INSTALLED_KEY, LOG_KEY, SyncError, read_position};

/// With this many runs in level 0, a sync waits for the merges. Every run slows reads down.
const RUNS_BEHIND: usize = 20;

/// The load is light if flushes are at least this far apart.
const LIGHT_LOAD: Duration = Duration::from_secs(5);

/// What a sync leaves for the next one.
#[derive(Default)]
struct Syncs {
    has_failed: bool,
    began: Option<Instant>,
    /// The thread that runs the merges which a sync found due.
    merging: Option<JoinHandle<lsm_tree::Result<()>>>,
}

impl Syncs {
    fn wait_for_merges(&mut self) -> lsm_tree::Result<()> {
        let Some(thread) = self.merging.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|_| Err(io::Error::other("a compaction panicked").into()))
    }
}

/// An LSM tree of rows in one directory.
pub(super) struct Generation {
    pub(super) number: u64,
    pub(super) tree: AnyTree,
    path: PathBuf,
    seqno: SequenceNumberCounter,
    /// The position of the last batch. The lock serializes commits and keeps the memtable from being rotated during
    /// one; otherwise a sync could make half a batch durable.
    batch: Mutex<Applied>,
    /// Views read the versions below this sequence number. The tree's own visibility counter cannot be used, because
    /// any flush or compaction advances it past a half-inserted batch.
    committed: AtomicU64,
    /// The sealed memtable, until its table is part of the tree.
    flushing: Mutex<Option<Arc<Memtable>>>,
    pub(super) views: Views,
    /// Serializes syncs.
    syncs: Mutex<Syncs>,
    interrupt: Interrupt,
    /// The log position up to which the rows are durable.
    synced: Mutex<Applied>,
    /// Whether the last sync was skipped for lack of disk space.
    deferred: AtomicBool,
    /// The last log entry of the snapshot from which this generation was created.
    pub(super) installed: Option<Position>,
    /// Whether a newer generation is in use. If so, the directory is deleted when the last reader is done.
    replaced: AtomicBool,
}

impl Generation {
    /// Creates an empty tree in a new directory, tied to the log with ID `log`. Durable on return, except that the
    /// caller must sync the parent directory.
    pub(super) fn create(path: &Path, log: [u8; 16]) -> Result<(), RowsOpenError> {
        std::fs::create_dir(path).map_err(|source| RowsOpenError::Io { path: path.to_path_buf(), source })?;
        let rows = Arc::new(Generation::open_tree(path, 0)?);
        let identity = Batch::from([(LOG_KEY.to_vec(), Write::Put(log.to_vec()))]);
        rows.commit(identity, Applied::default()).map_err(|error| rows.damaged(error))?;
        rows.sync(|| Room::Plenty).map_err(|source| RowsOpenError::FirstSync { source }).map(drop)
    }

    /// Opens the tree as of its last sync, and checks that it belongs to the log with ID `log`.
    pub(super) fn open(path: &Path, number: u64, log: [u8; 16]) -> Result<Arc<Generation>, RowsOpenError> {
        check::manifest(path)?;
        let rows = Arc::new(Generation::open_tree(path, number)?);
        let view = LsmView::open(&rows);
        let damaged = |error: RowsError| rows.damaged(error);
        let of = view.get(&LOG_KEY).map_err(damaged)?;
        if of.as_deref() != Some(&log) {
            return Err(RowsOpenError::Foreign { path: path.to_path_buf() });
        }
        let applied = Applied::read(&view).map_err(damaged)?;
        let installed = read_position(&view, &INSTALLED_KEY).map_err(damaged)?;
        drop(view);
        let Some(mut rows) = Arc::into_inner(rows) else { unreachable!("the view was the only other one") };
        rows.synced = Mutex::new(applied.clone());
        *rows.batch.get_mut() = applied;
        rows.installed = installed;
        Ok(Arc::new(rows))
    }

    fn open_tree(path: &Path, number: u64) -> Result<Generation, RowsOpenError> {
        let (seqno, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
        let interrupt = Interrupt::default();
        let tree = settings::config(path, seqno.clone(), visible.clone(), interrupt.clone())
            .open()
            .map_err(|error| RowsOpenError::of(path, error))?;
        let committed = tree.get_highest_seqno().map_or(0, |highest| highest + 1);
        seqno.fetch_max(committed);
        visible.fetch_max(committed);
        Ok(Generation {
            number,
            tree,
            path: path.to_path_buf(),
            seqno,
            batch: Mutex::default(),
            committed: AtomicU64::new(committed),
            views: Views::default(),
            flushing: Mutex::default(),
            syncs: Mutex::default(),
            interrupt,
            synced: Mutex::default(),
            deferred: AtomicBool::new(false),
            installed: None,
            replaced: AtomicBool::new(false),
        })
    }

    fn damaged(&self, error: RowsError) -> RowsOpenError {
        RowsOpenError::Damaged { path: self.path.clone(), detail: error.0 }
    }

    /// Marks this generation as obsolete, so that its directory is deleted when the last reader is done.
    pub(super) fn is_replaced(&self) {
        self.replaced.store(true, Ordering::Release);
    }

    /// Waits until no sync is under way, and abandons the merge that runs in the background.
    pub(super) fn quiesce(&self) {
        let mut syncs = self.syncs.lock();
        self.interrupt.set(true);
        syncs.has_failed |= syncs.wait_for_merges().is_err();
        self.interrupt.set(false);
    }

    /// Views that are opened now read the versions below this sequence number.
    pub(super) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, Applied> {
        self.batch.lock()
    }

    /// The lowest sequence number at which any view reads. Compaction may discard versions that were superseded
    /// before it.
    fn watermark(&self) -> u64 {
        // In this order: a view that opens in between reads at `committed` or later.
        let committed = self.committed();
        self.views.oldest().map_or(committed, |oldest| oldest.min(committed))
    }

    fn failed(&self, error: lsm_tree::Error) -> SyncError {
        let path = self.path.clone();
        match error {
            lsm_tree::Error::Io(source) => SyncError::Io { path, source },
            error => SyncError::Damaged { path, detail: error.to_string() },
        }
    }

    pub(super) fn applied(&self) -> Applied {
        self.lock().clone()
    }

    pub(super) fn commit(&self, mut batch: Batch, applied: Applied) -> Result<(), RowsError> {
        let mut last = self.lock();
        applied.add_to(&mut batch, &last);
        assert!(batch.is_sorted_by(|a, b| a.0 < b.0), "a batch has each key once, in order");
        let seqno = self.seqno.next();
        debug_assert!(
            seqno >= self.committed(),
            "a batch is invisible to views until all its rows are inserted"
        );
        let flushing = self.flushing.lock().clone();
        for (key, write) in batch {
            match write {
                Write::Put(value) => self.tree.insert(key, value, seqno),
                Write::Delete if tombstones::may_be_weak(&self.tree, flushing.as_deref(), &key) => {
                    self.tree.remove_weak(key, seqno)
                }
                Write::Delete => self.tree.remove(key, seqno),
            };
        }
        self.committed.store(seqno + 1, Ordering::Release);
        *last = applied;
        Ok(())
    }

    /// Makes the committed batches durable and returns the synced position. Calls `make_room` first to learn the free
    /// space.
    pub(super) fn sync(self: &Arc<Self>, make_room: impl Fn() -> Room) -> Result<Applied, SyncError> {
        let mut syncs = self.syncs.lock();
        if syncs.has_failed {
            return Err(SyncError::Poisoned);
        }
        // Mark the sync as failed until it completes, so that a panic also poisons the store.
        syncs.has_failed = true;
        self.views.end_old();
        let flushed = self.write_tables(&mut syncs, make_room).map_err(|error| self.failed(error))?;
        self.deferred.store(flushed.is_none(), Ordering::Relaxed);
        let mut synced = self.synced.lock();
        if let Some(applied) = flushed {
            *synced = applied;
        }
        syncs.has_failed = false;
        Ok(synced.clone())
    }

    /// Flushes and compacts as far as the room allows. Returns the log position that is now durable, or `None` if the
    /// flush does not fit.
    fn write_tables(
        self: &Arc<Self>,
        syncs: &mut Syncs,
        make_room: impl Fn() -> Room,
    ) -> lsm_tree::Result<Option<Applied>> {
        let is_light = syncs.began.replace(Instant::now()).is_none_or(|last| last.elapsed() >= LIGHT_LOAD);
        let (load, mut room) = (if is_light { Load::Light } else { Load::Busy }, make_room());
        if syncs.merging.as_ref().is_some_and(|thread| !thread.is_finished()) {
            if room.background_budget(&self.tree) > 0 && self.tree.l0_run_count() < RUNS_BEHIND {
                return Ok(Some(self.flush()?.0));
            }
            syncs.wait_for_merges()?;
            room = make_room();
        }
        syncs.wait_for_merges()?;
        let Room::Measured { free, keep, shrink } = room else {
            let (applied, _) = self.flush()?;
            if room == Room::Plenty {
                self.merge_all(load, u64::MAX)?;
            }
            return Ok(Some(applied));
        };
        if !room::takes_a_run(&self.tree) {
            self.merge_within(free.saturating_sub(keep))?;
            // The compaction may have changed the free space, so the next sync measures it again.
            return Ok(None);
        }
        let Some(left) = free.checked_sub(room::flush_bytes(&self.tree)) else { return Ok(None) };
        let (budget, background_budget) = (left.saturating_sub(keep), room.background_budget(&self.tree));
        let (applied, flushed) = self.flush()?;
        if shrink && self.tree.tombstone_count() > 0 {
            room::drop_dead_tables(&self.tree, flushed)?;
            room::rewrite(&self.tree, budget, flushed, self.watermark())?;
            self.release_tables()?;
        }
        match merges::next(&self.tree, load, u64::MAX) {
            Some(due) if due.bytes <= background_budget => {
                let (rows, thread) =
                    (Arc::clone(self), std::thread::Builder::new().name("meta-merge".into()));
                syncs.merging = Some(thread.spawn(move || rows.merge_all(load, background_budget))?);
            }
            Some(_) => self.merge_within(budget)?,
            None if shrink => self.release_tables()?,
            None => {}
        }
        Ok(Some(applied))
    }

    /// Runs the merges that are due, while they write at most `budget` bytes together. A view may keep their input on
    /// the disk.
    fn merge_all(&self, load: Load, mut budget: u64) -> lsm_tree::Result<()> {
        while let Some(merge) = merges::next(&self.tree, load, budget) {
            budget -= merge.bytes;
            // Otherwise the tree would delete the old tables under the lock that every read takes.
            let _old_tables = self.tree.current_version();
            let merged = merge.run(&self.tree, self.watermark());
            if self.interrupt.is_set() {
                break;
            }
            merged?;
            self.release_tables()?;
        }
        Ok(())
    }

    /// Runs one merge that fits in `budget` bytes, if any does. It must not run beside a flush.
    fn merge_within(&self, budget: u64) -> lsm_tree::Result<()> {
        if let Some(merge) =
            merges::next(&self.tree, Load::Busy, budget).or_else(|| merges::last_resort(&self.tree, budget))
        {
            merge.run(&self.tree, self.watermark())?;
        }
        self.release_tables()
    }

    /// Flushes the memtable. Returns the log position that is now durable, and the sequence number at which exactly
    /// the flushed rows can be read until the next compaction.
    fn flush(&self) -> lsm_tree::Result<(Applied, u64)> {
        let (applied, flushed) = {
            let applied = self.lock();
            *self.flushing.lock() = self.tree.rotate_memtable();
            (applied.clone(), self.committed())
        };
        self.tree.flush(&self.tree.get_flush_lock(), self.watermark().min(flushed))?;
        *self.flushing.lock() = None;
        Ok((applied, flushed))
    }

    /// Deletes the tables that compaction has replaced, unless a view reads them. The tree itself does that only after
    /// further commits, which a read-only service may never get.
    fn release_tables(&self) -> lsm_tree::Result<()> {
        {
            // No batch is half inserted, so views may read at the newest version of the tree.
            let _batch = self.lock();
            self.committed.fetch_max(self.seqno.get(), Ordering::AcqRel);
        }
        let watermark = self.watermark();
        self.tree.get_version_history_lock().maintenance(&self.path, watermark)
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.deferred.load(Ordering::Relaxed)
    }

    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.tree.active_memtable().size()
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        if *self.replaced.get_mut() {
            // If this fails, the next start removes the directory.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
