//! The rows of replications, and the checks that keep other commands from disturbing them.

use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, VolumeId};

use super::{Point, Replication, Role, Stage, gaps, restore};
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::row;
use crate::row::snapshot::Snapshot;
use crate::rows::{Rows, RowsError};
use crate::snapshots::keys::entry;
use crate::snapshots::{self, SnapshotId, catalog};
use crate::tx::Outcome;
use crate::wire::wire_struct;

/// The row that makes a volume a member of a replication (`C` class 6).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Membership {
    pub(crate) replication: Vec<u8>,
    pub(crate) stage: Stage,
    /// The inode number of the transfer's staging directory. The stream uses only lower numbers.
    pub(crate) staging: Ino,
    /// The position within the stage.
    pub(crate) cursor: Vec<u8>,
}
wire_struct!(Membership { replication, stage, staging, cursor });

impl Membership {
    pub(super) fn enter(&mut self, stage: Stage) {
        (self.stage, self.cursor) = (stage, Vec::new());
    }
}

pub(crate) fn key(name: &[u8]) -> Vec<u8> {
    keys::with(keys::CLUSTER, kind::REPLICATION, &[name])
}

pub(crate) fn membership_key(volume: VolumeId) -> Vec<u8> {
    snapshots::keys::catalog(volume, entry::REPLICATED)
}

pub(super) fn membership(rows: &dyn Rows, volume: VolumeId) -> Outcome<Membership> {
    Ok(row::get(rows, &membership_key(volume))?.ok_or(Errno::ENOENT)?)
}

pub(super) fn put_membership(over: &mut Overlay<'_>, volume: VolumeId, membership: &Membership) {
    over.put(membership_key(volume), row::value(membership));
}

/// The replication that a volume belongs to.
pub(crate) fn of_volume(rows: &dyn Rows, volume: VolumeId) -> Result<Option<Replication>, RowsError> {
    let membership: Option<Membership> = row::get(rows, &membership_key(volume))?;
    membership.map_or(Ok(None), |membership| row::get(rows, &key(&membership.replication)))
}

pub(crate) fn is_replicated(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(rows.get(&membership_key(volume))?.is_some())
}

/// Whether replication forbids mounts and rollbacks of the volume.
pub(crate) fn is_standby(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(of_volume(rows, volume)?.is_some_and(|replication| replication.role != Role::Primary))
}

/// Whether the volume may contain a partial transfer, which no snapshot may capture.
pub(crate) fn is_incomplete(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(row::get::<Membership>(rows, &membership_key(volume))?.is_some_and(|row| row.stage != Stage::Idle))
}

/// Whether the volume still waits for its content: it is being restored, or is a secondary before its first transfer.
pub(crate) fn is_unfilled(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    let is_new =
        |state: Replication| state.role == Role::Secondary && state.base.is_none() && !state.is_resyncing;
    Ok(of_volume(rows, volume)?.is_some_and(is_new) || restore::is_running(rows, volume)?)
}

/// The numbers of the volume's snapshots that replication needs.
pub(crate) fn held_snapshots(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<u64>, RowsError> {
    let Some(replication) = of_volume(rows, volume)? else { return Ok(Vec::new()) };
    Ok(held(&replication).filter(|id| id.volume == volume).map(|id| id.number).collect())
}

/// All snapshots that a replication needs.
pub(crate) fn held(replication: &Replication) -> impl Iterator<Item = SnapshotId> {
    replication.points().flat_map(|point| snapshots_of(&replication.volumes, point))
}

pub(super) fn snapshots_of(volumes: &[VolumeId], point: &Point) -> impl Iterator<Item = SnapshotId> {
    volumes.iter().zip(&point.snapshots).map(|(&volume, &number)| SnapshotId { volume, number })
}

/// Takes a snapshot of each volume, and returns their numbers.
pub(crate) fn take_snapshots(
    over: &mut Overlay<'_>,
    time: Nanos,
    volumes: &[VolumeId],
    name: &str,
    is_flushed: bool,
) -> Outcome<Vec<u64>> {
    let take = |volume: &VolumeId| {
        if snapshots::change::has_snapshot(over, *volume, name.as_bytes())? {
            return Err(Errno::EEXIST.into());
        }
        Ok(snapshots::change::take(over, time, *volume, name.as_bytes(), is_flushed)?.newest)
    };
    volumes.iter().map(take).collect()
}

/// Replaces or deletes a replication's row, and deletes the snapshots that it no longer needs.
pub(super) fn replace(
    over: &mut Overlay<'_>,
    name: &[u8],
    old: &Replication,
    new: Option<&Replication>,
) -> Outcome<()> {
    match new {
        Some(new) if new == old => return Ok(()),
        Some(new) => over.put(key(name), row::value(new)),
        None => {
            over.delete(key(name));
            old.volumes.iter().for_each(|volume| over.delete(membership_key(*volume)));
        }
    }
    let released = old.points().filter(|point| new.is_none_or(|new| new.point(point.id).is_none()));
    for id in released.flat_map(|point| snapshots_of(&old.volumes, point)) {
        if let Some(snapshot) = row::get::<Snapshot>(over, &snapshots::keys::snapshot(id))?
            && !gaps::is_kept(&snapshot.name)
        {
            catalog::free(over, id)?;
        }
    }
    Ok(())
}
