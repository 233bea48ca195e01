//! Chooses and records the node of each narrow volume with one copy.
//!
//! Without a recorded node, the rule picks one by a hash. That choice changes as nodes come and go, which would split the volume. A
//! hash also often puts two volumes on one node, and the instances of a database that replicates itself must not fail together.

use std::collections::{BTreeMap, VecDeque};

use extents::{Room, Rule};
use namespace::PlacementChange;
use store::Space;
use types::{Errno, VolumeId, VolumeLocality, VolumeOptions};

use super::{Driver, DriverError, Schemes};
use crate::destinations::Destinations;
use crate::feasibility::can_stay;
use crate::view::View;

/// A new volume avoids the nodes of this many volumes before it.
const RECENT: usize = 2;

/// The most volumes that get a node in one round.
const PER_ROUND: usize = 64;

/// Whether the cluster chooses the volume's node. With locality, its mounts or its creator do.
fn needs_home(options: &VolumeOptions) -> bool {
    options.lies_on_one_node() && options.locality() == VolumeLocality::None
}

/// Whether the option `node` can hold this name.
fn is_valid(name: &str) -> bool {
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

impl Driver {
    /// Gives a node to a narrow volume with one copy that is about to be created, unless it has one.
    pub(crate) fn choose_home(&self, options: &mut VolumeOptions) {
        if !needs_home(options) || options.node().is_some() {
            return;
        }
        let (view, class, homes) = (self.view(), options.device_class(), self.schemes().homes.clone());
        let mut spaces = vec![Space::default(); view.nodes.len()];
        for disk in view.disks.iter().filter(|disk| disk.works && view.is_in_use(disk) && disk.suits(class)) {
            let Some(node) = disk.node else { continue };
            spaces[node].total += disk.space.total;
            spaces[node].free += disk.space.free;
        }
        let nodes = view.nodes.iter().map(|node| node.name.as_str()).zip(spaces);
        let mut hints = self.hints();
        let recent = &mut hints.recent_homes;
        let Some(home) = choose(nodes.filter(|(name, _)| is_valid(name)), &homes, recent) else { return };
        options.set(VolumeOptions::NODE, home).expect("the name is valid");
        recent.push_back(home.to_owned());
        if recent.len() > RECENT {
            recent.pop_front();
        }
        drop(hints);
        *self.schemes().homes.entry(home.to_owned()).or_default() += 1;
    }

    /// Records a node for existing volumes that have none, or whose node has left. It is the one that the rule picks, because writers
    /// and drains have already taken data there. The caller holds `changing`.
    pub(super) async fn record_homes(&self, view: &View) -> Result<(), DriverError> {
        if !view.is_settled {
            return Ok(());
        }
        let disks = view.disks_by_node();
        let homeless = |(volume, options): (&VolumeId, &VolumeOptions)| {
            let node = options.node().and_then(|node| view.find_node(node));
            let has_home = node.is_some_and(|node| can_stay(view, &disks[node], options.device_class()));
            (needs_home(options) && !has_home).then(|| Rule::of(*volume, options, (None, None), 0))
        };
        let mut rules: Vec<Rule> = self.schemes().volumes.iter().filter_map(homeless).collect();
        rules.retain(|rule| self.service().is_reachable(rule.likes.volume));
        rules.retain(|rule| !self.schemes().heirs.contains_key(&rule.likes.volume));
        let with_home = |rule: &Rule| {
            let home = Destinations::new(view).favored(rule).first()?.place.nodes.first()?.to_string();
            is_valid(&home).then_some((rule.likes.volume, home))
        };
        let homes: Vec<_> = rules.iter().filter_map(with_home).take(PER_ROUND).collect();
        for (volume, home) in homes {
            let changes = vec![(VolumeOptions::NODE.into(), home.clone().into_bytes())];
            match self.change(PlacementChange::SetOptions { volume, changes }).await {
                Err(DriverError::Refused(Errno::ENOENT)) => continue,
                done => done?,
            }
            tracing::info!(%volume, node = home, "a volume with one copy has a new node");
        }
        Ok(())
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
