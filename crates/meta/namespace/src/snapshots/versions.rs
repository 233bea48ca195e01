//! Copy-on-write for rows that snapshots or clones share.
//!
//! A command runs over the current rows as if there were no snapshots. [`Versions`] then stores each of its changes:
//!
//! - If a snapshot contains the old value, that value moves to the history. Otherwise it is simply overwritten, so a
//!   row gets at most one old version between two snapshots.
//! - The new value gets the next snapshot number as its birth number. A write that changes nothing is skipped.
//! - If a clone deletes a row that its source has, a tombstone hides that row.
//! - The change index gets an entry for the new birth or death, and loses the entry of an overwritten version.
//!
//! # Reference counts
//!
//! An extent counts every stored map row that refers to it, current or old, in any volume. A row that a clone only
//! inherits is not stored in the clone, and does not count again.
//!
//! The command has already adjusted the counts as if each replaced row had vanished. [`Versions::store`] first undoes
//! that, and then counts what is really stored. So the command may have marked an extent as dead that an old version
//! still needs. [`Versions::finish`] takes such an extent off the dead list again, within the same command and before
//! anything else can see it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use planted_bugs::Bug;
use types::{Errno, ExtentId, VolumeId};

use super::keys::{self, in_volume, is_versioned};
use super::layered::{self, Layer, TOMBSTONE};
use crate::keys::kind;
use crate::overlay::Overlay;
use crate::row;
use crate::row::data::{Extent, Map, MapData};
use crate::row::snapshot::Lineage;
use crate::rows::{Batch, Rows, RowsError, Write};
use crate::tx::Outcome;

/// A set of versioned changes to one volume's rows. The caller must end it with [`Versions::finish`].
pub(crate) struct Versions<'o, 'r> {
    pub(crate) over: &'o mut Overlay<'r>,
    volume: VolumeId,
    lineage: &'o Lineage,
    origins: Vec<Layer>,
    /// For each extent, the net change of its reference count and of its live bytes.
    extents: BTreeMap<ExtentId, (i64, i64)>,
}

impl<'o, 'r> Versions<'o, 'r> {
    pub(crate) fn begin(
        over: &'o mut Overlay<'r>,
        volume: VolumeId,
        lineage: &'o Lineage,
    ) -> Result<Versions<'o, 'r>, RowsError> {
        let origins = layered::origins(over, lineage)?;
        Ok(Versions { over, volume, lineage, origins, extents: BTreeMap::new() })
    }

    /// Stores the changes of a command, which has counted references as if no row had versions.
    pub(crate) fn store(mut self, batch: Batch) -> Outcome<()> {
        for (key, write) in batch {
            let new = match write {
                Write::Put(value) => Some(value),
                Write::Delete => None,
            };
            match (is_versioned(keys::local(&key)), new) {
                (true, new) => {
                    let local = keys::local(&key);
                    self.count(local, new.as_deref(), -1)?;
                    let old = self.set(local, new)?;
                    self.count(local, old.as_deref(), 1)?;
                }
                (false, Some(value)) => self.over.put(key, value),
                (false, None) => self.over.delete(key),
            }
        }
        self.finish()
    }

    /// Replaces or deletes a current row, saving the old version if a snapshot contains it. Returns the old value.
    pub(crate) fn set(&mut self, local: &[u8], new: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, RowsError> {
        let (volume, now, key) = (self.volume, self.lineage.next, in_volume(self.volume, local));
        let own = self.over.get(&key)?;
        let inherited = match own.is_none() || new.is_none() {
            true => layered::find(self.over, volume, &self.origins, local)?,
            false => None,
        };
        let (is_stored, is_inherited) = (own.is_some(), inherited.is_some());
        let old = own.map_or(inherited, |own| Some(own).filter(|own| own != TOMBSTONE));
        if old.as_deref().map(row::without_header) == new.as_deref().map(row::without_header) {
            return Ok(old);
        }
        let born = old.as_deref().map(row::born);
        let is_kept = born.is_some_and(|born| self.lineage.is_seen(born));
        match &old {
            // Save an inherited row in the history too, so that flattening can skip the rows that the clone has
            // changed.
            Some(old) if is_kept => {
                self.over.put(keys::version(volume, local, now), old.clone());
                let is_counted = !is_stored && !planted_bugs::is(Bug::InheritedVersionUncounted);
                self.count(local, Some(old), i64::from(is_counted))?;
            }
            Some(old) if is_stored => self.count(local, Some(old), -1)?,
            _ => {}
        }
        if self.lineage.newest > 0 && born != Some(now) && (is_kept || new.is_some()) {
            self.over.put(keys::indexed(volume, local, now), row::value(&row::Empty));
        }
        if let Some(born) = born.filter(|born| !is_kept && (*born != now || new.is_none())) {
            self.forget_birth(local, born)?;
        }
        self.count(local, new.as_deref(), 1)?;
        match new {
            Some(mut new) => {
                row::set_born(&mut new, now);
                self.over.put(key, new);
            }
            None if is_inherited => self.over.put(key, TOMBSTONE.to_vec()),
            None => self.over.delete(key),
        }
        Ok(old)
    }

    /// Removes the index entry for the birth of a dropped version, unless the entry also records the death of a stored
    /// older version.
    pub(crate) fn forget_birth(&mut self, local: &[u8], born: u64) -> Result<(), RowsError> {
        let is_indexed = self.lineage.oldest > 0 && born > self.lineage.oldest;
        if is_indexed && self.over.get(&keys::version(self.volume, local, born))?.is_none() {
            self.over.delete(keys::indexed(self.volume, local, born));
        }
        Ok(())
    }

    /// If the row is a map row that refers to an extent, adds `times` references to that extent. `times` may be
    /// negative.
    pub(crate) fn count(&mut self, local: &[u8], value: Option<&[u8]>, times: i64) -> Result<(), RowsError> {
        if let (Some(&kind::MAP), Some(value)) = (local.first(), value)
            && let Map { len, data: MapData::Extent { id, .. }, .. } =
                row::parse(&in_volume(self.volume, local), value)?
        {
            let (refs, live) = self.extents.entry(id).or_default();
            (*refs, *live) = (*refs + times, *live + times * len as i64);
        }
        Ok(())
    }

    /// Applies the collected changes to the extent rows and the list of dead extents. `ENOSPC` if a reference count
    /// overflows.
    pub(crate) fn finish(self) -> Outcome<()> {
        for (id, (refs, live)) in self.extents.into_iter().filter(|(_, change)| *change != (0, 0)) {
            let wrong = || {
                RowsError(format!("wrong reference count for extent {id}, which volume {} maps", self.volume))
            };
            let key = crate::keys::extent(id);
            let mut extent: Extent = row::get(self.over, &key)?.ok_or_else(wrong)?;
            let was_dead = extent.refs == 0;
            let refs = u64::from(extent.refs).checked_add_signed(refs).ok_or_else(wrong)?;
            extent.refs = u32::try_from(refs).map_err(|_| Errno::ENOSPC)?;
            extent.live = extent.live.checked_add_signed(live).ok_or_else(wrong)?;
            self.over.put(key, row::value(&extent));
            match (was_dead, extent.refs) {
                (false, 0) => self.over.put(crate::keys::dead_extent(id), row::value(&row::Empty)),
                // The command that is being stored marked the extent dead, but a stored version still refers to it.
                (true, 1..) if !extent.is_reclaimable() => self.over.delete(crate::keys::dead_extent(id)),
                _ => {}
            }
        }
        Ok(())
    }
}
