//! The volumes that the keeper tends: those with snapshots or a schedule, clones, and those in the trash.

use std::collections::{BTreeMap, BTreeSet};

use meta_client::{MetaService, VolumeWatch};
use namespace::{Catalog, VolumeInfo};
use types::VolumeId;

use super::catalog::Entry;
use super::{Done, unavailable};

/// Their entries, each read again only when its volume changes.
#[derive(Default)]
pub(super) struct Tended {
    watch: VolumeWatch,
    pub(super) entries: BTreeMap<VolumeId, Entry>,
}

impl Tended {
    /// Reads the volumes that have changed, and returns them, tended or not. One that cannot be read keeps its entry for now.
    pub(super) async fn refresh(&mut self, service: &dyn MetaService) -> Done<BTreeSet<VolumeId>> {
        let mut changed = BTreeSet::new();
        for (id, volume) in self.watch.changed(service).await.map_err(unavailable)? {
            let entry = match volume.filter(VolumeInfo::holds_data) {
                Some(volume) => Entry::of(service, volume).await,
                None => Ok(None),
            };
            let Ok(entry) = entry else { continue };
            match entry.filter(|entry| needs_tending(&entry.catalog)) {
                Some(entry) => self.entries.insert(id, entry),
                None => self.entries.remove(&id),
            };
            self.watch.done(id);
            changed.insert(id);
            tokio::task::coop::consume_budget().await;
        }
        Ok(changed)
    }
}

fn needs_tending(catalog: &Catalog) -> bool {
    !catalog.snapshots.is_empty()
        || !catalog.retention.schedule.is_empty()
        || catalog.source.is_some()
        || catalog.trashed.is_some()
}
