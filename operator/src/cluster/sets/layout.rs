//! The set of each pod, and the nodes of each set. Pod k is in set k / size. The servers of one set are on different nodes,
//! and different sets share a node only if they must.

use std::collections::BTreeSet;

use crate::cluster::metadata_volumes::{ReplicaVolume, ReplicaVolumes};

impl ReplicaVolumes {
    /// Completes the last set of so many pods, and returns their number. With one set left, its size is free again.
    pub fn settle_sets(&mut self, pods: usize) -> usize {
        self.set_size = self.set_size.filter(|size| pods > *size);
        self.set_size.map_or(pods, |size| pods.next_multiple_of(size))
    }

    /// The set of the pod with this ordinal.
    fn set_of(&self, ordinal: usize) -> usize {
        self.set_size.map_or(0, |size| ordinal / size)
    }

    /// The volumes in the set of a pod, with their ordinals.
    pub fn in_set_of(&self, ordinal: usize) -> impl Iterator<Item = (usize, &ReplicaVolume)> {
        let all = self.all.iter().map(|(other, pv)| (*other, pv));
        all.filter(move |(other, _)| self.set_of(*other) == self.set_of(ordinal))
    }

    /// The nodes that have a server of the set of a pod.
    pub fn nodes_of_set(&self, ordinal: usize) -> BTreeSet<&str> {
        self.in_set_of(ordinal).map(|(_, pv)| pv.node.as_str()).collect()
    }

    /// The number of servers on a node that are not in the set of a pod.
    pub fn others_on(&self, hostname: &str, ordinal: usize) -> usize {
        let others = self.all.iter().filter(|(other, _)| self.set_of(**other) != self.set_of(ordinal));
        others.filter(|(_, pv)| pv.node == hostname).count()
    }

    /// Whether the pods with these ordinals include a majority of one of several sets.
    pub fn is_majority_of_a_set(&self, ordinals: &[usize]) -> bool {
        let in_set = |set: usize| ordinals.iter().filter(|other| self.set_of(**other) == set).count();
        self.set_size.is_some_and(|size| ordinals.iter().any(|ordinal| in_set(ordinal / size) * 2 > size))
    }
}
