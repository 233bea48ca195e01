//! Limits on the metadata of one volume, so that it cannot fill the store that all volumes share.
//!
//! A volume has two limits, both derived from its size: one on inodes, and one on *attribute bytes*, which are its extended
//! attributes, symlink targets and additional hard links. Only a command that adds to either can be refused.
//!
//! An exclusive mount enforces the limits when it predicts a command. The service never refuses a predicted command. It
//! enforces the limits on all others, and stores the attribute bytes, from feature level 1 on: release 0.1 does neither,
//! and all replicas must compute the same rows.
//!
//! Attribute bytes from before level 1 are not counted, so the stored count is at most the true one.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Feature, VolumeId};

use crate::keys::{self, kind};
use crate::query::{Query, VolumeInfo};
use crate::row;
use crate::row::project::UNLIMITED;
use crate::row::volume::{AttributeBytes, Volume};
use crate::rows::RowsError;
use crate::tx::{Outcome, Tx};

/// Smaller volumes have the limits of this size.
const SIZE_MIN: u64 = 64 << 20;

/// A volume may have one inode for every this many bytes of its size.
const BYTES_PER_INODE: u64 = 512;

/// The attribute bytes that are charged for the key and header of a row.
const ROW: u64 = 32;

/// The charge for each name of a file after the first. It ignores the name's length, so that a rename is never refused.
pub(crate) const LINK: u64 = 256;

/// The charge for an extended attribute or a symlink target of `len` bytes.
pub(crate) fn of_row(len: usize) -> u64 {
    ROW + len as u64
}

/// The inode limit of a volume. An explicit inode quota replaces the limit derived from the size, even if it is higher.
pub(crate) fn inode_limit(size: u64, quota: u64) -> u64 {
    if quota == UNLIMITED { size.max(SIZE_MIN) / BYTES_PER_INODE } else { quota }
}

pub(crate) fn attribute_limit(size: u64) -> u64 {
    size.max(SIZE_MIN) / 2
}

impl VolumeInfo {
    /// The most inodes that the volume may have: its inode quota, or else the limit that follows from its size.
    pub fn inode_limit(&self) -> u64 {
        inode_limit(self.limit, self.limit_inodes)
    }

    /// The most bytes of extended attributes, symlink targets and hard links that the volume may have.
    pub fn attribute_limit(&self) -> u64 {
        attribute_limit(self.limit)
    }
}

/// Asks for the row that [`attribute_bytes`] reads.
pub fn attribute_bytes_of(volume: VolumeId) -> Query {
    Query::RowsAt { keys: vec![key(volume)] }
}

/// The bytes that count toward [`VolumeInfo::attribute_limit`], from the answer to [`attribute_bytes_of`].
///
/// # Errors
/// The row is damaged.
pub fn attribute_bytes(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<u64, RowsError> {
    rows.first().map_or(Ok(0), |(key, value)| row::parse(key, value).map(|AttributeBytes { bytes }| bytes))
}

/// The query for [`volume_size`].
pub fn volume_size_of(volume: VolumeId) -> Query {
    Query::RowsAt { keys: vec![keys::volume(volume)] }
}

/// A volume's size regardless of its quota, from the answer to [`volume_size_of`]. `None` if there is no such volume.
///
/// # Errors
/// The row is damaged.
pub fn volume_size(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Option<u64>, RowsError> {
    rows.first().map(|(key, value)| row::parse(key, value).map(|volume: Volume| volume.limit)).transpose()
}

pub(crate) fn key(volume: VolumeId) -> Vec<u8> {
    keys::prefix(volume, kind::ATTRIBUTE_BYTES)
}

/// How many more inodes a volume may have.
pub(crate) fn inodes_left(volume: &Volume) -> u64 {
    inode_limit(volume.most_bytes(), volume.quota_inodes).saturating_sub(volume.inodes)
}

/// `ENOSPC` if the inode that was just added exceeds the volume's limit.
pub(crate) fn check_inodes(tx: &Tx<'_, '_>) -> Outcome<()> {
    let (inodes, quota) = (tx.volume.inodes, tx.volume.quota_inodes);
    let exceeds = !tx.answered && inodes > inode_limit(tx.volume.most_bytes(), quota);
    if exceeds && (inodes > quota || tx.has(Feature::MetadataLimits)?) {
        Err(Errno::ENOSPC.into())
    } else {
        Ok(())
    }
}

/// Stores the net change of a command's attribute bytes. `ENOSPC` if they grow beyond the volume's limit.
pub(crate) fn store(tx: &mut Tx<'_, '_>) -> Outcome<()> {
    let (added, removed) = (tx.attributes_added, tx.attributes_removed);
    if added == removed || !tx.has(Feature::MetadataLimits)? {
        return Ok(());
    }
    let key = key(tx.id);
    let before = tx.get::<AttributeBytes>(&key)?.map_or(0, |row| row.bytes);
    let bytes = before.saturating_add(added).saturating_sub(removed);
    if added > removed && !tx.answered && bytes > attribute_limit(tx.volume.most_bytes()) {
        return Err(Errno::ENOSPC.into());
    }
    tx.put(key, &AttributeBytes { bytes });
    Ok(())
}
