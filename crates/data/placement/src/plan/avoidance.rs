//! Decides which spot and tainted nodes have to store data, because the other nodes do not suffice.
//!
//! Each pool needs a node for each copy, and space. Tainted nodes are as durable as any other, so all that could help are used together,
//! and also to keep the copies in separate zones. Spot nodes vanish together, so they are added one at a time: with few of them, each
//! group keeps most of its copies elsewhere.
//!
//! A node that reboots or is being drained still counts, so that maintenance moves no data. So does the data wherever it is now, so
//! that the moves which follow a decision do not change it.

use std::collections::{BTreeMap, BTreeSet};

use status::admin::NodeState;
use status::marks::NodeMark;
use types::Redundancy;

use crate::demand::Pool;
use crate::presence::Successors;
use crate::view::{DiskView, GroupView, View};

/// An avoided node is used once the others would be fuller than this.
const USED_ABOVE_PERCENT: u64 = 80;

/// A node that is used is avoided once the others would be at most this full. The gap keeps data from moving back and forth.
const AVOIDED_UP_TO_PERCENT: u64 = 70;

/// Tainted nodes are used to reach this many zones.
const ZONES_WANTED: usize = 3;

/// What a pool needs of the cluster, or in stretch mode of one data center.
struct Need<'a> {
    view: &'a View,
    /// The number of nodes.
    width: usize,
    /// The bytes of all copies.
    bytes: u64,
    /// The nodes that could serve it, with their space.
    sizes: BTreeMap<usize, u64>,
}

/// The marked nodes that have to store data.
pub(crate) fn needed(view: &View) -> BTreeSet<usize> {
    let is_marked = |node: &usize| view.nodes[*node].mark.is_some();
    // A volume that follows its mount there asks for a copy on the node.
    let is_asked_for = |node: &usize| !is_spot(view, *node) && view.preferred_nodes.contains(node);
    let mut used: BTreeSet<usize> =
        (0..view.nodes.len()).filter(|node| !is_marked(node) || is_asked_for(node)).collect();
    let zones: Vec<Option<&str>> = match &view.stretch {
        Some(stretch) => stretch.zones.iter().map(|zone| Some(zone.as_str())).collect(),
        None => vec![None],
    };
    let sizes = disk_sizes(view);
    let mut needs = Vec::new();
    // Even without a volume, some node must take data.
    let pools = view.pools.iter().copied().chain([Pool::any(Redundancy::copies(1))]);
    for pool in pools.filter(|pool| pool.scheme.width() > 0) {
        needs.extend(zones.iter().map(|zone| Need::new(view, pool, *zone, &sizes)));
    }
    needs.iter().for_each(|need| need.add_tainted(&mut used));
    needs.iter().for_each(|need| need.add_spot(&mut used));
    used.retain(is_marked);
    used
}

pub(crate) fn is_spot(view: &View, node: usize) -> bool {
    view.nodes[node].mark.is_some_and(|record| record.mark == NodeMark::Spot)
}

/// The space that each disk has for groups that are not pinned, once it has grown; `None` if it takes no data any more.
fn disk_sizes(view: &View) -> Vec<Option<u64>> {
    let size = |disk: &DiskView| {
        let remains = !disk.is_retired
            && !disk.is_leaving()
            && disk.successors != Successors::Any
            && view.node_state(disk) != NodeState::Removed;
        let store = disk.store.as_ref().filter(|_| disk.works);
        remains.then(|| store.map_or(disk.size, |store| store.grown_space().total))
    };
    let mut sizes: Vec<Option<u64>> = view.disks.iter().map(size).collect();
    for group in view.groups.iter().filter(|group| group.place.is_pinned) {
        for disk in group.disks() {
            sizes[disk] = sizes[disk].map(|size| size.saturating_sub(group.bytes));
        }
    }
    sizes
}

impl<'a> Need<'a> {
    fn new(view: &'a View, pool: Pool, zone: Option<&str>, disk_sizes: &[Option<u64>]) -> Need<'a> {
        let is_here = |disk: &DiskView| zone.is_none_or(|zone| view.zone_name(disk) == zone);
        let mut sizes = BTreeMap::new();
        for (disk, size) in view.disks.iter().zip(disk_sizes) {
            if let Some((node, size)) = disk.node.zip(*size).filter(|_| pool.has_disk(disk) && is_here(disk))
            {
                *sizes.entry(node).or_default() += size;
            }
        }
        // Narrower groups fit where these do not, and their own pool counts both.
        let competes = |group: &&GroupView| {
            !group.place.is_pinned
                && group.slots.len() >= pool.scheme.width()
                && (pool.class.is_none() || pool.class == group.place.class)
        };
        let bytes_here = |group: &GroupView| {
            group.bytes * group.disks().filter(|at| is_here(&view.disks[*at])).count() as u64
        };
        let bytes = view.groups.iter().filter(competes).map(bytes_here).sum();
        Need { view, width: pool.scheme.width().div_ceil(if zone.is_some() { 2 } else { 1 }), bytes, sizes }
    }

    /// The space of the used nodes: summed up for each zone, and for each node that has none.
    fn by_zone(&self, used: &BTreeSet<usize>) -> (BTreeMap<usize, u64>, Vec<u64>) {
        let (mut zones, mut others) = (BTreeMap::new(), Vec::new());
        for (node, size) in self.sizes.iter().filter(|(node, _)| used.contains(node)) {
            match self.view.nodes[*node].zone {
                Some(zone) => *zones.entry(zone).or_default() += size,
                None => others.push(*size),
            }
        }
        (zones, others)
    }

    /// Whether the used nodes suffice without one that is avoided now, or else without one that is not.
    fn is_met(&self, used: &BTreeSet<usize>, is_avoided: bool) -> bool {
        let (zones, others) = self.by_zone(used);
        // With enough zones, each gets one copy at most.
        let sizes: Vec<u64> = match zones.len() >= self.width {
            true => zones.into_values().chain(others).collect(),
            false => {
                self.sizes.iter().filter(|(node, _)| used.contains(node)).map(|(_, size)| *size).collect()
            }
        };
        let percent = if is_avoided { USED_ABOVE_PERCENT } else { AVOIDED_UP_TO_PERCENT };
        sizes.len() >= self.width
            && self.bytes / self.width as u64 <= extents::capacity(sizes, self.width) / 100 * percent
    }

    fn unused(&self, used: &BTreeSet<usize>) -> Vec<usize> {
        self.sizes.keys().copied().filter(|node| !used.contains(node)).collect()
    }

    fn add_tainted(&self, used: &mut BTreeSet<usize>) {
        let nodes = &self.view.nodes;
        let mut tainted = self.unused(used);
        tainted.retain(|node| !is_spot(self.view, *node));
        if self.is_met(used, tainted.iter().all(|node| nodes[*node].is_avoided())) {
            let (zones, others) = self.by_zone(used);
            let lacks_zones = others.is_empty() && zones.len() < self.width.min(ZONES_WANTED);
            tainted.retain(|node| {
                lacks_zones && nodes[*node].zone.is_some_and(|zone| !zones.contains_key(&zone))
            });
        }
        used.extend(tainted);
    }

    fn add_spot(&self, used: &mut BTreeSet<usize>) {
        let nodes = &self.view.nodes;
        let mut spot = self.unused(used);
        // Using only a few of them would protect nothing.
        if self.sizes.keys().all(|node| is_spot(self.view, *node)) {
            return used.extend(spot);
        }
        spot.retain(|node| is_spot(self.view, *node));
        loop {
            let (zones, _) = self.by_zone(used);
            let rank = |node: &usize| {
                let zone_size = nodes[*node].zone.and_then(|zone| zones.get(&zone)).copied().unwrap_or(0);
                (nodes[*node].is_avoided(), zone_size)
            };
            match spot.iter().copied().filter(|node| !used.contains(node)).min_by_key(rank) {
                Some(next) if !self.is_met(used, nodes[next].is_avoided()) => _ = used.insert(next),
                _ => return,
            }
        }
    }
}
