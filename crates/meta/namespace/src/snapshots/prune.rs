//! Pruning: deletes the old row versions that no snapshot needs any more after a snapshot was deleted.
//!
//! # Why a deletion is safe
//!
//! A snapshot `s` contains the versions with `born <= s < died`. Let `number` be the deleted snapshot, `previous` the
//! nearest remaining snapshot before it, and `last` the nearest after it, or else the current state.
//!
//! ```text
//! previous        number          last
//! ---|---------------|---------------|--->
//!        born------------died                deleted: no remaining snapshot contains it
//!  born------------------died                kept: `previous` contains it
//!        born--------------------------died  not examined: `last` contains it
//! ```
//!
//! The change index yields the versions with `number < died <= last`. One of them is deleted only if `previous < born`,
//! or if there is no `previous`. Then nothing can read it:
//!
//! - `last` and all later snapshots do not contain it, because it had died by then. That includes snapshots that are
//!   taken later.
//! - `previous` and all earlier snapshots do not contain it, because it was born after them.
//! - The current state never reads the history.
//! - A clone reads only its source snapshot. A deleted snapshot keeps its catalog row while it has clones, so it counts
//!   as remaining here, and is pruned only after its last clone has released it.
//!
//! Deleting an old map row drops one reference to its extent. The extent dies only if no other row in any volume refers
//! to it.
//!
//! # The index
//!
//! A version's death and its successor's birth share one index entry, which must stay as long as either version is
//! stored. If there is no `previous`, all entries up to `last` are deleted, because no diff or rollback can start
//! before the oldest snapshot.
//!
//! # Concurrent deletions
//!
//! Pruning runs in bounded steps, with its cursor in a catalog row. Each step finds `previous` and `last` anew. If one
//! of them is deleted meanwhile, earlier steps have only kept too much, and that snapshot's own pruning removes the
//! rest.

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

/// Prunes for the oldest deleted snapshot, examining up to `max` index entries between it and the next remaining
/// snapshot. Returns whether there was any work.
pub(super) fn step(over: &mut Overlay<'_>, volume: VolumeId, lineage: &Lineage, max: usize) -> Outcome<bool> {
    let Some((number, Pruning { cursor })) = catalog::pruning(over, volume)? else { return Ok(false) };
    let live = catalog::numbers(over, volume)?;
    let last = live.iter().copied().find(|next| *next > number).unwrap_or(PRESENT);
    let previous = live.iter().copied().rfind(|previous| *previous < number);
    let page = index::page(over, volume, &VERSIONED, (number, last), &cursor, max)?;
    let mut versions = Versions::begin(over, volume, lineage)?;
    for (local, died) in page.entries {
        debug_assert!(number < died && died <= last, "no later snapshot contains a version that is pruned");
        // The entry may record only a birth. Then no old version has this key.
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
        // The entry stays if an older snapshot remains, and either this version or its successor is still stored.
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

/// Whether a stored version of a row, current or old, was born with this number, and so still needs its index entry.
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
