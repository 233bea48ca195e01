//! The names under which the kernel may have cached each node ID, for `claims`.
//!
//! A record outlasts the name's lifetime, because a caller may be delayed for any time after it has followed the name. It is removed
//! when this mount removes the name, or when the kernel forgets the inode.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::nodeid::NodeId;
use crate::references::Place;

/// The most names that are recorded for one node ID.
const DENTRIES_MAX: usize = 16;

/// The recorded names of each node ID, the oldest first.
#[derive(Default)]
pub(crate) struct Dentries(Mutex<HashMap<NodeId, Vec<Place>>>);

fn add(places: &mut Vec<Place>, place: &Place) {
    if !places.contains(place) {
        if places.len() == DENTRIES_MAX {
            places.remove(0);
        }
        places.reserve_exact(1);
        places.push(place.clone());
    }
}

impl Dentries {
    /// Records a name that is about to get a lifetime.
    pub(crate) fn note(&self, id: NodeId, place: &Place) {
        add(self.0.lock().entry(id).or_default(), place);
    }

    /// The kernel is about to move or drop a dentry.
    pub(crate) fn relocate(&self, id: NodeId, from: &Place, to: Option<&Place>) {
        let mut nodes = self.0.lock();
        let Some(places) = nodes.get_mut(&id) else { return };
        let Some(at) = places.iter().position(|place| place == from) else { return };
        places.remove(at);
        to.into_iter().for_each(|to| add(places, to));
    }

    pub(crate) fn of(&self, id: NodeId) -> Vec<Place> {
        self.0.lock().get(&id).cloned().unwrap_or_default()
    }

    /// Removes the records of a node ID if it `is_forgotten`. That is asked under the lock, because a lookup may be returning it.
    pub(crate) fn forget(&self, id: NodeId, is_forgotten: impl FnOnce() -> bool) {
        let mut nodes = self.0.lock();
        if is_forgotten() {
            nodes.remove(&id);
        }
    }
}
