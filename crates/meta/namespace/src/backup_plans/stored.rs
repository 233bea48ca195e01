//! The rows of plans: one for each plan (`i`), and one for each of its volumes (`C` class 7).

use alloc::vec::Vec;
use types::VolumeId;

use super::{Plan, PlanId};
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::row;
use crate::rows::{Rows, RowsError};
use crate::snapshots::keys::entry;
use crate::snapshots::{self, catalog};
use crate::tx::Outcome;

impl PlanId {
    /// The key of a row whose key ends with this ID.
    fn under(&self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.home.0.to_be_bytes(), &self.name].concat()
    }

    /// Parses the end of a key.
    pub(crate) fn of_suffix(suffix: &[u8]) -> Option<PlanId> {
        let (home, name) = suffix.split_first_chunk()?;
        Some(PlanId { home: VolumeId(u32::from_be_bytes(*home)), name: name.to_vec() })
    }
}

pub(crate) fn key(id: &PlanId) -> Vec<u8> {
    id.under(&keys::prefix(keys::CLUSTER, kind::BACKUP_PLAN))
}

pub(crate) fn membership_key(volume: VolumeId, id: &PlanId) -> Vec<u8> {
    id.under(&snapshots::keys::catalog(volume, entry::PLANNED))
}

pub(super) fn get(rows: &dyn Rows, id: &PlanId) -> Result<Option<Plan>, RowsError> {
    row::get(rows, &key(id))
}

/// The plans of this partition.
pub(super) fn all(rows: &dyn Rows) -> Result<Vec<PlanId>, RowsError> {
    ids_under(rows, &keys::prefix(keys::CLUSTER, kind::BACKUP_PLAN))
}

pub(super) fn of_volume(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<PlanId>, RowsError> {
    ids_under(rows, &snapshots::keys::catalog(volume, entry::PLANNED))
}

fn ids_under(rows: &dyn Rows, prefix: &[u8]) -> Result<Vec<PlanId>, RowsError> {
    let mut ids = Vec::new();
    rows.scan(prefix, &keys::after(prefix), false, &mut |key, _| {
        ids.extend(PlanId::of_suffix(&key[prefix.len()..]));
        true
    })?;
    Ok(ids)
}

/// The numbers of the volume's snapshots that plans hold.
pub(crate) fn held_snapshots(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<u64>, RowsError> {
    let mut numbers = Vec::new();
    for id in of_volume(rows, volume)? {
        let plan = get(rows, &id)?.unwrap_or_default();
        numbers.extend(plan.held().filter(|held| held.volume == volume).map(|held| held.number));
    }
    Ok(numbers)
}

/// Takes a volume that is being deleted out of its plans, which frees their snapshots of it.
pub(crate) fn leave(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    for id in of_volume(over, volume)? {
        let Some(old) = get(over, &id)? else { continue };
        let mut new = old.clone();
        new.volumes.retain(|other| *other != volume);
        replace(over, &id, &old, new)?;
    }
    Ok(())
}

/// Stores a plan, or deletes it if it has no volumes. Frees the snapshots that it no longer holds, and those of volumes
/// that have left it.
pub(super) fn replace(over: &mut Overlay<'_>, id: &PlanId, old: &Plan, mut new: Plan) -> Outcome<()> {
    if new == *old {
        return Ok(());
    }
    for point in new.base.iter_mut().chain(&mut new.pending) {
        point.snapshots.retain(|snapshot| new.volumes.contains(&snapshot.volume));
    }
    // A backup of no volume would count as a success, and expire a real one.
    new.pending.take_if(|point| point.snapshots.is_empty());
    for snapshot in old.held().filter(|snapshot| new.held().all(|held| held != *snapshot)) {
        catalog::free(over, snapshot)?;
    }
    for volume in old.volumes.iter().filter(|volume| !new.volumes.contains(volume)) {
        over.delete(membership_key(*volume, id));
    }
    for volume in new.volumes.iter().filter(|volume| !old.volumes.contains(volume)) {
        over.put(membership_key(*volume, id), row::value(&row::Empty));
    }
    if new.volumes.is_empty() {
        over.delete(key(id));
    } else {
        over.put(key(id), row::value(&new));
    }
    Ok(())
}
