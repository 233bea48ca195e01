//! The current location of an extent, for a mount whose row may be stale. Mounts may not send `Query::ExtentRows`, which spans
//! volumes, so they read the stored row.

use alloc::vec;
use alloc::vec::Vec;
use types::ExtentId;

use crate::query::{ExtentRow, Query};
use crate::row::data::Extent;
use crate::rows::RowsError;
use crate::{keys, row};

/// The query for the stored row of an extent.
pub fn row_of_extent(id: ExtentId) -> Query {
    Query::RowsAt { keys: vec![keys::extent(id)] }
}

/// The extent in the answer to [`row_of_extent`]; `None` if no file refers to it any more.
///
/// # Errors
/// A row that cannot be decoded.
pub fn live_extent(id: ExtentId, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Option<ExtentRow>, RowsError> {
    let Some((key, value)) = rows.first() else { return Ok(None) };
    let extent: Extent = row::parse(key, value)?;
    Ok((extent.refs > 0).then(|| extent.row(id)))
}

/// The volume of the extent, if the query is a [`row_of_extent`].
pub fn volume_of_extent_query(query: &Query) -> Option<types::VolumeId> {
    let Query::RowsAt { keys } = query else { return None };
    let id = keys::extent_of(keys.first()?)?;
    (*query == row_of_extent(id)).then_some(id.volume)
}
