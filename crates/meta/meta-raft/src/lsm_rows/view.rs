//! Consistent read views of a generation.
//!
//! The tree keeps its version from the time of the oldest view, and every later version with its memtable. A view that stays open
//! would so use ever more memory. After a few syncs it is therefore *detached*: it takes its own version along, and the tree
//! forgets it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lsm_tree::{AbstractTree, AnyTree, Guard, KvPair, SeqNo, Tree};
use namespace::{Rows, RowsError};
use parking_lot::{Mutex, RwLock};

use super::generation::Generation;

/// The number of syncs after which a read view is detached.
const VIEW_SYNCS: u64 = 3;

/// The rows of a key range. It pins the memtables and tables that it reads.
pub(super) type RowRange = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<KvPair>> + Send>;

/// Reads key ranges from one version of the tree, whose type lsm-tree does not export.
type Detached = Box<dyn Fn(&[u8], &[u8]) -> RowRange + Send + Sync>;

/// The views that read through the tree, keyed by their sequence number and a unique ID.
#[derive(Default)]
pub(super) struct Views {
    open: Mutex<BTreeMap<(u64, u64), OpenView>>,
    next: AtomicU64,
    syncs: AtomicU64,
    /// The rows that closed views have read.
    pub(super) rows_read: AtomicU64,
}

struct OpenView {
    since: u64,
    detached: Arc<RwLock<Option<Detached>>>,
}

impl Views {
    /// The lowest sequence number at which any view reads through the tree.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.open.lock().keys().next().map(|(seqno, _)| *seqno)
    }

    /// Counts one sync, and detaches the views that have been open for more than `VIEW_SYNCS` syncs.
    pub(super) fn detach_old(&self, tree: &AnyTree) {
        let now = self.syncs.fetch_add(1, Ordering::Relaxed) + 1;
        let old: Vec<_> = (self.open.lock().iter())
            .filter(|(_, view)| now - view.since > VIEW_SYNCS)
            .map(|(key, view)| (*key, Arc::clone(&view.detached), detach(tree, key.0)))
            .collect();
        for (key, slot, detached) in old {
            // The tree panics at a read whose version it has dropped, so this waits for a read that is under way.
            *slot.write() = Some(detached);
            self.open.lock().remove(&key);
        }
    }
}

/// The view at `seqno` must be registered.
fn detach(tree: &AnyTree, seqno: SeqNo) -> Detached {
    let version = tree.get_version_history_lock().get_version_for_snapshot(seqno);
    Box::new(move |from, to| {
        let rows = Tree::create_internal_range(version.clone(), &(from.to_vec()..to.to_vec()), seqno, None);
        Box::new(rows.map(|row| row.map(|row| (row.key.user_key, row.value))))
    })
}

/// A consistent read view of the rows as of one batch. It pins the tables of that time, so it should be short-lived.
pub struct LsmView {
    key: (u64, u64),
    detached: Arc<RwLock<Option<Detached>>>,
    rows_read: AtomicU64,
    /// Dropped last, because it may delete the directory of the tables.
    rows: Arc<Generation>,
}

impl LsmView {
    /// Opens a read view of the rows as of the last batch.
    pub(super) fn open(rows: &Arc<Generation>) -> LsmView {
        let number = rows.views.next.fetch_add(1, Ordering::Relaxed);
        let detached = Arc::default();
        let mut open = rows.views.open.lock();
        // Read `committed` under the lock, so that a watermark computed before this view is registered cannot exceed
        // the view's sequence number.
        let key = (rows.committed(), number);
        let since = rows.views.syncs.load(Ordering::Relaxed);
        open.insert(key, OpenView { since, detached: Arc::clone(&detached) });
        drop(open);
        LsmView { rows: Arc::clone(rows), key, detached, rows_read: AtomicU64::new(0) }
    }

    /// The rows with the keys `from..to`.
    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> RowRange {
        match &*self.detached.read() {
            Some(range) => range(from, to),
            None => Box::new(self.rows.tree.range(from..to, self.key.0, None).map(Guard::into_inner)),
        }
    }
}

impl Drop for LsmView {
    fn drop(&mut self) {
        self.rows.views.open.lock().remove(&self.key);
        self.rows.views.rows_read.fetch_add(*self.rows_read.get_mut(), Ordering::Relaxed);
    }
}

pub(super) fn unreadable(error: lsm_tree::Error) -> RowsError {
    RowsError(format!("cannot read the metadata store: {error}"))
}

impl Rows for LsmView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.rows_read.fetch_add(1, Ordering::Relaxed);
        let value = match &*self.detached.read() {
            Some(range) => range(key, &[key, &[0]].concat()).next().map(|row| Ok(row?.1)).transpose(),
            None => self.rows.tree.get(key, self.key.0),
        };
        Ok(value.map_err(unreadable)?.map(|value| value.to_vec()))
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
        let mut range = self.range(from, to);
        while let Some(row) = if backward { range.next_back() } else { range.next() } {
            let (key, value) = row.map_err(unreadable)?;
            self.rows_read.fetch_add(1, Ordering::Relaxed);
            if !each(&key, &value) {
                break;
            }
        }
        Ok(())
    }
}
