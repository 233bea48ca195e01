//! The space of unlinked files that sessions still pin, for statfs(2) on shared mounts.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

use crate::keys::{self, kind};
use crate::query::Query;
use crate::row;
use crate::row::inode::Inode;
use crate::rows::RowsError;

/// The query for the rows that [`bytes_kept`] reads: two for each inode.
pub fn rows_of_orphans(volume: VolumeId, inos: &[Ino]) -> Query {
    let of = |ino: &Ino| [keys::inode(volume, *ino), keys::of_inode(volume, kind::PINNED, *ino)];
    Query::RowsAt { keys: inos.iter().flat_map(of).collect() }
}

/// The allocated bytes of the inodes in the answer to [`rows_of_orphans`] that are still pinned.
///
/// # Errors
/// A row cannot be decoded.
pub fn bytes_kept(volume: VolumeId, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<u64, RowsError> {
    let pinned = keys::prefix(volume, kind::PINNED);
    let (pins, inodes): (Vec<_>, Vec<_>) = rows.iter().partition(|(key, _)| key.starts_with(&pinned));
    let kept: BTreeSet<u64> = pins.iter().map(|(key, _)| keys::last_u64(key)).collect();
    let inodes = inodes.into_iter().filter(|(key, _)| kept.contains(&keys::last_u64(key)));
    inodes.map(|(key, value)| row::parse(key, value).map(|inode: Inode| inode.allocated)).sum()
}
