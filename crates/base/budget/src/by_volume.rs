//! Counts what each volume holds of a resource.

use std::collections::BTreeMap;

use types::VolumeId;

/// The units that each volume holds. A volume that holds none takes no memory.
#[derive(Debug, Default)]
pub struct ByVolume {
    held: BTreeMap<VolumeId, u64>,
    total: u64,
}

impl ByVolume {
    /// No volume holds anything.
    pub const fn new() -> ByVolume {
        ByVolume { held: BTreeMap::new(), total: 0 }
    }

    /// The units of one volume.
    pub fn of(&self, volume: VolumeId) -> u64 {
        self.held.get(&volume).copied().unwrap_or(0)
    }

    /// The units of all volumes.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Counts more units for a volume.
    pub fn add(&mut self, volume: VolumeId, units: u64) {
        self.set(volume, self.of(volume) + units);
    }

    /// Undoes [`ByVolume::add`].
    pub fn remove(&mut self, volume: VolumeId, units: u64) {
        self.set(volume, self.of(volume) - units);
    }

    fn set(&mut self, volume: VolumeId, units: u64) {
        let before = if units == 0 { self.held.remove(&volume) } else { self.held.insert(volume, units) };
        self.total = self.total - before.unwrap_or(0) + units;
    }
}

#[cfg(test)]
mod tests {
    use super::{ByVolume, VolumeId};

    #[test]
    fn a_volume_that_holds_nothing_is_forgotten() {
        let (mut counts, [a, b, c]) = (ByVolume::new(), [1, 2, 3].map(VolumeId));
        for (volume, units) in [(a, 2), (b, 5), (a, 1), (c, 0)] {
            counts.add(volume, units);
        }
        counts.remove(b, 5);
        assert_eq!((counts.of(a), counts.of(b), counts.total(), counts.held.len()), (3, 0, 3, 1));
    }
}
