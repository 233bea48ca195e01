//! A long-lived snapshot of the rows for a single reader, such as a transfer to another replica or a backup.

use std::sync::Arc;

use lsm_tree::{AbstractTree, Guard, IterGuardImpl};
use namespace::RowsError;

use super::generation::{Generation, unreadable};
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
        let view = Generation::view(of);
        let applied = Applied::read(&view);
        // The iterator pins its tables when it is created. The view protects them only until then.
        let rows = of.tree.range(from..to, view.key.0, None);
        if !view.is_ended() {
            return Ok((applied?, FrozenRows { rows, _of: Arc::clone(of) }));
        }
    }
}
