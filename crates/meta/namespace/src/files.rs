//! Which files use which extents.

use types::{ExtentId, Ino, VolumeId};

use crate::keys::{self, kind};
use crate::row;
use crate::row::data::{Map, MapData};
use crate::rows::{Rows, RowsError};
use crate::snapshots::layered::Layered;

/// Calls `each` with the inode, the extent and the length of every file range that is stored in an extent, in inode
/// order, until it returns `false`. This includes truncated ranges that are not reclaimed yet.
///
/// # Errors
/// A row cannot be read or decoded.
pub fn maps(
    rows: &dyn Rows,
    volume: VolumeId,
    each: &mut dyn FnMut(Ino, ExtentId, u64) -> bool,
) -> Result<(), RowsError> {
    let prefix = keys::prefix(volume, kind::MAP);
    row::scan(
        &Layered::present(rows, volume)?,
        &prefix,
        &keys::after(&prefix),
        false,
        &mut |key, map: Map| match map.data {
            MapData::Extent { id, .. } => each(keys::map_ino(key), id, map.len),
            MapData::Unwritten => true,
        },
    )
}
