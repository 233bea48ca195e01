//! The class of the data that a volume shares with clones which ask for faster disks.
//!
//! Shared data is stored once, so it gets the fastest class that any of its users asks for. A clone's job labels the extents that its
//! files use, as a path's policy would. The label counts while some clone asks for that class; afterwards the data returns.

use std::collections::BTreeSet;

use types::{DeviceClass, VolumeId, VolumeOptions};

use super::Schemes;

/// Whether data of the class `has` is too slow for a volume that asks for `wanted`. `None` may be any disks, also the slowest.
pub(crate) fn is_faster(wanted: Option<DeviceClass>, has: Option<DeviceClass>) -> bool {
    wanted.is_some_and(|wanted| wanted < has.unwrap_or(DeviceClass::Hdd))
}

/// The slowest class that any file of a clone may ask of the data that it shares. A read-only clone asks nothing.
pub(crate) fn slowest_class(clone: &VolumeOptions) -> Option<DeviceClass> {
    let own = clone.device_class().filter(|_| !clone.is_read_only)?;
    Some(clone.paths.classes.iter().copied().fold(own, Ord::max))
}

impl Schemes {
    /// Finds the clones that ask for faster classes than their sources, and adds those classes to the paths of the sources.
    pub(super) fn share_classes(&mut self, purged: &BTreeSet<VolumeId>) {
        self.slower_sources.clear();
        self.classes_of_clones.clear();
        self.classes_only_of_clones.clear();
        for (clone, ancestors) in self.ancestors.iter().filter(|(clone, _)| !purged.contains(*clone)) {
            let Some(options) = self.volumes.get(clone).filter(|options| !options.is_read_only) else {
                continue;
            };
            for (source, theirs) in ancestors.iter().filter_map(|id| self.volumes.get_key_value(id)) {
                let wanted = options.paths.classes.iter().copied().chain(options.device_class());
                let faster =
                    Vec::from_iter(wanted.filter(|class| is_faster(Some(*class), theirs.device_class())));
                if !faster.is_empty() {
                    self.slower_sources.entry(*clone).or_default().push(*source);
                    self.classes_of_clones.entry(*source).or_default().extend(faster);
                }
            }
        }
        for (id, classes) in &self.classes_of_clones {
            if let Some(options) = self.volumes.get_mut(id) {
                let added = classes.iter().copied().filter(|class| !options.paths.classes.contains(class));
                self.classes_only_of_clones.insert(*id, added.collect());
                options.paths.classes.extend(classes);
                options.paths.classes.sort();
                options.paths.classes.dedup();
            }
        }
    }

    /// The sources of a volume that have a slower class than some of its files.
    pub(crate) fn slower_sources_of(&self, clone: VolumeId) -> Vec<VolumeId> {
        self.slower_sources.get(&clone).cloned().unwrap_or_default()
    }

    /// The clones of a volume that ask for a faster class than it has.
    pub(crate) fn faster_clones_of(&self, source: VolumeId) -> Vec<VolumeId> {
        let clones = self.slower_sources.iter().filter(|(_, sources)| sources.contains(&source));
        clones.map(|(clone, _)| *clone).collect()
    }
}
