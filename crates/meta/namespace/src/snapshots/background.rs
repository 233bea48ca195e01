//! The background work that `Reclaim` does for a clone or a volume that has had snapshots: rollback, pruning,
//! flattening and deletion.

use alloc::vec::Vec;
use types::{Nanos, VolumeId};

use super::keys::{VERSIONED, is_versioned, local};
use super::layered::TOMBSTONE;
use super::versions::Versions;
use super::{catalog, flatten, prune, rollback, trash};
use crate::command::Reply;
use crate::overlay::Overlay;
use crate::reclaim::STEPS_MAX;
use crate::row::deletion::{Deletion, DeletionPhase};
use crate::row::snapshot::{Inheritance, Lineage};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::{apply, deletion, keys, reclaim, row};

/// The result of a step.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    has_more: bool,
    /// Another volume that has work now, because one of its snapshots has lost its last clone.
    pub(super) released: Option<VolumeId>,
}

impl Progress {
    pub(super) const IDLE: Progress = Progress { has_more: false, released: None };
    pub(super) const MORE: Progress = Progress { has_more: true, released: None };

    fn reply(self, left: u32) -> Reply {
        self.released.map_or(Reply::Left(left + u32::from(self.has_more)), Reply::Volume)
    }
}

/// Runs one step of each kind of pending work, each over at most `steps` rows. A running rollback excludes all other
/// work.
pub(crate) fn reclaim(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    lineage: &Lineage,
    steps: u32,
) -> Outcome<Reply> {
    let max = (steps as usize).clamp(1, STEPS_MAX);
    if let Some(rollback) = &lineage.rollback {
        return rollback::step(over, now, volume, lineage, rollback, max).map(|()| Reply::Left(1));
    }
    let deletion: Option<Deletion> = row::get(over, &keys::deletion(volume))?;
    if deletion.as_ref().is_some_and(|deletion| deletion.phase != DeletionPhase::Files) {
        return Ok(deletion::reclaim(over, volume, steps)?.unwrap_or(Reply::Left(0)));
    }
    let has_pruned = prune::step(over, volume, lineage, max)?;
    let Some(deletion) = deletion else {
        let left = match apply::with(over, now, volume, |tx| reclaim::reclaim(tx, steps))? {
            Reply::Left(left) => left,
            _ => 0,
        };
        return Ok(flatten::step(over, volume, lineage, max)?.reply(left + u32::from(has_pruned)));
    };
    // Keep flattening a deleted volume while it has snapshots, because new clones of them may be waiting for that.
    let flattens = lineage.newest > 0 || lineage.origin().is_none();
    let mut progress = if flattens { flatten::step(over, volume, lineage, max)? } else { Progress::IDLE };
    if !progress.has_more {
        progress = delete_files(over, volume, lineage, deletion, has_pruned, max)?;
    }
    Ok(progress.reply(u32::from(has_pruned)))
}

/// The first phase of a deletion: deletes up to `max` current rows, saving the versions that snapshots need. The phase
/// ends when the last snapshot is gone too.
fn delete_files(
    over: &mut Overlay<'_>,
    volume: VolumeId,
    lineage: &Lineage,
    mut deletion: Deletion,
    is_pruning: bool,
    max: usize,
) -> Outcome<Progress> {
    let (rows, next) = walk(over, volume, &deletion.cursor, max)?;
    let mut versions = Versions::begin(over, volume, lineage)?;
    for (key, _) in rows.iter().filter(|(_, value)| value != TOMBSTONE) {
        versions.set(local(key), None)?;
    }
    versions.finish()?;
    let mut progress = Progress { has_more: next.is_some(), released: None };
    deletion.cursor = next.unwrap_or_else(|| keys::prefix(volume, u8::MAX));
    if !progress.has_more {
        trash::forget_bytes(over, volume)?;
    }
    if !progress.has_more && lineage.newest == 0 && !is_pruning {
        progress = Progress::MORE;
        match lineage.origin() {
            // Release the source, and sweep the tombstones next. The lineage must record until then that there are
            // some.
            Some(origin) => {
                progress.released = catalog::release(over, origin)?;
                catalog::put_lineage(
                    over,
                    volume,
                    &Lineage { inheritance: Inheritance::Sweeping(Vec::new()), ..lineage.clone() },
                );
            }
            None => (deletion.phase, deletion.cursor) = (DeletionPhase::Extents, Vec::new()),
        }
    }
    over.put(keys::deletion(volume), row::value(&deletion));
    Ok(progress)
}

/// A page of keys and values, and the key at which the next page starts.
type Walked = (Vec<(Vec<u8>, Vec<u8>)>, Option<Vec<u8>>);

/// Reads up to `max` of a volume's rows of versioned kinds, from the key `cursor` on.
pub(super) fn walk(
    rows: &dyn Rows,
    volume: VolumeId,
    cursor: &[u8],
    max: usize,
) -> Result<Walked, RowsError> {
    let (mut found, mut next) = (Vec::new(), None);
    for kind in VERSIONED {
        let (from, to) = (keys::prefix(volume, kind).max(cursor.to_vec()), keys::prefix(volume, kind + 1));
        if next.is_none() && from < to {
            rows.scan(&from, &to, false, &mut |key, value| {
                match found.len() < max {
                    true => found.push((key.to_vec(), value.to_vec())),
                    false => next = Some(key.to_vec()),
                }
                next.is_none()
            })?;
        }
    }
    found.retain(|(key, _)| is_versioned(local(key)));
    Ok((found, next))
}
