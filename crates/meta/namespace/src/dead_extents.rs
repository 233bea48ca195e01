//! Reads a volume's dead extents from a cursor on. [`Query::DeadExtents`] begins at the first one, and so passes the store's
//! tombstones of all that were dropped before. These queries read raw rows, which the replicas of every release serve.

use alloc::vec::Vec;
use types::{ExtentId, VolumeId};

use crate::keys::{self, class};
use crate::query::{ExtentRow, Query};
use crate::row;
use crate::row::data::Extent;
use crate::rows::RowsError;

/// The query for up to `max` entries in the list of dead extents, after the one of the extent `after`.
pub fn list(volume: VolumeId, after: Option<ExtentId>, max: u32) -> Query {
    let prefix = keys::reclaim_class(volume, class::DEAD_EXTENT);
    let to = keys::after(&prefix);
    Query::Rows { from: after.map_or(prefix, |id| [keys::dead_extent(id), [0].into()].concat()), to, max }
}

/// The extents in the answer to [`list`].
pub fn listed(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<ExtentId> {
    rows.iter().filter_map(|(key, _)| keys::extent_of(key)).collect()
}

/// The query for the stored rows of extents of one volume.
pub fn rows_of(ids: &[ExtentId]) -> Query {
    Query::RowsAt { keys: ids.iter().copied().map(keys::extent).collect() }
}

/// The extents in the answer to [`rows_of`] that nothing refers to.
///
/// # Errors
/// A row cannot be decoded.
pub fn decode(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<ExtentRow>, RowsError> {
    let mut dead = Vec::with_capacity(rows.len());
    for (key, value) in rows {
        let extent: Extent = row::parse(key, value)?;
        dead.extend(keys::extent_of(key).filter(|_| !extent.is_stored()).map(|id| extent.row(id)));
    }
    Ok(dead)
}
