//! The keys of the catalog, of old versions and of the index.

use alloc::vec::Vec;
use types::VolumeId;

use super::SnapshotId;
use crate::keys::{self, PREFIX, class, kind};

/// Classes of catalog rows: the byte that follows the kind in their keys.
pub(crate) mod entry {
    pub(crate) const LINEAGE: u8 = 1;
    pub(crate) const SNAPSHOT: u8 = 2;
    pub(crate) const PRUNING: u8 = 3;
    pub(crate) const RETENTION: u8 = 4;
    pub(crate) const TRASHED: u8 = 5;
    pub(crate) const REPLICATED: u8 = 6;
    pub(crate) const PLANNED: u8 = 7;
}

/// The row kinds that snapshots preserve, in key order.
pub(crate) const VERSIONED: [u8; 14] = [
    kind::DENTRY,
    kind::RECLAIM,
    kind::INODE,
    kind::MAP,
    kind::INLINE,
    kind::PINNED,
    kind::PARENT,
    kind::LOGGED,
    kind::PROJECT,
    kind::XATTR,
    kind::SYMLINK,
    kind::INTENT,
    kind::ACCOUNT,
    kind::SUSPENDED_QUOTA,
];

/// The *local key*: a key without its table and volume ID. It is the same in a clone and in its source.
pub(crate) fn local(key: &[u8]) -> &[u8] {
    key.get(PREFIX - 1..).unwrap_or_default()
}

/// The reverse of [`local`].
pub(crate) fn in_volume(volume: VolumeId, local: &[u8]) -> Vec<u8> {
    let mut key = keys::prefix(volume, 0);
    key.pop();
    key.extend_from_slice(local);
    key
}

/// Whether the row with this local key has versions.
pub(crate) fn is_versioned(local: &[u8]) -> bool {
    match local {
        [kind::RECLAIM, class, ..] => matches!(*class, class::INODE | class::TAIL | class::UNVISITED),
        [kind, ..] => VERSIONED.contains(kind),
        [] => false,
    }
}

/// Whether a range of local keys lies within one kind, and may contain rows with versions.
pub(crate) fn is_versioned_range(from: &[u8], to: &[u8]) -> bool {
    let Some(kind) = from.first().filter(|kind| VERSIONED.contains(kind)) else { return false };
    let is_unversioned = *kind == kind::RECLAIM
        && from >= &[kind::RECLAIM, class::SESSION][..]
        && to <= &[kind::RECLAIM, class::UNVISITED][..];
    !to.is_empty() && to <= &[kind + 1][..] && !is_unversioned
}

/// The key of a catalog row of this class. If the class has several rows, it is their common prefix.
pub(crate) fn catalog(volume: VolumeId, entry: u8) -> Vec<u8> {
    keys::with(volume, kind::CATALOG, &[&[entry]])
}

pub(crate) fn snapshot(id: SnapshotId) -> Vec<u8> {
    keys::with(id.volume, kind::CATALOG, &[&[entry::SNAPSHOT], &id.number.to_be_bytes()])
}

pub(crate) fn pruning(id: SnapshotId) -> Vec<u8> {
    keys::with(id.volume, kind::CATALOG, &[&[entry::PRUNING], &id.number.to_be_bytes()])
}

/// The key of an old row version in the history. A zero byte ends the local key. No name contains one, so versions sort
/// like their rows.
pub(crate) fn version(volume: VolumeId, local: &[u8], died: u64) -> Vec<u8> {
    keys::with(volume, kind::HISTORY, &[local, &[0], &died.to_be_bytes()])
}

/// The reverse of [`version`].
pub(crate) fn of_version(key: &[u8]) -> Option<(&[u8], u64)> {
    let (rest, died) = key.get(PREFIX..)?.split_last_chunk::<8>()?;
    Some((rest.strip_suffix(&[0])?, u64::from_be_bytes(*died)))
}

/// The key of the index entry that says that a version of a row was born or died with this snapshot number.
pub(crate) fn indexed(volume: VolumeId, local: &[u8], number: u64) -> Vec<u8> {
    keys::with(volume, kind::INDEX, &[&local[..1], &number.to_be_bytes(), &local[1..]])
}

/// The reverse of [`indexed`].
pub(crate) fn of_indexed(key: &[u8]) -> Option<(Vec<u8>, u64)> {
    let (kind, rest) = key.get(PREFIX..)?.split_first()?;
    let (number, rest) = rest.split_first_chunk::<8>()?;
    Some(([&[*kind], rest].concat(), u64::from_be_bytes(*number)))
}
