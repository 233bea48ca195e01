//! Chooses the disks that store a copy of the metadata.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use extents::Stores;
use store::{DiskId, StoreFuture};

use crate::driver::Driver;
use crate::plan::avoidance::is_spot;

/// Resolves to whether the dead extents that were listed before the call may be freed. They may not while the copies of the
/// metadata take them for alive.
pub type CopyBarrier = Arc<dyn Fn() -> StoreFuture<bool> + Send + Sync>;

/// Verifies the copies of the metadata, replaces the damaged ones, and resolves to their number.
pub type CopyScrub = Arc<dyn Fn() -> StoreFuture<u64> + Send + Sync>;

impl Driver {
    /// The number of lost disks that the best-protected data survives.
    pub fn most_tolerated(&self) -> usize {
        let state = self.state();
        let tolerated =
            state.groups.iter().map(|group| group.slots.len().saturating_sub(group.needed.into()));
        tolerated.max().unwrap_or(0)
    }

    /// The disks that work.
    pub fn working_disks(&self) -> Stores {
        let presence = self.presence();
        let mut stores = presence.stores();
        stores.retain(|disk, _| presence.works(*disk));
        stores
    }

    /// Up to `count` working disks on different nodes. Those that `has_copy` stay, unless they are being drained. Spot
    /// nodes come last.
    pub fn disks_for_metadata(&self, count: usize, has_copy: &dyn Fn(DiskId) -> bool) -> Vec<DiskId> {
        let view = self.view();
        let mut disks: Vec<_> = view.disks.iter().filter(|disk| disk.works && !disk.is_retired).collect();
        disks.sort_by_key(|disk| {
            let is_spot = disk.node.is_some_and(|node| is_spot(&view, node));
            (disk.is_draining, is_spot, !has_copy(disk.id), Reverse(disk.space.free))
        });
        let mut nodes = BTreeSet::new();
        disks.iter().filter(|disk| nodes.insert(disk.node)).take(count).map(|disk| disk.id).collect()
    }
}
