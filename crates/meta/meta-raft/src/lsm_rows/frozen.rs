//! A long-lived snapshot of the rows, for one reader: what another replica or a backup gets.

use std::sync::Arc;

use lsm_tree::{AbstractTree, Guard, IterGuardImpl};
use namespace::RowsError;

use super::generation::{Generation, unreadable};
use crate::rows::{Applied, Row, RowView};

type Tables = Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>;

/// Rows as they were after one batch, once through, in key order.
///
/// Unlike a view it never expires: it pins the tables of its moment, and one memtable. The tables stay on the disk
/// until it is dropped, so it is for one reader at a time, which has to finish.
pub struct FrozenRows {
    rows: Tables,
    /// Keeps their folder.
    _of: Arc<Generation>,
}

impl Iterator for FrozenRows {
    type Item = Result<Row, RowsError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.rows.next()?.into_inner().map_err(unreadable);
        Some(row.map(|(key, value)| (key.to_vec(), value.to_vec())))
    }
}

/// The rows of `from..to` after the last batch, and how far they are.
pub(super) fn freeze(
    of: &Arc<Generation>,
    from: &[u8],
    to: &[u8],
) -> Result<(Applied, FrozenRows), RowsError> {
    loop {
        let view = Generation::view(of);
        let applied = Applied::read(&view);
        // It takes what it needs of the tree here; the view is needed only until then.
        let rows = of.tree.range(from..to, view.key.0, None);
        if !view.is_ended() {
            return Ok((applied?, FrozenRows { rows, _of: Arc::clone(of) }));
        }
    }
}
