//! The walk that counts a volume's data from before feature level 3, once.
//!
//! It passes the volume's extent rows, and then the old and current map rows of the volume and of its clones, all in key order.
//! Commands go on meanwhile. The totals include the extent rows behind the cursor, and an incomplete use row the map rows behind it.
//! Such a row becomes complete when no map row of its extent is left ahead. From then on it follows all changes, and the walk skips
//! it.

use alloc::vec::Vec;
use types::VolumeId;

use super::account::{self, Origin, Pass, Reference, References, State};
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::reclaim::STEPS_MAX;
use crate::rows::{Rows, RowsError};
use crate::snapshots::answer::descendants;

/// The prefixes of all map rows that may refer to a volume's extents, in key order.
pub(crate) fn map_prefixes(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<Vec<u8>>, RowsError> {
    let mut family = descendants(rows, volume)?;
    family.push(volume);
    family.sort_unstable();
    let of = |id| [keys::with(id, kind::HISTORY, &[&[kind::MAP]]), keys::prefix(id, kind::MAP)];
    Ok(family.into_iter().flat_map(of).collect())
}

/// Counts the next rows under one prefix.
pub(super) fn step(over: &mut Overlay<'_>, volume: VolumeId) -> Result<(), RowsError> {
    let mut changes = Overlay::once(over);
    let mut pass = Pass::new(over);
    let Some(totals) = pass.totals(&changes, volume)? else { return Ok(()) };
    let Some(cursor) = totals.cursor.clone() else { return Ok(()) };
    let (extents, mut found) = (keys::prefix(volume, kind::EXTENT), Vec::new());
    for prefix in [extents.clone()].into_iter().chain(map_prefixes(over, volume)?) {
        let (to, from) = (keys::after(&prefix), prefix.max(cursor.clone()));
        if found.is_empty() && from < to {
            over.scan(&from, &to, false, &mut |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                found.len() < STEPS_MAX
            })?;
        }
    }
    totals.cursor = found.last().map(|(last, _)| [last, &[0][..]].concat());
    let mut references = References::new();
    for (key, value) in &found {
        if !key.starts_with(&extents) {
            let reference = Reference::of(key, value, 1).filter(|(id, _)| id.volume == volume);
            reference.into_iter().for_each(|(id, one)| references.entry(id).or_default().push(one));
        } else if let Some(id) = keys::extent_of(key) {
            let share = State::read(over, id)?.and_then(|state| state.share());
            account::exchange(&mut changes, totals, id, [None, share]);
        }
    }
    for (id, references) in &references {
        pass.extent(&mut changes, *id, references, Origin::Walk)?;
    }
    pass.finish(&mut changes)?;
    let batch = changes.into_batch();
    over.extend(batch);
    Ok(())
}
