//! Where the data of volumes is, by node and by device class, and how much of it is not where it should be.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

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

/// Where the data of a volume and its snapshots is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataLocation {
    /// The 16 largest shares, largest first.
    pub nodes: Vec<NodeShare>,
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
}
