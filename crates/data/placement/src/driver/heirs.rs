//! Gives the data of a purged volume the placement of one of its clones, its *heir*.
//!
//! An extent follows the volume that wrote it. Nobody can change the options of a purged volume, so they would hold the data on
//! their class or node for as long as a clone uses it.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{Answer, Query, SnapshotAnswer, SnapshotQuery};
use types::{Redundancy, VolumeId, VolumeLocality, VolumeOptions};

use super::{Driver, DriverError, Schemes};

impl Driver {
    /// Whether a deleted volume has left the trash, or was never in it.
    pub(super) async fn is_purged(&self, volume: VolumeId) -> Result<bool, DriverError> {
        Ok(match self.service().read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await? {
            Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) => catalog.trashed.is_none(),
            _ => false,
        })
    }
}

impl Schemes {
    /// Chooses the heirs, and replaces the placement in the options of their sources. The oldest clone inherits, but a strict one
    /// goes first, because its data must stay on its node.
    pub(super) fn choose_heirs(&mut self, purged: &BTreeSet<VolumeId>) {
        let mut heirs = BTreeMap::<VolumeId, (bool, VolumeId)>::new();
        for (clone, ancestors) in self.ancestors.iter().filter(|(clone, _)| !purged.contains(*clone)) {
            let Some(options) = self.volumes.get(clone) else { continue };
            let rank = (options.locality() != VolumeLocality::Strict, *clone);
            for source in ancestors.iter().filter(|source| purged.contains(*source)) {
                let best = heirs.entry(*source).or_insert(rank);
                *best = rank.min(*best);
            }
        }
        self.heirs = heirs.into_iter().map(|(source, (_, heir))| (source, heir)).collect();
        for (source, heir) in &self.heirs {
            if let (Some(own), Some(theirs)) = (self.volumes.get(source), self.volumes.get(heir)) {
                let options = with_placement_of(own, theirs);
                self.volumes.insert(*source, options);
            }
        }
    }

    /// The purged volumes whose data follows this volume.
    pub(crate) fn sources_following(&self, heir: VolumeId) -> Vec<VolumeId> {
        self.heirs.iter().filter(|(_, other)| **other == heir).map(|(source, _)| *source).collect()
    }
}

fn with_placement_of(source: &VolumeOptions, heir: &VolumeOptions) -> VolumeOptions {
    let mut options = source.without_placement();
    options.paths.classes.retain(|class| heir.paths.classes.contains(class));
    // An erasure code has no whole copy to keep on a node.
    let has_home = heir.home().is_some() && !source.redundancies().flatten().any(Redundancy::is_coded);
    for name in VolumeOptions::PLACEMENT {
        let applies = has_home || ![VolumeOptions::LOCALITY, VolumeOptions::NODE].contains(&name);
        if let Some(value) = heir.get(name).filter(|_| applies) {
            options.set(name, &value).expect("another volume has this value");
        }
    }
    options
}
