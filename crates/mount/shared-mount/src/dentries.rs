//! The dentries that the kernel may have of each node ID, on a mount that lets it cache names.
//!
//! A record outlasts the name's lifetime, because a caller may be delayed for any time between following the name and sending its
//! request. It is removed when this mount removes the name, or when the kernel forgets the inode.

use std::collections::HashMap;
use std::time::Duration;

use namespace::WHOLE_VOLUME;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use types::Ino;

use crate::nodeid::NodeId;
use crate::references::Place;

/// The most dentries that are recorded for one node ID.
const DENTRIES_MAX: usize = 16;

struct Dentry {
    place: Place,
    /// When it was last given a lifetime.
    given: Option<Instant>,
    /// The lease stamp from before the name was last seen to refer to the inode.
    stamp: Option<u64>,
    /// Whether the name's last lifetime ended while the lease was held, so no caller followed it while it was stale.
    is_settled: bool,
}

#[derive(Default)]
struct Node {
    /// The oldest first.
    dentries: Vec<Dentry>,
    /// A dentry with a lifetime was left out for lack of room.
    is_incomplete: bool,
}

/// The recorded dentries of each node ID.
#[derive(Default)]
pub(crate) struct Dentries(Mutex<HashMap<NodeId, Node>>);

impl Node {
    /// The record of a place, which is added if it is missing.
    fn at(&mut self, place: Place) -> &mut Dentry {
        let at = self.dentries.iter().position(|dentry| dentry.place == place).unwrap_or_else(|| {
            if self.dentries.len() == DENTRIES_MAX {
                self.is_incomplete |= self.dentries.remove(0).given.is_some();
            }
            self.dentries.reserve_exact(1);
            self.dentries.push(Dentry { place, given: None, stamp: None, is_settled: false });
            self.dentries.len() - 1
        });
        &mut self.dentries[at]
    }
}

impl Dentries {
    fn nodes(&self) -> MutexGuard<'_, HashMap<NodeId, Node>> {
        self.0.lock()
    }

    /// Records a name that was looked up after `stamp`, before the kernel gets it.
    pub(crate) fn note(&self, id: NodeId, place: Place, stamp: u64, has_lifetime: bool) {
        let mut nodes = self.nodes();
        let dentry = nodes.entry(id).or_default().at(place);
        dentry.stamp = dentry.stamp.max(Some(stamp));
        if has_lifetime {
            (dentry.given, dentry.is_settled) = (Some(Instant::now()), false);
        }
    }

    /// Records that a name still referred to its inode after `stamp`.
    pub(crate) fn confirm(&self, id: NodeId, place: &Place, stamp: u64) {
        let mut nodes = self.nodes();
        let dentries = nodes.get_mut(&id).into_iter().flat_map(|node| &mut node.dentries);
        for dentry in dentries.filter(|dentry| dentry.place == *place) {
            dentry.stamp = dentry.stamp.max(Some(stamp));
        }
    }

    /// This mount has moved or removed a name, and the kernel does the same with its dentry.
    pub(crate) fn relocate(&self, id: NodeId, from: &Place, to: Option<&Place>) {
        let mut nodes = self.nodes();
        // The mount's own changes end no lease, and the name may have a second dentry below an alias of its directory.
        for id in [id, NodeId(id.ino())] {
            let dentries = nodes.get_mut(&id).into_iter().flat_map(|node| &mut node.dentries);
            dentries.for_each(|dentry| dentry.stamp = None);
        }
        let Some(node) = nodes.get_mut(&id) else { return };
        let Some(at) = node.dentries.iter().position(|dentry| dentry.place == *from) else { return };
        let Dentry { given, is_settled, .. } = node.dentries.remove(at);
        if let Some(to) = to {
            let moved = node.at(to.clone());
            moved.is_settled = is_settled && (moved.is_settled || moved.given.is_none());
            moved.given = moved.given.max(given);
        }
    }

    /// Records that the kernel no longer uses the names of one inode, or of all, provided that the inode still
    /// `is_leased`.
    pub(crate) fn settle(&self, key: Ino, is_leased: impl Fn(Ino) -> bool) {
        let settle = |id: NodeId, node: &mut Node| {
            if is_leased(id.ino()) {
                node.is_incomplete = false;
                node.dentries.iter_mut().for_each(|dentry| dentry.is_settled = true);
            }
        };
        let mut nodes = self.nodes();
        if key == WHOLE_VOLUME {
            nodes.iter_mut().for_each(|(id, node)| settle(*id, node));
        } else if let Some(node) = nodes.get_mut(&NodeId(key)) {
            settle(NodeId(key), node);
        }
    }

    /// The names of a node ID that were given a lifetime `within` this time.
    pub(crate) fn cached(&self, id: NodeId, within: Duration) -> Vec<Place> {
        let nodes = self.nodes();
        let dentries = nodes.get(&id).into_iter().flat_map(|node| &node.dentries);
        let cached = dentries.filter(|dentry| dentry.given.is_some_and(|given| given.elapsed() <= within));
        cached.map(|dentry| dentry.place.clone()).collect()
    }

    /// Removes the records of a node ID if it `is_forgotten`. That is asked under the lock, because a lookup may be returning it.
    pub(crate) fn forget(&self, id: NodeId, is_forgotten: impl FnOnce() -> bool) {
        let mut nodes = self.nodes();
        if is_forgotten() {
            nodes.remove(&id);
        }
    }

    /// Whether any dentry of a node ID is recorded.
    pub(crate) fn is_known(&self, id: NodeId) -> bool {
        self.nodes().get(&id).is_some_and(|node| !node.dentries.is_empty())
    }

    /// Whether the kernel may be caching a name of a node ID that is not recorded.
    pub(crate) fn is_incomplete(&self, id: NodeId) -> bool {
        self.nodes().get(&id).is_some_and(|node| node.is_incomplete)
    }

    /// These node IDs, and all directories above them.
    pub(crate) fn with_ancestors(&self, ids: &[NodeId]) -> Vec<NodeId> {
        let (nodes, mut all, mut next) = (self.nodes(), ids.to_vec(), 0);
        all.dedup();
        while let Some(id) = all.get(next).copied() {
            for dentry in nodes.get(&id).into_iter().flat_map(|node| &node.dentries) {
                if !all.contains(&dentry.place.parent) {
                    all.push(dentry.place.parent);
                }
            }
            next += 1;
        }
        all
    }

    /// The names of a node ID that were given a lifetime `within` this time, and that another mount may have removed. A
    /// name that `is_protected` by a lease since its stamp cannot have been removed.
    pub(crate) fn unconfirmed(
        &self,
        id: NodeId,
        within: Duration,
        is_protected: impl Fn(&Place, u64) -> bool,
    ) -> Vec<Place> {
        let nodes = self.nodes();
        let is_unconfirmed = |dentry: &&Dentry| {
            dentry.given.is_some_and(|given| given.elapsed() <= within)
                && !dentry.is_settled
                && !dentry.stamp.is_some_and(|stamp| is_protected(&dentry.place, stamp))
        };
        let dentries = nodes.get(&id).into_iter().flat_map(|node| &node.dentries);
        dentries.filter(is_unconfirmed).map(|dentry| dentry.place.clone()).collect()
    }
}
