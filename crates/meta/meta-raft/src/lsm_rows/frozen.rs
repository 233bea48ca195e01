//! A long-lived snapshot of the rows for a single reader, such as a transfer to another replica or a backup.

use std::sync::Arc;

use lsm_tree::{AbstractTree, Guard, IterGuardImpl};
use namespace::RowsError;

use super::generation::Generation;
use super::view::{LsmView, unreadable};
use crate::rows::{Applied, Row, RowView};

type Tables = Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>;

/// A single-pass iterator, in key order, over the rows as of one batch.
///
/// Unlike a read view, it never expires. It pins one memtable and the table files that existed when it was created.
/// Those files use disk space until it is dropped, so use one at a time and finish promptly.
pub struct FrozenRows {
    rows: Tables,
    /// Keeps the generation's directory from being deleted.
    _of: Arc<Generation>,
}

impl Iterator for FrozenRows {
    type Item = Result<Row, RowsError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.rows.next()?.into_inner().map_err(unreadable);
        Some(row.map(|(key, value)| (key.to_vec(), value.to_vec())))
    }
}

/// Returns the applied log position and an iterator over the keys `from..to`, both as of the last batch.
pub(super) fn freeze(
    of: &Arc<Generation>,
    from: &[u8],
    to: &[u8],
) -> Result<(Applied, FrozenRows), RowsError> {
    loop {
        let view = LsmView::open(of);
        let frozen = Applied::read(&view).and_then(|applied| {
            let rows = view.read(|tree, seqno| tree.range(from..to, seqno, None))?;
            Ok((applied, FrozenRows { rows, _of: Arc::clone(of) }))
        });
        if frozen.is_ok() || !view.is_ended() {
            return frozen;
        }
    }
}
