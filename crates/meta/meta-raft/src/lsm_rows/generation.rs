//! One generation of the row store: an LSM tree that is in use until the next snapshot is installed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_tree::compaction::Leveled;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, Guard, SequenceNumberCounter};
use namespace::{Batch, Rows, RowsError, Write};
use parking_lot::{Mutex, MutexGuard};

use super::{Room, RowsOpenError, check, room};
use crate::record::Position;
use crate::rows::{Applied, INSTALLED_KEY, LOG_KEY, RowView, SyncError, read_position};

/// The size of the block cache in bytes: with the default memory budget, and the upper limit.
const CACHE: u64 = 32 << 20;
const CACHE_MAX: u64 = 4 << 30;

/// The number of syncs after which a read view expires. For each sync, an open view pins a memtable and superseded
/// tables.
const VIEW_SYNCS: u64 = 3;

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
    views: Views,
    /// Serializes syncs. The value is `true` once a sync has failed.
    sync: Mutex<bool>,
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
        let rows = Generation::open_tree(path, 0)?;
        let identity = Batch::from([(LOG_KEY.to_vec(), Write::Put(log.to_vec()))]);
        rows.commit(identity, Applied::default()).map_err(|error| rows.damaged(error))?;
        rows.sync(|| Room::Plenty).map_err(|source| RowsOpenError::FirstSync { source }).map(drop)
    }

    /// Opens the tree as of its last sync, and checks that it belongs to the log with ID `log`.
    pub(super) fn open(path: &Path, number: u64, log: [u8; 16]) -> Result<Generation, RowsOpenError> {
        check::manifest(path)?;
        let rows = Arc::new(Generation::open_tree(path, number)?);
        let view = Generation::view(&rows);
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
        Ok(rows)
    }

    fn open_tree(path: &Path, number: u64) -> Result<Generation, RowsOpenError> {
        let (seqno, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
        let tree = Config::new(path, seqno.clone(), visible.clone())
            .use_cache(Arc::new(Cache::with_capacity_bytes(budget::sizing().plan.scale(CACHE, CACHE_MAX))))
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
            sync: Mutex::new(false),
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

    /// Waits until no sync is under way.
    pub(super) fn quiesce(&self) {
        drop(self.sync.lock());
    }

    fn lock(&self) -> MutexGuard<'_, Applied> {
        self.batch.lock()
    }

    /// The lowest sequence number at which any view reads. Compaction may discard versions that were superseded
    /// before it.
    fn watermark(&self) -> u64 {
        let oldest = self.views.lock().keys().next().map(|(seqno, _)| *seqno);
        let committed = self.committed.load(Ordering::Acquire);
        oldest.map_or(committed, |oldest| oldest.min(committed))
    }

    fn failed(&self, error: lsm_tree::Error) -> SyncError {
        let path = self.path.clone();
        match error {
            lsm_tree::Error::Io(source) => SyncError::Io { path, source },
            error => SyncError::Damaged { path, detail: error.to_string() },
        }
    }

    /// Opens a read view of the rows as of the last batch.
    pub(super) fn view(this: &Arc<Generation>) -> LsmView {
        let number = this.views.next.fetch_add(1, Ordering::Relaxed);
        let ended = Arc::new(AtomicBool::new(false));
        let mut open = this.views.lock();
        // Read `committed` under the lock, so that a watermark computed before this view is registered cannot exceed
        // the view's sequence number.
        let key = (this.committed.load(Ordering::Acquire), number);
        let since = this.views.syncs.load(Ordering::Relaxed);
        open.insert(key, OpenView { since, ended: ended.clone() });
        drop(open);
        LsmView { rows: Arc::clone(this), key, ended }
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
            seqno >= self.committed.load(Ordering::Acquire),
            "a batch is invisible to views until all its rows are inserted"
        );
        for (key, write) in batch {
            match write {
                Write::Put(value) => self.tree.insert(key, value, seqno),
                Write::Delete => self.tree.remove(key, seqno),
            };
        }
        self.committed.store(seqno + 1, Ordering::Release);
        *last = applied;
        Ok(())
    }

    /// Makes the committed batches durable and returns the synced position. Calls `make_room` first to learn the free
    /// space.
    pub(super) fn sync(&self, make_room: impl FnOnce() -> Room) -> Result<Applied, SyncError> {
        let mut failed = self.sync.lock();
        if *failed {
            return Err(SyncError::Poisoned);
        }
        // Mark the sync as failed until it completes, so that a panic also poisons the store.
        *failed = true;
        self.views.end_old();
        let flushed = self.write_tables(make_room()).map_err(|error| self.failed(error))?;
        self.deferred.store(flushed.is_none(), Ordering::Relaxed);
        let mut synced = self.synced.lock();
        if let Some(applied) = flushed {
            *synced = applied;
        }
        *failed = false;
        Ok(synced.clone())
    }

    /// Flushes and compacts as far as `room` allows. Returns the log position that is now durable, or `None` if the
    /// flush does not fit.
    fn write_tables(&self, room: Room) -> lsm_tree::Result<Option<Applied>> {
        let Room::Measured { free, keep, shrink } = room else {
            let (applied, _) = self.flush()?;
            if room == Room::Plenty {
                self.tree.compact(Arc::new(Leveled::default()), self.watermark())?;
            }
            return Ok(Some(applied));
        };
        if !room::takes_a_run(&self.tree) {
            room::compact(&self.tree, free.saturating_sub(keep), self.watermark())?;
            self.release_tables()?;
            // The compaction may have changed the free space, so the next sync measures it again.
            return Ok(None);
        }
        let Some(left) = free.checked_sub(room::flush_bytes(&self.tree)) else { return Ok(None) };
        let (applied, flushed) = self.flush()?;
        let budget = left.saturating_sub(keep);
        let shrinks = shrink && self.tree.tombstone_count() > 0;
        if shrinks {
            room::drop_dead_tables(&self.tree, flushed)?;
        }
        if !(shrinks && room::rewrite(&self.tree, budget, flushed, self.watermark())?) {
            room::compact(&self.tree, budget, self.watermark())?;
        }
        if shrink {
            self.release_tables()?;
        }
        Ok(Some(applied))
    }

    /// Flushes the memtable. Returns the log position that is now durable, and the sequence number at which exactly
    /// the flushed rows can be read until the next compaction.
    fn flush(&self) -> lsm_tree::Result<(Applied, u64)> {
        let (applied, flushed) = {
            let applied = self.lock();
            self.tree.rotate_memtable();
            (applied.clone(), self.committed.load(Ordering::Acquire))
        };
        self.tree.flush(&self.tree.get_flush_lock(), self.watermark().min(flushed))?;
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

/// The open read views, keyed by their sequence number and a unique ID.
#[derive(Default)]
struct Views {
    open: Mutex<BTreeMap<(u64, u64), OpenView>>,
    next: AtomicU64,
    syncs: AtomicU64,
}

struct OpenView {
    since: u64,
    ended: Arc<AtomicBool>,
}

impl Views {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, u64), OpenView>> {
        self.open.lock()
    }

    /// Counts one sync, and expires the views that have been open for more than `VIEW_SYNCS` syncs.
    fn end_old(&self) {
        let now = self.syncs.fetch_add(1, Ordering::Relaxed) + 1;
        self.lock().retain(|_, view| {
            let keep = now - view.since <= VIEW_SYNCS;
            if !keep {
                view.ended.store(true, Ordering::Release);
            }
            keep
        });
    }
}

/// A consistent read view of the rows as of one batch.
pub struct LsmView {
    pub(super) rows: Arc<Generation>,
    pub(super) key: (u64, u64),
    ended: Arc<AtomicBool>,
}

impl LsmView {
    fn check(&self) -> Result<(), RowsError> {
        if self.ended.load(Ordering::Acquire) {
            return Err(RowsError(format!(
                "the read view is stale after {VIEW_SYNCS} syncs of the metadata store"
            )));
        }
        Ok(())
    }
}

impl Drop for LsmView {
    fn drop(&mut self) {
        self.rows.views.lock().remove(&self.key);
    }
}

pub(super) fn unreadable(error: lsm_tree::Error) -> RowsError {
    RowsError(format!("cannot read the metadata store: {error}"))
}

impl Rows for LsmView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        let value = self.rows.tree.get(key, self.key.0).map_err(unreadable)?;
        // Check for expiry after the read, because a view that expired meanwhile may have read rows of a later batch.
        self.check()?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        if from >= to {
            return Ok(());
        }
        let mut range = self.rows.tree.range(from..to, self.key.0, None);
        while let Some(row) = if backward { range.next_back() } else { range.next() } {
            let (key, value) = row.into_inner().map_err(unreadable)?;
            self.check()?;
            if !each(&key, &value) {
                break;
            }
        }
        self.check()
    }
}

impl RowView for LsmView {
    fn is_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}
