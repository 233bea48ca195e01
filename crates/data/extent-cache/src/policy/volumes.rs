//! What each volume has in the cache. The volumes are kept sorted, so that a miss finds its victim without visiting them all.

use std::collections::{BTreeMap, BTreeSet};

use types::VolumeId;

use super::Millis;
use crate::format::SegmentName;

/// A segment, and when it was last used.
pub(super) type LastUse = (Millis, SegmentName);

#[derive(Default)]
pub(super) struct Volume {
    pub(super) mounts: u32,
    pub(super) bytes: u64,
    pub(super) entries: u64,
    /// When a warm-up last stored or found an extent in one of its segments.
    pub(super) warmed: Millis,
    /// Its segments, the least recently used first.
    pub(super) by_use: BTreeSet<LastUse>,
}

/// The volumes that are mounted or have segments.
#[derive(Default)]
pub(super) struct Volumes {
    all: BTreeMap<VolumeId, Volume>,
    /// The least recently used segment of each volume.
    oldest: BTreeSet<LastUse>,
    /// The same for the volumes that are not mounted.
    oldest_unmounted: BTreeSet<LastUse>,
    by_bytes: BTreeSet<(u64, VolumeId)>,
    by_entries: BTreeSet<(u64, VolumeId)>,
}

impl Volumes {
    pub(super) fn get(&self, id: VolumeId) -> Option<&Volume> {
        self.all.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (VolumeId, &Volume)> {
        self.all.iter().map(|(id, volume)| (*id, volume))
    }

    /// Changes a volume, which is added or forgotten as needed.
    pub(super) fn change(&mut self, id: VolumeId, change: impl FnOnce(&mut Volume)) {
        let volume = self.all.entry(id).or_default();
        if let Some(oldest) = volume.by_use.first() {
            self.oldest.remove(oldest);
            self.oldest_unmounted.remove(oldest);
            self.by_bytes.remove(&(volume.bytes, id));
            self.by_entries.remove(&(volume.entries, id));
        }
        change(volume);
        if let Some(&oldest) = volume.by_use.first() {
            self.oldest.insert(oldest);
            if volume.mounts == 0 {
                self.oldest_unmounted.insert(oldest);
            }
            self.by_bytes.insert((volume.bytes, id));
            self.by_entries.insert((volume.entries, id));
        } else if volume.mounts == 0 {
            self.all.remove(&id);
        }
    }

    /// The least recently used segment.
    pub(super) fn lru(&self) -> Option<LastUse> {
        self.oldest.first().copied()
    }

    /// The least recently used segment of the volumes that are not mounted.
    pub(super) fn lru_unmounted(&self) -> Option<LastUse> {
        self.oldest_unmounted.first().copied()
    }

    /// Among the volumes with segments that `is_eligible` accepts, the one with the most bytes and the one with the most entries.
    pub(super) fn largest(&self, is_eligible: impl Fn(&Volume) -> bool) -> [Option<&Volume>; 2] {
        [&self.by_bytes, &self.by_entries].map(|sorted| {
            sorted.iter().rev().filter_map(|(_, id)| self.all.get(id)).find(|volume| is_eligible(volume))
        })
    }
}
