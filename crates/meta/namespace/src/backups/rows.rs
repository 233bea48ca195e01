//! `a`: the rows of protected backups. They lie among the cluster's rows, so that a release finds them without visiting volumes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use types::{ExtentId, VolumeId};

use crate::keys::{self, KeyReader, kind};
use crate::row;
use crate::rows::{Rows, RowsError};
use crate::wire::{wire_enum, wire_struct};

/// The first byte of a key after the kind.
pub(crate) mod class {
    pub(crate) const TOTALS: u8 = 0;
    /// By backup: a [`BackupState`](super::BackupState).
    pub(crate) const BACKUP: u8 = 1;
    /// By backup, volume and session: the counter from which the backup names no extent of the session.
    pub(crate) const MARK: u8 = 2;
    /// By backup and extent: the bytes that the hold counts for.
    pub(crate) const HOLD: u8 = 3;
}

/// The bytes of an extent's ID that name its volume and session.
const SESSION_BYTES: usize = 10;

/// What commits and rewrites need to know, in one small row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Totals {
    /// The highest number that was ever opened.
    pub(crate) last: u64,
    /// The newest backup that is not released, or 0.
    pub(crate) newest: u64,
    /// How many backups are open.
    pub(crate) open: u32,
    /// The sum over all holds.
    pub(crate) bytes: u64,
    pub(crate) limit: u64,
}
wire_struct!(Totals { last, newest, open, bytes, limit });

/// The state of a backup in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupState {
    /// Its rows may not have been read yet.
    Open,
    /// It was taken.
    Closed,
    /// It is no longer protected, but still has holds or marks.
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

/// The mark of the session that wrote `id`.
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

/// The rest of a key in words.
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
