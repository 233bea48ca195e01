//! The current location of an extent, for a mount whose row may be stale. Mounts may not send `Query::ExtentRows`, which spans
//! volumes, so they read the stored row.

use alloc::vec;
use alloc::vec::Vec;
use types::ExtentId;

use crate::query::{ExtentRow, Packed, Query};
use crate::row::data::{Extent, Member, Role};
use crate::rows::RowsError;
use crate::{keys, row};

/// The query for the stored row of an extent.
pub fn row_of_extent(id: ExtentId) -> Query {
    Query::RowsAt { keys: vec![keys::extent(id)] }
}

/// What the row of an extent says about where to read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Located {
    /// No file refers to the extent any more.
    Freed,
    /// Its own fragments, or the bucket.
    At(ExtentRow),
    /// It is a member. Read the row of its carrier, and join the two with [`ExtentRow::packed_into`].
    InCarrier(ExtentRow, Packed),
}

/// The extent in the answer to [`row_of_extent`].
///
/// # Errors
/// A row that cannot be decoded.
pub fn locate(id: ExtentId, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Located, RowsError> {
    let Some((key, value)) = rows.first() else { return Ok(Located::Freed) };
    let extent: Extent = row::parse(key, value)?;
    Ok(match extent.role {
        Role::Member(Member { carrier, offset, kept, .. }) if extent.live > 0 => {
            Located::InCarrier(extent.row(id), Packed { carrier, offset, kept })
        }
        Role::Plain | Role::Carrier if extent.refs > 0 => Located::At(extent.row(id)),
        _ => Located::Freed,
    })
}

/// The volume of the extent, if the query is a [`row_of_extent`].
pub fn volume_of_extent_query(query: &Query) -> Option<types::VolumeId> {
    let Query::RowsAt { keys } = query else { return None };
    let id = keys::extent_of(keys.first()?)?;
    (*query == row_of_extent(id)).then_some(id.volume)
}
