//! Changes of rows that snapshots or clones share: old versions, tombstones, the index, and the references to extents.
//!
//! An extent counts every stored map row that refers to it, in the present or the history of any volume.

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

/// Changes of one volume's rows. [`Versions::finish`] must follow.
pub(crate) struct Versions<'o, 'r> {
    pub(crate) over: &'o mut Overlay<'r>,
    volume: VolumeId,
    lineage: &'o Lineage,
    origins: Vec<Layer>,
    /// The change of each extent's references and of their bytes.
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

    /// Replaces or deletes a present row, and returns the value that it had.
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
            // An inherited row is copied too, so that flattening can leave out what the clone has changed.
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

    /// Removes the index entry for the birth of a version that is dropped, unless its predecessor needs it.
    pub(crate) fn forget_birth(&mut self, local: &[u8], born: u64) -> Result<(), RowsError> {
        let is_indexed = self.lineage.oldest > 0 && born > self.lineage.oldest;
        if is_indexed && self.over.get(&keys::version(self.volume, local, born))?.is_none() {
            self.over.delete(keys::indexed(self.volume, local, born));
        }
        Ok(())
    }

    /// Notes that a row is stored `times` more often.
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

    /// Updates the extents. `ENOSPC` if one gets more references than it can count.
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
                // Only the command that is being stored took it for dead.
                (true, 1..) => self.over.delete(crate::keys::dead_extent(id)),
                _ => {}
            }
        }
        Ok(())
    }
}
