//! Chooses the first node of each narrow volume with one copy. `rehoming.rs` changes it later.
//!
//! Without a recorded node, the rule picks one by a hash. That choice changes as nodes come and go, which would split the volume. A
//! hash also often puts two volumes on one node, and the instances of a database that replicates itself must not fail together.

use std::collections::{BTreeMap, VecDeque};

use extents::Room;
use store::Space;
use types::{DeviceClass, VolumeLocality, VolumeOptions};

use super::{Driver, Schemes};
use crate::view::View;

/// A new volume avoids the nodes of this many volumes before it.
const RECENT: usize = 2;

/// Whether the cluster chooses the volume's node. With locality, its mounts or its creator do.
pub(super) fn needs_home(options: &VolumeOptions) -> bool {
    options.lies_on_one_node() && options.locality() == VolumeLocality::None
}

/// Whether the option `node` can hold this name.
pub(super) fn is_valid(name: &str) -> bool {
    let mut options = VolumeOptions::default();
    options.set(VolumeOptions::NODE, name).is_ok() && options.node() == Some(name)
}

/// Chooses among nodes with these spaces: one with room, then one that was not chosen recently, then the one with the fewest volumes
/// for its size. `recent` has the last choices, the oldest first.
fn choose<'a>(
    nodes: impl Iterator<Item = (&'a str, Space)>,
    homes: &BTreeMap<String, u64>,
    recent: &VecDeque<String>,
) -> Option<&'a str> {
    let rank = |(name, space): &(&'a str, Space)| {
        let volumes = homes.get(*name).map_or(1, |volumes| volumes + 1);
        // Whole mebibytes, so that nodes of nearly the same size tie.
        let bytes_each = std::cmp::Reverse((space.total / volumes) >> 20);
        (Room::of(*space), recent.iter().rposition(|other| other.as_str() == *name), bytes_each, *name)
    };
    nodes.filter(|(_, space)| space.total > 0).min_by_key(rank).map(|(name, _)| name)
}

impl Schemes {
    pub(super) fn count_homes(&mut self) {
        self.homes.clear();
        for home in self.volumes.values().filter_map(VolumeOptions::home) {
            *self.homes.entry(home.to_owned()).or_default() += 1;
        }
    }
}

/// The space of each node's working disks of this class that take data.
pub(super) fn spaces(view: &View, class: Option<DeviceClass>) -> Vec<Space> {
    let mut spaces = vec![Space::default(); view.nodes.len()];
    for disk in view.disks.iter().filter(|disk| disk.works && view.takes_data(disk) && disk.suits(class)) {
        let Some(node) = disk.node else { continue };
        spaces[node].total += disk.space.total;
        spaces[node].free += disk.space.free;
    }
    spaces
}

impl Driver {
    /// Gives a node to a narrow volume with one copy that is about to be created, unless it has one.
    pub(crate) fn choose_home(&self, options: &mut VolumeOptions) {
        if needs_home(options)
            && options.node().is_none()
            && let Some(home) = self.next_home(&self.view(), options.device_class())
        {
            options.set(VolumeOptions::NODE, &home).expect("the name is valid");
        }
    }

    /// Chooses the node for one more volume of this class, and counts the volume there.
    pub(super) fn next_home(&self, view: &View, class: Option<DeviceClass>) -> Option<String> {
        let homes = self.schemes().homes.clone();
        let nodes = view.nodes.iter().map(|node| node.name.as_str()).zip(spaces(view, class));
        let mut hints = self.hints();
        let recent = &mut hints.recent_homes;
        let home = choose(nodes.filter(|(name, _)| is_valid(name)), &homes, recent)?;
        recent.push_back(home.to_owned());
        if recent.len() > RECENT {
            recent.pop_front();
        }
        drop(hints);
        *self.schemes().homes.entry(home.to_owned()).or_default() += 1;
        Some(home.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, RECENT, Space, VecDeque, choose};

    /// The nodes of `count` new volumes, given each node's size and free space in GiB and the volumes that it has.
    fn homes(nodes: &[(&'static str, u64, u64, u64)], count: usize) -> String {
        let mut homes: BTreeMap<String, u64> = nodes.iter().map(|node| (node.0.into(), node.3)).collect();
        let (mut recent, mut chosen) = (VecDeque::new(), String::new());
        for _ in 0..count {
            let spaces = nodes.iter().map(|node| (node.0, Space { total: node.1 << 30, free: node.2 << 30 }));
            let home = choose(spaces, &homes, &recent).expect("a node");
            *homes.entry(home.into()).or_default() += 1;
            recent.push_back(home.into());
            recent.drain(..recent.len().saturating_sub(RECENT));
            chosen += home;
        }
        chosen
    }

    #[test]
    fn consecutive_volumes_lie_on_different_nodes_even_if_one_is_new() {
        assert_eq!(homes(&[("a", 100, 50, 20), ("b", 100, 50, 20), ("c", 100, 100, 0)], 6), "cabcab");
    }

    #[test]
    fn crowded_and_empty_nodes_get_no_volume() {
        assert_eq!(homes(&[("a", 100, 10, 0), ("b", 100, 50, 9), ("c", 0, 0, 0)], 3), "bbb");
    }
}
