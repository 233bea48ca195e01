//! A long-lived snapshot of the rows for a single reader, such as a transfer to another replica or a backup.

use std::sync::Arc;

use namespace::RowsError;

use super::generation::Generation;
use super::view::{LsmView, RowRange, unreadable};
use crate::rows::{Applied, Row};

/// A single-pass iterator, in key order, over the rows as of one batch.
///
/// It pins one memtable and the table files that existed when it was created.
/// Those files use disk space until it is dropped, so use one at a time and finish promptly.
pub struct FrozenRows {
    rows: RowRange,
    /// Keeps the generation's directory from being deleted.
    _of: Arc<Generation>,
}

impl Iterator for FrozenRows {
    type Item = Result<Row, RowsError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.rows.next()?.map_err(unreadable);
        Some(row.map(|(key, value)| (key.to_vec(), value.to_vec())))
    }
}

/// Returns the applied log position and an iterator over the keys `from..to`, both as of the last batch.
pub(super) fn freeze(
    of: &Arc<Generation>,
    from: &[u8],
    to: &[u8],
) -> Result<(Applied, FrozenRows), RowsError> {
    let view = LsmView::open(of);
    Ok((Applied::read(&view)?, FrozenRows { rows: view.range(from, to), _of: Arc::clone(of) }))
}
