//! The leader's versions of the cluster map: the current one, and the deltas that led to it. It does no I/O.
//!
//! Every client receives every delta, so a delta must not grow with the cluster while all disks are being written.
//! Small changes of free space are therefore published for only a few nodes per version, in rotation.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;

use crate::map_delta::{Contents, MapDelta, MapVersion, NodeDisks};
use crate::messages::{DiskHead, GroupHead, MapDone};

/// The most nodes in one version whose free space has changed only a little. Smaller clusters are always exact.
const TURNS: usize = 16;

/// A change by more than this fraction of the space that a disk can still take is published at once.
const URGENT_DIVISOR: u64 = 64;

/// The most bytes of deltas that are kept. A client that is further behind gets the whole map.
const HISTORY_BYTES: usize = 128 << 10;

/// The published map.
pub(crate) struct MapLog {
    /// The current version, without its contents. Its number is 0 before the first one.
    head: MapDone,
    contents: Contents,
    /// The latest deltas, oldest first, each encoded as a field of [`MapDone`] so that it can be appended to one.
    history: VecDeque<Vec<u8>>,
    history_bytes: usize,
    /// The whole current version, encoded, once a client has asked for it.
    whole: Option<Vec<u8>>,
    /// The last node published by the rotation.
    last_turn: String,
}

impl MapLog {
    /// Creates an empty log for the leader whose random run ID is `life`.
    pub(crate) fn new(life: u64) -> MapLog {
        MapLog {
            head: MapDone { life, ..MapDone::default() },
            contents: Contents::default(),
            history: VecDeque::new(),
            history_bytes: 0,
            whole: None,
            last_turn: String::new(),
        }
    }

    pub(crate) fn version(&self) -> MapVersion {
        MapVersion { life: self.head.life, number: self.head.number }
    }

    /// Adds a version if anything has changed. `head` has the counts and flags; `groups` is `None` if they are as before.
    pub(crate) fn update(&mut self, head: MapDone, groups: Option<Vec<GroupHead>>, nodes: Vec<NodeDisks>) {
        let head = MapDone { life: self.head.life, number: self.head.number, ..head };
        let mut delta = self.changed_nodes(nodes);
        if let Some(mut groups) = groups {
            let (known, ids) = (&self.contents.groups, groups.iter().map(|group| group.id));
            let ids: BTreeSet<u32> = ids.collect();
            delta.removed_groups = known.keys().copied().filter(|id| !ids.contains(id)).collect();
            groups.retain(|group| known.get(&group.id) != Some(group));
            delta.groups = groups;
        }
        if head.number > 0 && head == self.head && delta == MapDelta::default() {
            return;
        }
        delta.number = head.number + 1;
        let encoded = MapDone { deltas: vec![delta.clone()], ..MapDone::default() }.encode_to_vec();
        self.history_bytes += encoded.len();
        self.history.push_back(encoded);
        while self.history_bytes > HISTORY_BYTES {
            self.history_bytes -= self.history.pop_front().map_or(0, |oldest| oldest.len());
        }
        (self.head, self.whole) = (MapDone { number: delta.number, ..head }, None);
        self.contents.apply(delta);
    }

    /// The delta of the nodes alone.
    fn changed_nodes(&mut self, nodes: Vec<NodeDisks>) -> MapDelta {
        let (known, nodes) = (&self.contents.nodes, nodes.into_iter().map(|node| (node.name.clone(), node)));
        let nodes: BTreeMap<String, NodeDisks> = nodes.collect();
        let removed_nodes = known.keys().filter(|name| !nodes.contains_key(*name)).cloned().collect();
        let changed = nodes.into_values().filter(|node| known.get(&node.name) != Some(node));
        let (mut nodes, mut waiting): (Vec<_>, Vec<_>) =
            changed.partition(|node| known.get(&node.name).is_none_or(|old| is_urgent(old, node)));
        let next = waiting.partition_point(|node| node.name <= self.last_turn);
        waiting.rotate_left(next);
        waiting.truncate(TURNS);
        if let Some(last) = waiting.last() {
            self.last_turn.clone_from(&last.name);
        }
        nodes.append(&mut waiting);
        MapDelta { nodes, removed_nodes, ..MapDelta::default() }
    }

    /// The encoded [`MapDone`] for a client: the deltas since the version that it knows, or else the whole map.
    pub(crate) fn answer(&mut self, known: Option<MapVersion>) -> Vec<u8> {
        let first = known.filter(|known| known.life == self.head.life).and_then(|known| {
            let missed = usize::try_from(self.head.number.checked_sub(known.number)?).ok()?;
            self.history.len().checked_sub(missed)
        });
        let Some(first) = first else {
            let encode = || self.contents.whole(self.head.clone()).encode_to_vec();
            return self.whole.get_or_insert_with(encode).clone();
        };
        let mut answer = MapDone { is_delta: true, ..self.head.clone() }.encode_to_vec();
        self.history.range(first..).for_each(|delta| answer.extend_from_slice(delta));
        answer
    }
}

/// Whether a node's change must be published at once, outside the rotation.
fn is_urgent(old: &NodeDisks, new: &NodeDisks) -> bool {
    let matters = |(old, new): (&DiskHead, &DiskHead)| {
        let slack = old.grown_space().free.min(new.grown_space().free) / URGENT_DIVISOR;
        (old.total, old.failed) != (new.total, new.failed)
            || old.free.abs_diff(new.free) > slack
            || old.grown_free.abs_diff(new.grown_free) > slack
    };
    old.at != new.at
        || old.storage != new.storage
        || !old.has_layout_of(new)
        || old.disks.iter().zip(&new.disks).any(matters)
}
