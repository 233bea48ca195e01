//! Flattening: a clone copies the rows that it inherits, never their data, and then lets go of its source.

use alloc::vec::Vec;
use types::VolumeId;

use super::background::{Progress, walk};
use super::catalog;
use super::keys::local;
use super::layered::{self, Layered, TOMBSTONE};
use super::versions::Versions;
use crate::overlay::Overlay;
use crate::row::snapshot::{Inheritance, Lineage};
use crate::rows::Rows;
use crate::tx::Outcome;

/// Looks at up to `max` rows, if the volume is being flattened.
pub(super) fn step(
    over: &mut Overlay<'_>,
    volume: VolumeId,
    lineage: &Lineage,
    max: usize,
) -> Outcome<Progress> {
    let mut progress = Progress::MORE;
    let inheritance = match &lineage.inheritance {
        Inheritance::None | Inheritance::Reading => return Ok(Progress::IDLE),
        Inheritance::Copying(cursor) => {
            let inherited = Layered::of(over, volume, layered::origins(over, lineage)?);
            let (rows, next) = walk(&inherited, volume, cursor, max)?;
            let mut versions = Versions::begin(over, volume, lineage)?;
            for (key, value) in rows {
                // The row is born with 0, so all snapshots of the clone see it, as they did before.
                if versions.over.get(&key)?.is_none() {
                    versions.count(local(&key), Some(&value), 1)?;
                    versions.over.put(key, value);
                }
            }
            versions.finish()?;
            if let Some(origin) = lineage.origin().filter(|_| next.is_none()) {
                progress.released = catalog::release(over, origin)?;
            }
            next.map_or(Inheritance::Sweeping(Vec::new()), Inheritance::Copying)
        }
        Inheritance::Sweeping(cursor) => {
            let (rows, next) = walk(over, volume, cursor, max)?;
            rows.into_iter().filter(|(_, value)| value == TOMBSTONE).for_each(|(key, _)| over.delete(key));
            next.map_or(Inheritance::None, Inheritance::Sweeping)
        }
    };
    catalog::put_lineage(over, volume, &Lineage { inheritance, ..lineage.clone() });
    Ok(progress)
}
