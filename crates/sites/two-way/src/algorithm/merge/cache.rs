//! Remembers what a merge has found out about directories, because their files all ask the same.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};

/// A cache with this many entries is emptied.
const ENTRIES_MAX: usize = 4_096;

pub(super) struct Cache<K, V>(Mutex<BTreeMap<K, V>>);

impl<K: Ord, V: Clone> Cache<K, V> {
    pub(super) fn new() -> Cache<K, V> {
        Cache(Mutex::new(BTreeMap::new()))
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<K, V>> {
        self.0.lock()
    }

    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.entries().get(key).cloned()
    }

    pub(super) fn insert(&self, key: K, value: V) {
        let mut entries = self.entries();
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key, value);
    }

    pub(super) fn clear(&self) {
        self.entries().clear();
    }
}
