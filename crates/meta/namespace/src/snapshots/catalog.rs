//! The catalog: a volume's lineage row and snapshot rows, and the count of clones that keeps a deleted snapshot alive.

use alloc::format;
use alloc::vec::Vec;
use types::{Errno, Feature, VolumeId};

use super::SnapshotId;
use super::keys::{self, entry};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::row;
use crate::row::snapshot::{Lineage, Pruning, Snapshot};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

pub(crate) fn lineage(rows: &dyn Rows, volume: VolumeId) -> Result<Option<Lineage>, RowsError> {
    row::get(rows, &keys::catalog(volume, entry::LINEAGE))
}

/// Reads the lineage of a volume that must have one. A missing row is corruption.
pub(crate) fn known_lineage(rows: &dyn Rows, volume: VolumeId) -> Result<Lineage, RowsError> {
    lineage(rows, volume)?.ok_or_else(|| RowsError(format!("volume {volume} has no lineage row")))
}

pub(crate) fn put_lineage(over: &mut Overlay<'_>, volume: VolumeId, lineage: &Lineage) {
    over.put(keys::catalog(volume, entry::LINEAGE), row::value(lineage));
}

/// All snapshots of a volume with their numbers, oldest first.
pub(crate) fn snapshots(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<(u64, Snapshot)>, RowsError> {
    let (prefix, mut all) = (keys::catalog(volume, entry::SNAPSHOT), Vec::new());
    row::scan(rows, &prefix, &crate::keys::after(&prefix), false, &mut |key, snapshot| {
        all.push((crate::keys::last_u64(key), snapshot));
        true
    })?;
    Ok(all)
}

/// The numbers of [`snapshots`].
pub(crate) fn numbers(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<u64>, RowsError> {
    crate::keys::numbers_under(rows, &keys::catalog(volume, entry::SNAPSHOT), usize::MAX)
}

/// Reads a snapshot's row. `ENOENT` if the snapshot does not exist or was deleted.
pub(crate) fn visible(rows: &dyn Rows, id: SnapshotId) -> Outcome<Snapshot> {
    let snapshot: Option<Snapshot> = row::get(rows, &keys::snapshot(id))?;
    Ok(snapshot.filter(|snapshot| !snapshot.is_deleted).ok_or(Errno::ENOENT)?)
}

/// The number and the progress of the oldest deleted snapshot whose row versions are still being pruned.
pub(crate) fn pruning(rows: &dyn Rows, volume: VolumeId) -> Result<Option<(u64, Pruning)>, RowsError> {
    let (prefix, mut first) = (keys::catalog(volume, entry::PRUNING), None);
    row::scan(rows, &prefix, &crate::keys::after(&prefix), false, &mut |key, pruning| {
        first = Some((crate::keys::last_u64(key), pruning));
        false
    })?;
    Ok(first)
}

/// Stores a snapshot's row. If the snapshot is deleted and no clone reads it, removes the row instead and queues its
/// pruning. Returns whether it was removed.
pub(crate) fn store(over: &mut Overlay<'_>, id: SnapshotId, snapshot: &Snapshot) -> Result<bool, RowsError> {
    let is_held = snapshot.clones > 0 && !planted_bugs::is(planted_bugs::Bug::CloneHoldsNothing);
    if !snapshot.is_deleted || is_held {
        over.put(keys::snapshot(id), row::value(snapshot));
        return Ok(false);
    }
    over.delete(keys::snapshot(id));
    over.put(keys::pruning(id), row::value(&Pruning { cursor: Vec::new() }));
    let (left, mut lineage) = (numbers(over, id.volume)?, known_lineage(over, id.volume)?);
    (lineage.oldest, lineage.newest) =
        (left.first().copied().unwrap_or(0), left.last().copied().unwrap_or(0));
    put_lineage(over, id.volume, &lineage);
    Ok(true)
}

/// Deletes a snapshot that a replication or a backup plan no longer holds. `EAGAIN` while a rollback restores it,
/// because that could not finish without it.
pub(crate) fn free(over: &mut Overlay<'_>, id: SnapshotId) -> Outcome<()> {
    let Some(snapshot) = row::get::<Snapshot>(over, &keys::snapshot(id))? else { return Ok(()) };
    let is_restored =
        known_lineage(over, id.volume)?.rollback.is_some_and(|rollback| rollback.to == id.number);
    if is_restored && has_feature(over, Feature::RollbackHolds)? {
        return Err(Errno::EAGAIN.into());
    }
    store(over, id, &Snapshot { is_deleted: true, ..snapshot })?;
    Ok(())
}

/// Decrements a snapshot's count of clones. Returns the snapshot's volume if that has rows to prune now.
pub(crate) fn release(over: &mut Overlay<'_>, id: SnapshotId) -> Result<Option<VolumeId>, RowsError> {
    let lost =
        || RowsError(format!("snapshot {} of volume {} is gone, but has a clone", id.number, id.volume));
    let mut snapshot: Snapshot = row::get(over, &keys::snapshot(id))?.ok_or_else(lost)?;
    snapshot.clones = snapshot.clones.saturating_sub(1);
    Ok(store(over, id, &snapshot)?.then_some(id.volume))
}
