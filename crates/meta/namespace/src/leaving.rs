//! Counts the space that will be freed: deleted files that wait for reclaim, dead extents, dead bytes, and the trash.

use alloc::vec::Vec;
use types::{ExtentId, Ino, VolumeId};

use crate::keys::{self, class};
use crate::packing::rows::{FILL_PARTS, Totals};
use crate::query::VolumeInfo;
use crate::row;
use crate::row::Empty;
use crate::row::data::Extent;
use crate::row::inode::Inode;
use crate::rows::{Rows, RowsError};
use crate::snapshots::trash;
use crate::{backups, packing};

/// The most deleted files, and the most dead extents, that are counted. Reclaim keeps their numbers below this unless
/// very many are deleted at once.
const COUNTED_MAX: usize = 4096;

/// Fills in `leaving` and `dead` of `info`, and subtracts the inodes that wait for reclaim from its inode count.
pub(crate) fn count(rows: &dyn Rows, volume: VolumeId, info: VolumeInfo) -> Result<VolumeInfo, RowsError> {
    let (mut leaving, mut dead) = (0, trash::bytes(rows)? + repackable(rows, volume)?);
    let removed = items(rows, volume, class::INODE, |key| Some(Ino(keys::last_u64(key))))?;
    let inodes = info.inodes.saturating_sub(removed.len() as u64);
    for ino in removed {
        let inode: Option<Inode> = row::get(rows, &keys::inode(volume, ino))?;
        leaving += inode.map_or(0, |inode| inode.allocated);
    }
    let id = |key: &[u8]| key.last_chunk::<16>().map(ExtentId::from_bytes);
    for id in items(rows, volume, class::DEAD_EXTENT, id)? {
        let extent: Option<Extent> = row::get(rows, &keys::extent(id))?;
        dead +=
            extent.filter(|extent| !extent.is_offloaded()).map_or(0, |extent| u64::from(extent.stored_len));
    }
    Ok(VolumeInfo { leaving: leaving.min(info.used), dead, inodes, ..info })
}

/// The dead bytes that repacking frees when the disks are full, unless the limit on backup holds stops it.
fn repackable(rows: &dyn Rows, volume: VolumeId) -> Result<u64, RowsError> {
    let Some(Totals { space, .. }) = packing::rows::if_begun(rows, volume)? else { return Ok(0) };
    let backups = backups::rows::totals(rows)?;
    let is_stopped = backups.newest > 0 && backups.bytes >= backups.limit;
    Ok(if is_stopped { 0 } else { space.dead.saturating_sub(space.stored / u64::from(FILL_PARTS)) })
}

/// The IDs in the keys of one class of reclaim rows, as `named` extracts them; at most `COUNTED_MAX`.
fn items<T>(
    rows: &dyn Rows,
    volume: VolumeId,
    class: u8,
    named: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>, RowsError> {
    let prefix = keys::reclaim_class(volume, class);
    let mut found = Vec::new();
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, _: Empty| {
        found.extend(named(key));
        found.len() < COUNTED_MAX
    })?;
    Ok(found)
}
