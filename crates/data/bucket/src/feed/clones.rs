//! The extents that mirrored clones share with their *sources*: those of their ancestors that are not mirrored themselves.
//!
//! The rest of a source must stay out of the bucket. So the search of a clone also walks its map rows, and queues the extents that
//! they name. A clone can copy such a row behind the walk, so each new one is noted too. So is a new carrier for such
//! extents.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{Batch, ExtentUse, RowChange, member_and_carrier, new_carrier};
use types::{EXTENT_MAX, ExtentId, VolumeId};

use super::{Feed, Search};

/// The sources of each mirrored volume.
pub(crate) type Sources = BTreeMap<VolumeId, BTreeSet<VolumeId>>;

impl Feed {
    /// Searches a clone again if it has a new source, and drops the waiting extents of former sources.
    pub(crate) fn set_sources(&mut self, sources: Sources) {
        for (clone, new) in &sources {
            if self.sources.get(clone).is_some_and(|old| !new.is_subset(old)) {
                self.mirrored.insert(*clone, Search::After(None));
                self.inherited.remove(clone);
            }
        }
        let old = std::mem::replace(&mut self.sources, sources);
        let kept: BTreeSet<VolumeId> =
            self.sources.values().flatten().chain(self.mirrored.keys()).copied().collect();
        old.into_values()
            .flatten()
            .filter(|source| !kept.contains(source))
            .for_each(|source| self.forget(source));
    }

    /// These volumes and their sources.
    pub(crate) fn with_sources(&self, volumes: &BTreeSet<VolumeId>) -> BTreeSet<VolumeId> {
        volumes
            .iter()
            .filter_map(|volume| self.sources.get(volume))
            .flatten()
            .chain(volumes)
            .copied()
            .collect()
    }

    /// Whether a clone reads this extent from one of its sources.
    pub(crate) fn is_of_source(&self, clone: VolumeId, extent: ExtentId) -> bool {
        self.sources.get(&clone).is_some_and(|sources| sources.contains(&extent.volume))
    }

    /// Queues the extents of sources that new map rows name. The batch has their rows, because those count references.
    pub(super) fn observe_clones(&mut self, batch: &Batch) {
        let used = batch.iter().filter_map(|(key, write)| ExtentUse::inherited_by(key, write));
        let shared: BTreeSet<ExtentId> =
            used.filter(|(clone, id)| self.is_of_source(*clone, *id)).map(|(_, id)| id).collect();
        for (key, write) in batch.iter().filter(|_| !shared.is_empty()) {
            if let Some((_, carrier)) = member_and_carrier(key, write).filter(|(id, _)| shared.contains(id)) {
                // The upload reads its row, and drops it if it has a blob.
                self.queue(carrier, EXTENT_MAX as u32);
            } else if let RowChange::Extent(row, true) = RowChange::of(key, write)
                && row.blob.is_none()
                && shared.contains(&row.id)
            {
                self.queue(row.id, row.stored_len);
            }
        }
        self.observe_carriers(batch);
    }

    /// Queues the new carriers of a source if their batch also changes an extent of that source which belongs in the bucket.
    fn observe_carriers(&mut self, batch: &Batch) {
        let is_source = |volume| self.sources.values().any(|sources| sources.contains(&volume));
        let carriers = batch.iter().filter_map(|(key, write)| new_carrier(key, write));
        let carriers: BTreeSet<ExtentId> = carriers.filter(|id| is_source(id.volume)).collect();
        let rows = batch.iter().filter(|_| !carriers.is_empty()).filter_map(|(key, write)| {
            if let RowChange::Extent(row, _) = RowChange::of(key, write) { Some(row) } else { None }
        });
        let (new, others): (Vec<_>, Vec<_>) = rows.partition(|row| carriers.contains(&row.id));
        let wanted = others.iter().filter(|row| row.blob.is_some() || self.pending.contains_key(&row.id));
        let mut volumes: BTreeSet<VolumeId> = wanted.map(|row| row.id.volume).collect();
        // A search may have read the old extents, and not queued them yet.
        let searching =
            self.sources.iter().filter(|(clone, _)| self.mirrored.get(clone) != Some(&Search::Done));
        volumes.extend(searching.flat_map(|(_, sources)| sources));
        new.iter()
            .filter(|row| volumes.contains(&row.id.volume))
            .for_each(|row| self.queue(row.id, row.stored_len));
    }
}
