//! The placement groups that the volumes need, as it follows from their options.

use std::collections::BTreeSet;

use types::{DeviceClass, Redundancy, VolumeLocality, VolumeOptions};

use crate::view::{DiskView, GroupView};

/// The groups of one redundancy and class, which all volumes with these options share. A group of a class also belongs to the
/// pool without a class. A pinned group belongs to no pool.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Pool {
    pub(crate) scheme: Redundancy,
    /// `None` for any disks.
    pub(crate) class: Option<DeviceClass>,
}

impl Pool {
    /// The pool of a redundancy on any disks.
    pub(crate) fn any(scheme: Redundancy) -> Pool {
        Pool { scheme, class: None }
    }

    /// The pools of a volume's new data and of its cold data, without those of its paths. `default` is its redundancy if it sets none.
    pub(crate) fn of_volume(options: &VolumeOptions, default: Redundancy) -> [Pool; 2] {
        let own = Pool { scheme: options.redundancy.unwrap_or(default), class: options.device_class() };
        let cold = Pool {
            scheme: options.cold_redundancy.unwrap_or(own.scheme),
            class: options.cold_device_class().or(own.class),
        };
        [own, cold]
    }

    pub(crate) fn has_disk(self, disk: &DiskView) -> bool {
        disk.suits(self.class)
    }

    pub(crate) fn has_group(self, group: &GroupView) -> bool {
        !group.place.is_pinned
            && group.redundancy() == self.scheme
            && (self.class.is_none() || self.class == group.place.class)
    }
}

/// What needs open groups.
#[derive(Clone, Default)]
pub(crate) struct Demand {
    pub(crate) pools: BTreeSet<Pool>,
    /// The nodes of strict volumes, each with the classes that these volumes use there.
    pub(crate) strict: BTreeSet<(String, Option<DeviceClass>)>,
    /// The nodes of volumes with preferred locality.
    pub(crate) preferred: BTreeSet<String>,
}

impl Demand {
    /// Adds all that a volume may write with. `default` is its redundancy if it sets none. The options do not say which path has which
    /// class, so every redundancy is paired with every class.
    pub(crate) fn add_volume(&mut self, options: &VolumeOptions, default: Redundancy) {
        if let Some(node) = strict_node(options) {
            // A clone may ask for more copies of the data that it shares. Those cannot be pinned.
            for scheme in options.paths.schemes.iter().copied().filter(|scheme| scheme.width() > 1) {
                options.classes().for_each(|class| self.add_pool(Pool { scheme, class }));
            }
            return self.strict.extend(options.classes().map(|class| (node.to_owned(), class)));
        }
        let preferred = options.node().filter(|_| options.locality() == VolumeLocality::Preferred);
        self.preferred.extend(preferred.map(str::to_owned));
        let cold_class = options.cold_device_class();
        for class in options.classes() {
            // New data that does not fit on its own class goes to the cold one, with its usual redundancy.
            for scheme in options.paths.schemes.iter().copied().chain([options.redundancy.unwrap_or(default)])
            {
                self.add_pool(Pool { scheme, class });
            }
            if let Some(scheme) = options.cold_redundancy {
                self.add_pool(Pool { scheme, class: cold_class.or(class) });
            }
        }
    }

    /// Adds a pool, and the whole copies that small extents get in place of an erasure code.
    pub(crate) fn add_pool(&mut self, pool: Pool) {
        self.pools.extend([pool, Pool { scheme: pool.scheme.as_copies(), ..pool }]);
    }
}

/// The node of a volume with strict locality.
pub(crate) fn strict_node(options: &VolumeOptions) -> Option<&str> {
    options.node().filter(|_| options.locality() == VolumeLocality::Strict)
}
