//! Flattening, which makes a clone independent of its source snapshot. It copies metadata only; extents stay shared.
//!
//! It has two phases, each of which runs in bounded steps with its cursor in the lineage row:
//!
//! 1. `Copying` walks the rows that the source shows, and stores each one under the clone's ID, unless the clone has a
//!    row or a tombstone there. Each copied map row adds a reference to its extent. At the end, the clone releases the
//!    source snapshot.
//! 2. `Sweeping` deletes the clone's tombstones, which have nothing left to hide.
//!
//! The clone stays writable throughout, and reads give the same result before and after each step. A copied row has the
//! birth number 0, like an inherited one, so the clone's own snapshots still contain it. A row that the clone has
//! changed need not be copied for those snapshots, because `versions` saved the inherited version in the clone's
//! history at that time.
//!
//! The phases must not overlap: a tombstone that is deleted while the clone still inherits would bring the deleted row
//! back.

use alloc::vec::Vec;
use types::{BLOCK, VolumeId};

use super::background::{Progress, walk};
use super::catalog;
use super::keys::local;
use super::layered::{self, Layered, TOMBSTONE};
use super::versions::Versions;
use crate::overlay::Overlay;
use crate::row::snapshot::{Inheritance, Lineage};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// The estimated size of the rows of an inode and its name, without file data.
const INODE_BYTES: u64 = 256;

/// The rows that `Reclaim` has yet to copy into a clone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingCopy {
    /// The estimated size of all rows that the clone inherits, including those that are copied already.
    pub bytes: u64,
    /// Whether `Reclaim` also has something to clean up in the clone. It does both in each step.
    pub has_cleanup: bool,
}

/// What is left to copy, if the next [`Command::Reclaim`](crate::Command::Reclaim) of a volume would copy inherited rows.
///
/// # Errors
/// The rows cannot be read.
pub fn pending_copy(rows: &dyn Rows, volume: VolumeId) -> Result<Option<PendingCopy>, RowsError> {
    let Some(lineage) = catalog::lineage(rows, volume)? else { return Ok(None) };
    let is_copying = matches!(lineage.inheritance, Inheritance::Copying(_)) && lineage.rollback.is_none();
    let Some(origin) = lineage.origin().filter(|_| is_copying) else { return Ok(None) };
    let is_deleted = rows.get(&crate::keys::deletion(volume))?.is_some();
    if is_deleted && lineage.newest == 0 {
        return Ok(None);
    }
    let source = catalog::snapshots(rows, origin.volume)?.into_iter().find(|one| one.0 == origin.number);
    let bytes = source.map_or(0, |(_, snapshot)| {
        let (inodes, used) = (snapshot.volume.inodes, snapshot.volume.used);
        // No row counts the data of small files, so assume a quarter of a block for each file.
        let inline = used.min(inodes.saturating_mul(BLOCK)) / 4;
        let maps = used / BLOCK;
        inodes
            .saturating_mul(INODE_BYTES)
            .saturating_add(inline + maps)
            .saturating_add(snapshot.attribute_bytes)
    });
    let has_cleanup = catalog::pruning(rows, volume)?.is_some()
        || crate::replication::gaps::is_sweeping(rows, volume)?
        || !is_deleted && crate::reclaim::has_items(rows, volume)?;
    Ok(Some(PendingCopy { bytes, has_cleanup }))
}

/// Advances the flattening of a volume by up to `max` rows, if it is being flattened.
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
                // The copy has the birth number 0, so all snapshots of the clone contain it, as they did when it was
                // inherited.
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
