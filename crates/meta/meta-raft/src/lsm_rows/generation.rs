//! One generation of the row store: an LSM tree that is in use until the next snapshot is installed.

mod sync;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_tree::{AbstractTree, AnyTree, Memtable, SequenceNumberCounter};
use namespace::{Batch, Rows, RowsError, Write};
use parking_lot::Mutex;

use self::sync::Syncs;
use super::settings::{self, Interrupt};
use super::view::{LsmView, Views};
use super::{Room, RowsOpenError, check, tombstones};
use crate::record::Position;
use crate::rows::{Applied, INSTALLED_KEY, LOG_KEY, SyncError, read_position};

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
    /// The sealed memtables, until their table is part of the tree.
    sealed: Mutex<Vec<Arc<Memtable>>>,
    /// No table with this ID or a higher one has left the tree, so no view reads one that is missing from it.
    settled: AtomicU64,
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
        rows.sync_now(Room::Plenty).map_err(|source| RowsOpenError::FirstSync { source })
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
            settled: AtomicU64::new(tree.next_table_id()),
            tree,
            path: path.to_path_buf(),
            seqno,
            batch: Mutex::default(),
            committed: AtomicU64::new(committed),
            views: Views::default(),
            sealed: Mutex::default(),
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

    /// Views that are opened now read the versions below this sequence number.
    pub(super) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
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
        self.batch.lock().clone()
    }

    pub(super) fn synced(&self) -> Applied {
        self.synced.lock().clone()
    }

    pub(super) fn commit(&self, mut batch: Batch, applied: Applied) -> Result<(), RowsError> {
        let mut last = self.batch.lock();
        applied.add_to(&mut batch, &last);
        assert!(batch.is_sorted_by(|a, b| a.0 < b.0), "a batch has each key once, in order");
        let seqno = self.seqno.next();
        debug_assert!(
            seqno >= self.committed(),
            "a batch is invisible to views until all its rows are inserted"
        );
        let sealed = self.sealed.lock().clone();
        for (key, write) in batch {
            match write {
                Write::Put(value) => self.tree.insert(key, value, seqno),
                Write::Delete if tombstones::may_be_weak(&self.tree, &sealed, &key) => {
                    self.tree.remove_weak(key, seqno)
                }
                Write::Delete => self.tree.remove(key, seqno),
            };
        }
        self.committed.store(seqno + 1, Ordering::Release);
        *last = applied;
        Ok(())
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.deferred.load(Ordering::Relaxed)
    }

    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.tree.active_memtable().size() + self.sealed.lock().iter().map(|rows| rows.size()).sum::<u64>()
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
