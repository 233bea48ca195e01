//! Removes the old versions that only a deleted snapshot saw.

use planted_bugs::Bug;
use types::VolumeId;

use super::keys::{self, VERSIONED, in_volume};
use super::layered::{PRESENT, TOMBSTONE, first_version_after};
use super::versions::Versions;
use super::{SnapshotId, catalog, index};
use crate::overlay::Overlay;
use crate::row;
use crate::row::snapshot::{Lineage, Pruning};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// Looks at up to `max` of the changes between a deleted snapshot and the next one. Returns whether there was any work.
pub(super) fn step(over: &mut Overlay<'_>, volume: VolumeId, lineage: &Lineage, max: usize) -> Outcome<bool> {
    let Some((number, Pruning { cursor })) = catalog::pruning(over, volume)? else { return Ok(false) };
    let live = catalog::numbers(over, volume)?;
    let last = live.iter().copied().find(|next| *next > number).unwrap_or(PRESENT);
    let previous = live.iter().copied().rfind(|previous| *previous < number);
    let page = index::page(over, volume, &VERSIONED, (number, last), &cursor, max)?;
    let mut versions = Versions::begin(over, volume, lineage)?;
    for (local, died) in page.entries {
        let key = keys::version(volume, &local, died);
        let is_unseen = |old: &[u8]| {
            previous.is_none_or(|previous| previous < row::born(old))
                || planted_bugs::is(Bug::PruneIgnoresOlderSnapshots)
        };
        let dropped = versions.over.get(&key)?.filter(|old| is_unseen(old));
        if let Some(old) = &dropped {
            versions.over.delete(key);
            versions.count(&local, Some(old), -1)?;
            versions.forget_birth(&local, row::born(old))?;
        }
        if previous.is_none() || dropped.is_some() && !has_birth(versions.over, volume, &local, died)? {
            versions.over.delete(keys::indexed(volume, &local, died));
        }
    }
    versions.finish()?;
    let key = keys::pruning(SnapshotId { volume, number });
    match page.next {
        Some(cursor) => over.put(key, row::value(&Pruning { cursor })),
        None => over.delete(key),
    }
    Ok(true)
}

/// Whether a stored version of a row was born with this number.
pub(crate) fn has_birth(
    rows: &dyn Rows,
    volume: VolumeId,
    local: &[u8],
    number: u64,
) -> Result<bool, RowsError> {
    let is_it = |value: &[u8]| value != TOMBSTONE && row::born(value) == number;
    Ok(rows.get(&in_volume(volume, local))?.is_some_and(|value| is_it(&value))
        || first_version_after(rows, volume, local, number)?.is_some_and(|(value, _)| is_it(&value)))
}
