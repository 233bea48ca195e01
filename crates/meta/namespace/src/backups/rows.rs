//! The rows of protected backups (`a`). They are cluster-wide rows, so that a release finds them without visiting each
//! volume.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use types::{ExtentId, VolumeId};

use crate::keys::{self, KeyReader, kind};
use crate::row;
use crate::rows::{Rows, RowsError};
use crate::wire::{wire_enum, wire_struct};

/// Classes of backup rows: the byte that follows the kind in their keys.
pub(crate) mod class {
    pub(crate) const TOTALS: u8 = 0;
    /// A [`BackupState`](super::BackupState), keyed by backup number.
    pub(crate) const BACKUP: u8 = 1;
    /// A mark, keyed by backup, volume and session. The backup refers to no extent of that session with this counter or
    /// a higher one.
    pub(crate) const MARK: u8 = 2;
    /// A hold, keyed by backup and extent. Its value is the disk space that the extent takes.
    pub(crate) const HOLD: u8 = 3;
}

/// The length of the part of an extent ID that identifies its volume and session.
const SESSION_BYTES: usize = 10;

/// A summary of all protected backups in one small row, which commits and rewrites read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Totals {
    /// The highest backup number that was ever opened.
    pub(crate) last: u64,
    /// The newest backup that is not released, or 0.
    pub(crate) newest: u64,
    /// How many backups are open.
    pub(crate) open: u32,
    /// The bytes of all holds.
    pub(crate) bytes: u64,
    pub(crate) limit: u64,
}
wire_struct!(Totals { last, newest, open, bytes, limit });

/// The state of a backup in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupState {
    /// The backup is in progress, and its rows may not have been read yet.
    Open,
    /// The backup's rows have been read.
    Closed,
    /// The backup is no longer protected, but still has holds or marks to process.
    Released,
}
wire_enum!(BackupState {
    1 => Open,
    2 => Closed,
    3 => Released,
});

pub(crate) fn prefix(class: u8) -> Vec<u8> {
    keys::with(keys::CLUSTER, kind::BACKUP, &[&[class]])
}

pub(crate) fn totals_key() -> Vec<u8> {
    prefix(class::TOTALS)
}

/// The prefix of one backup's rows of a class.
pub(crate) fn of_backup(class: u8, number: u64) -> Vec<u8> {
    keys::with(keys::CLUSTER, kind::BACKUP, &[&[class], &number.to_be_bytes()])
}

pub(crate) fn backup_key(number: u64) -> Vec<u8> {
    of_backup(class::BACKUP, number)
}

/// The key of a backup's mark for the session that wrote `id`.
pub(crate) fn mark_key(number: u64, id: ExtentId) -> Vec<u8> {
    [&of_backup(class::MARK, number)[..], &id.to_bytes()[..SESSION_BYTES]].concat()
}

/// The key of the same session's mark for another backup.
pub(crate) fn mark_key_for(number: u64, mark: &[u8]) -> Vec<u8> {
    [&of_backup(class::MARK, number)[..], &mark[mark.len().saturating_sub(SESSION_BYTES)..]].concat()
}

/// The prefix of the extent rows of the session that wrote `id`.
pub(crate) fn extents_of_session(id: ExtentId) -> Vec<u8> {
    keys::with(id.volume, kind::EXTENT, &[&id.to_bytes()[..SESSION_BYTES]])
}

pub(crate) fn hold_key(number: u64, id: ExtentId) -> Vec<u8> {
    [&of_backup(class::HOLD, number)[..], &id.to_bytes()].concat()
}

/// The prefix of one backup's holds on the extents of a volume.
pub(crate) fn holds_in(number: u64, volume: VolumeId) -> Vec<u8> {
    [&of_backup(class::HOLD, number)[..], &volume.0.to_be_bytes()].concat()
}

/// The extent in the key of a hold.
pub(crate) fn held_extent(key: &[u8]) -> Option<ExtentId> {
    key.last_chunk().map(ExtentId::from_bytes)
}

pub(crate) fn totals(rows: &dyn Rows) -> Result<Totals, RowsError> {
    Ok(row::get(rows, &totals_key())?.unwrap_or_default())
}

pub(crate) fn state(rows: &dyn Rows, number: u64) -> Result<Option<BackupState>, RowsError> {
    row::get(rows, &backup_key(number))
}

/// Describes the key of a backup row as text. `rest` is the part after the kind.
pub(crate) fn key_name(rest: &mut KeyReader<'_>) -> Option<String> {
    Some(match rest.byte()? {
        class::TOTALS => "backups".to_string(),
        class::BACKUP => format!("backup {}", rest.u64()?),
        class::MARK => {
            let (number, volume) = (rest.u64()?, rest.u32()?);
            let session = <[u8; 6]>::try_from(rest.rest()).ok()?;
            let session = session.iter().fold(0, |session, byte| session << 8 | u64::from(*byte));
            format!("backup {number} mark in volume {volume} session {session}")
        }
        class::HOLD => format!("backup {} hold on {}", rest.u64()?, rest.extent()?),
        _ => return None,
    })
}
