//! Where the data of volumes is, by node and by device class, and how much of it is not where it should be.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::ByteSize;

use crate::{DiskReport, DiskState, Report};

/// Stands for the class of disks that have none.
pub const UNKNOWN_CLASS: &str = "unknown";

/// The most entries in [`DataLocation::nodes`]. The overview repeats them for every volume.
const SHARES_MAX: usize = 16;

/// The bytes of a volume on one node's disks of one class.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeShare {
    /// The node; empty on one machine.
    pub node: String,
    /// The class of the disks, if they have one.
    pub class: Option<String>,
    /// The size of the copies and shards on them.
    pub bytes: u64,
}

/// The copies and shards of a volume that belong on one node's disks of one class, and are out of reach.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AwayShare {
    /// The node; empty on one machine.
    pub node: String,
    /// The class of the disks, if they have one.
    pub class: Option<String>,
    /// The size of the copies and shards.
    pub bytes: u64,
    /// Of these, the bytes that [`DataLocation::nodes`] counts too. A group keeps its last disks, even if they do not work.
    pub counted_bytes: u64,
}

/// Where the data of a volume and its snapshots is. The data that a clone shares is included if `inherited_bytes` counts it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataLocation {
    /// The 16 largest shares, largest first.
    pub nodes: Vec<NodeShare>,
    /// The 16 largest shares on disks that are away or have failed, largest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub away: Vec<AwayShare>,
    /// The number of all nodes that have some of the data.
    pub node_count: u64,
    /// The size of the copies and shards in each class.
    pub classes: BTreeMap<String, u64>,
    /// The size of all copies and shards.
    pub stored_bytes: u64,
    /// The data on disks of a class that its policy does not allow, before replication.
    pub wrong_class_bytes: u64,
    /// The data that lacks a copy on the node that its locality names, before replication.
    pub remote_bytes: u64,
    /// The data that a clone shares with the volumes that wrote it, before replication. It follows their placement.
    pub inherited_bytes: u64,
    /// Whether a job is moving the volume's data.
    pub is_moving: bool,
    /// Why the data stays where it is: it is misplaced and cannot move, its volume waits for its node, or a clone has asked for that.
    pub obstacle: Option<String>,
}

impl DataLocation {
    /// Sums up shares, which may repeat a node and a class.
    pub fn of(shares: impl IntoIterator<Item = NodeShare>) -> DataLocation {
        let (mut sums, mut classes) = (BTreeMap::<_, u64>::new(), BTreeMap::<_, u64>::new());
        for NodeShare { node, class, bytes } in shares.into_iter().filter(|share| share.bytes > 0) {
            *classes.entry(class.as_deref().unwrap_or(UNKNOWN_CLASS).to_owned()).or_default() += bytes;
            *sums.entry((node, class)).or_default() += bytes;
        }
        let node_count = sums.keys().map(|(node, _)| node).collect::<BTreeSet<_>>().len() as u64;
        let mut nodes =
            Vec::from_iter(sums.into_iter().map(|((node, class), bytes)| NodeShare { node, class, bytes }));
        nodes.sort_by_key(|share| Reverse(share.bytes));
        nodes.truncate(SHARES_MAX);
        let stored_bytes = classes.values().sum();
        DataLocation { nodes, node_count, classes, stored_bytes, ..DataLocation::default() }
    }

    /// Sums up the shares that are out of reach, which may repeat a node and a class.
    pub fn with_away(self, shares: impl IntoIterator<Item = AwayShare>) -> DataLocation {
        let mut sums = BTreeMap::<_, AwayShare>::new();
        for share in shares.into_iter().filter(|share| share.bytes > 0) {
            let empty = AwayShare { bytes: 0, counted_bytes: 0, ..share.clone() };
            let sum = sums.entry((share.node, share.class)).or_insert(empty);
            sum.bytes += share.bytes;
            sum.counted_bytes += share.counted_bytes;
        }
        let mut away = Vec::from_iter(sums.into_values());
        away.sort_by_key(|share| Reverse(share.bytes));
        away.truncate(SHARES_MAX);
        DataLocation { away, ..self }
    }

    /// The bytes of one of `nodes` that are on working disks.
    pub fn reachable_bytes(&self, share: &NodeShare) -> u64 {
        let away = self.away.iter().find(|away| away.node == share.node && away.class == share.class);
        share.bytes.saturating_sub(away.map_or(0, |away| away.counted_bytes))
    }

    /// Describes the data that is not where the volume's options want it, if there is any.
    pub fn misplacement(&self) -> Option<String> {
        let parts = [
            (self.wrong_class_bytes, "is on disks of another class"),
            (self.remote_bytes, "has no copy on its node"),
        ];
        let parts = parts.into_iter().filter(|(bytes, _)| *bytes > 0);
        parts
            .map(|(bytes, what)| format!("{} of its data {what}", ByteSize(bytes)))
            .reduce(|first, second| format!("{first}, and {second}"))
    }

    /// Whether misplaced data needs attention, because nothing is moving it. Data without a copy on its node counts only once a
    /// job has given up on it: for the first minutes after a pod has moved, that state is normal.
    pub fn is_stuck(&self) -> bool {
        !self.is_moving && (self.wrong_class_bytes > 0 || self.remote_bytes > 0 && self.obstacle.is_some())
    }
}

/// The space of some disks that take data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskSpace {
    /// The number of disks.
    pub disks: u64,
    /// Their capacity.
    pub data_bytes: u64,
    /// Their free space.
    pub free_bytes: u64,
}

impl Report {
    /// The disks that work and are not drained.
    pub fn usable_disks(&self) -> impl Iterator<Item = &DiskReport> {
        let drained = self.placement.as_ref().map_or(&[][..], |placement| &placement.drained_disks);
        let works = |disk: &&DiskReport| !matches!(disk.state, DiskState::Away | DiskState::Failed);
        self.disks.iter().filter(works).filter(move |disk| !drained.contains(&disk.uuid))
    }

    /// The space of the usable disks in each class. A class whose disks are all away or drained has none.
    pub fn space_by_class(&self) -> BTreeMap<&str, DiskSpace> {
        let mut classes: BTreeMap<_, _> =
            self.disks.iter().map(|disk| (disk.class_name(), DiskSpace::default())).collect();
        self.usable_disks().for_each(|disk| classes.entry(disk.class_name()).or_default().add_disk(disk));
        classes
    }
}

impl DiskSpace {
    /// Counts one more disk.
    pub fn add_disk(&mut self, disk: &DiskReport) {
        self.disks += 1;
        self.data_bytes = self.data_bytes.saturating_add(disk.data_bytes);
        self.free_bytes = self.free_bytes.saturating_add(disk.free_bytes);
    }
}

impl DiskReport {
    /// Its class, or [`UNKNOWN_CLASS`].
    pub fn class_name(&self) -> &str {
        self.class.as_deref().unwrap_or(UNKNOWN_CLASS)
    }
}

#[cfg(test)]
mod tests {
    use super::{DataLocation, NodeShare};

    #[test]
    fn the_sums_include_the_shares_that_are_left_out() {
        let share = |node: u64, class: Option<&str>| NodeShare {
            node: format!("n{node}"),
            class: class.map(Into::into),
            bytes: node,
        };
        let location = DataLocation::of(
            (0..=20).map(|node| share(node, Some("ssd"))).chain([share(3, None), share(19, Some("ssd"))]),
        );
        assert_eq!((location.nodes.len(), location.node_count, location.stored_bytes), (16, 20, 232));
        assert_eq!(location.nodes[0], NodeShare { bytes: 38, ..share(19, Some("ssd")) });
        assert_eq!(location.classes, [("ssd".into(), 229), ("unknown".into(), 3)].into());
    }

    #[test]
    fn a_volume_that_is_about_to_follow_its_pod_is_not_stuck() {
        let remote = DataLocation { remote_bytes: 1, ..DataLocation::default() };
        let given_up = DataLocation { obstacle: Some("no room".into()), ..remote.clone() };
        let wrong = DataLocation { wrong_class_bytes: 1, ..DataLocation::default() };
        let moving = DataLocation { is_moving: true, ..wrong.clone() };
        assert_eq!([remote, given_up, wrong, moving].map(|one| one.is_stuck()), [false, true, true, false]);
    }
}
