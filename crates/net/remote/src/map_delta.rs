//! The contents of the cluster map, and the deltas between its versions. Pure; the leader and the clients share it.

use std::collections::BTreeMap;

use prost::Message;

use crate::messages::{DiskHead, GroupHead, Malformed, MapDone, NodeHead};

/// The version of the map that a client holds. Sending it asks for deltas.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct MapVersion {
    #[prost(fixed64, tag = "1")]
    pub life: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// A live node with all its disks, whose field `node` is 0.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeDisks {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub at: String,
    #[prost(message, repeated, tag = "3")]
    pub disks: Vec<DiskHead>,
    /// Empty for none.
    #[prost(string, tag = "4")]
    pub zone: String,
    /// The address on the storage network; empty for none.
    #[prost(string, tag = "10")]
    pub storage: String,
}

/// What version `number` changes in the version before it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MapDelta {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// New and changed groups, erasure-coded ones included.
    #[prost(message, repeated, tag = "2")]
    pub groups: Vec<GroupHead>,
    #[prost(uint32, repeated, tag = "3")]
    pub removed_groups: Vec<u32>,
    /// New and changed nodes.
    #[prost(message, repeated, tag = "4")]
    pub nodes: Vec<NodeDisks>,
    #[prost(string, repeated, tag = "5")]
    pub removed_nodes: Vec<String>,
}

/// The parts of the map that grow with the cluster.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Contents {
    pub groups: BTreeMap<u32, GroupHead>,
    pub nodes: BTreeMap<String, NodeDisks>,
}

impl NodeDisks {
    /// Whether both have the same zone and the same disks, whatever their state.
    pub(crate) fn has_layout_of(&self, other: &NodeDisks) -> bool {
        self.zone == other.zone
            && self.disks.iter().map(|disk| &disk.disk).eq(other.disks.iter().map(|disk| &disk.disk))
    }
}

impl Contents {
    /// The contents of a whole map.
    pub(crate) fn of(map: MapDone) -> Result<Contents, Malformed> {
        let empty =
            |NodeHead { name, at, zone, storage }| NodeDisks { name, at, zone, storage, disks: Vec::new() };
        let mut nodes: Vec<NodeDisks> = map.nodes.into_iter().map(empty).collect();
        for disk in map.disks {
            let node = nodes.get_mut(disk.node as usize);
            let node = node.ok_or_else(|| Malformed("a disk is on an unknown node".into()))?;
            node.disks.push(DiskHead { node: 0, ..disk });
        }
        Ok(Contents {
            groups: map.groups.into_iter().chain(map.coded_groups).map(|group| (group.id, group)).collect(),
            nodes: nodes.into_iter().map(|node| (node.name.clone(), node)).collect(),
        })
    }

    /// The whole map with these contents and the other fields of `head`.
    pub(crate) fn whole(&self, head: MapDone) -> MapDone {
        let (groups, coded_groups) = self.groups.values().cloned().partition(|group| group.data_shards == 0);
        let (mut nodes, mut disks) = (Vec::new(), Vec::new());
        for (node, index) in self.nodes.values().zip(0..) {
            nodes.push(NodeHead {
                name: node.name.clone(),
                at: node.at.clone(),
                zone: node.zone.clone(),
                storage: node.storage.clone(),
            });
            disks.extend(node.disks.iter().map(|disk| DiskHead { node: index, ..disk.clone() }));
        }
        MapDone { groups, coded_groups, nodes, disks, ..head }
    }

    /// Whether a delta changes only the addresses of nodes and the state of their disks.
    pub(crate) fn keeps_layout(&self, delta: &MapDelta) -> bool {
        let is_known =
            |node: &NodeDisks| self.nodes.get(&node.name).is_some_and(|old| old.has_layout_of(node));
        delta.groups.is_empty()
            && delta.removed_groups.is_empty()
            && delta.removed_nodes.is_empty()
            && delta.nodes.iter().all(is_known)
    }

    pub(crate) fn apply(&mut self, delta: MapDelta) {
        delta.removed_groups.iter().for_each(|id| _ = self.groups.remove(id));
        delta.removed_nodes.iter().for_each(|name| _ = self.nodes.remove(name));
        self.groups.extend(delta.groups.into_iter().map(|group| (group.id, group)));
        self.nodes.extend(delta.nodes.into_iter().map(|node| (node.name.clone(), node)));
    }
}

/// The deltas of an answer that a client at version `known` lacks. An error if they do not lead from there to the answer's version.
pub(crate) fn missing_deltas(known: u64, map: MapDone) -> Result<Vec<MapDelta>, Malformed> {
    let deltas: Vec<MapDelta> = map.deltas.into_iter().filter(|delta| delta.number > known).collect();
    let is_complete = deltas.iter().map(|delta| delta.number - 1).eq(known..map.number);
    is_complete
        .then_some(deltas)
        .ok_or_else(|| Malformed(format!("the deltas do not follow version {known}")))
}
