//! Consistent read views of a generation, and their expiry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_tree::{AbstractTree, AnyTree, Guard, SeqNo};
use namespace::{Rows, RowsError};
use parking_lot::Mutex;

use super::generation::Generation;
use crate::rows::RowView;

/// The number of syncs after which a read view expires. For each sync, an open view pins a memtable and superseded
/// tables.
const VIEW_SYNCS: u64 = 3;

/// The open read views, keyed by their sequence number and a unique ID.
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
    expiry: Arc<Expiry>,
}

/// The tree panics at a read whose version it has dropped. So a view stays registered while a read is under way, and no
/// read begins after its end.
#[derive(Default)]
struct Expiry {
    has_ended: AtomicBool,
    reads: AtomicU64,
}

impl Views {
    /// The lowest sequence number at which any view reads.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.open.lock().keys().next().map(|(seqno, _)| *seqno)
    }

    /// Counts one sync, and expires the views that have been open for more than `VIEW_SYNCS` syncs.
    pub(super) fn end_old(&self) {
        let now = self.syncs.fetch_add(1, Ordering::Relaxed) + 1;
        self.open.lock().retain(|_, view| {
            let has_ended = now - view.since > VIEW_SYNCS;
            view.expiry.has_ended.store(has_ended, Ordering::SeqCst);
            !has_ended || view.expiry.reads.load(Ordering::SeqCst) > 0
        });
    }
}

/// A consistent read view of the rows as of one batch.
pub struct LsmView {
    rows: Arc<Generation>,
    key: (u64, u64),
    expiry: Arc<Expiry>,
    rows_read: AtomicU64,
}

impl LsmView {
    /// Opens a read view of the rows as of the last batch.
    pub(super) fn open(rows: &Arc<Generation>) -> LsmView {
        let number = rows.views.next.fetch_add(1, Ordering::Relaxed);
        let expiry = Arc::<Expiry>::default();
        let mut open = rows.views.open.lock();
        // Read `committed` under the lock, so that a watermark computed before this view is registered cannot exceed
        // the view's sequence number.
        let key = (rows.committed(), number);
        let since = rows.views.syncs.load(Ordering::Relaxed);
        open.insert(key, OpenView { since, expiry: Arc::clone(&expiry) });
        drop(open);
        LsmView { rows: Arc::clone(rows), key, expiry, rows_read: AtomicU64::new(0) }
    }

    /// Calls `read` with the tree and this view's sequence number, unless the view has expired. An iterator that it
    /// creates pins its own tables.
    pub(super) fn read<T>(&self, read: impl FnOnce(&AnyTree, SeqNo) -> T) -> Result<T, RowsError> {
        self.expiry.reads.fetch_add(1, Ordering::SeqCst);
        let result = self.check().map(|()| read(&self.rows.tree, self.key.0));
        self.expiry.reads.fetch_sub(1, Ordering::SeqCst);
        result
    }

    fn check(&self) -> Result<(), RowsError> {
        if self.is_ended() {
            return Err(RowsError(format!(
                "the read view is stale after {VIEW_SYNCS} syncs of the metadata store"
            )));
        }
        Ok(())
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
        let value = self.read(|tree, seqno| tree.get(key, seqno))?.map_err(unreadable)?;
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
        let mut range = self.read(|tree, seqno| tree.range(from..to, seqno, None))?;
        while let Some(row) = if backward { range.next_back() } else { range.next() } {
            let (key, value) = row.into_inner().map_err(unreadable)?;
            self.rows_read.fetch_add(1, Ordering::Relaxed);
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
        self.expiry.has_ended.load(Ordering::SeqCst)
    }
}
