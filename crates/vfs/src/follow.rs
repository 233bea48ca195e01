//! Reads of extents that may have been moved or freed since their file's map was read.

use std::ops::Range;

use extents::{CurrentRow, Extents, ReadExtentError};
use meta_client::Session;
use namespace::{Answer, ExtentRow, live_extent, row_of_extent};
use types::ExtentId;

/// Reads a range of an extent, wherever it is stored by now. After [`ReadExtentError::Freed`], the caller must read the file's
/// map again. Dropping the future is safe.
pub(crate) async fn read_extent(
    extents: &Extents,
    session: &Session,
    row: &ExtentRow,
    range: Range<u32>,
) -> Result<Vec<u8>, ReadExtentError> {
    // On the heap, because few reads need it.
    extents.read_following(row, range, || Box::pin(current_row(session, row.id))).await
}

pub(crate) async fn current_row(session: &Session, id: ExtentId) -> CurrentRow {
    let Ok(Answer::Rows(rows)) = session.read(row_of_extent(id)).await else { return CurrentRow::Unknown };
    match live_extent(id, &rows) {
        Ok(Some(row)) => CurrentRow::Live(row),
        Ok(None) => CurrentRow::Freed,
        Err(_) => CurrentRow::Unknown,
    }
}
