//! Collections whose memory stays small for volumes with many millions of rows.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::PROBLEMS_MAX;

/// The entries of one page of a [`Table`].
const PAGE: usize = 1_024;

/// A map that is filled in key order. It takes only the bytes of its entries, and never copies them to grow.
pub(super) struct Table<K, V> {
    /// The first key of each page.
    firsts: Vec<K>,
    pages: Vec<Vec<(K, V)>>,
}

impl<K: Ord + Copy, V> Table<K, V> {
    pub(super) fn new() -> Table<K, V> {
        Table { firsts: Vec::new(), pages: Vec::new() }
    }

    /// Adds an entry, whose key must be higher than all others.
    pub(super) fn push(&mut self, key: K, value: V) {
        match self.pages.last_mut().filter(|page| page.len() < PAGE) {
            Some(page) => page.push((key, value)),
            None => {
                self.firsts.push(key);
                self.pages.push(Vec::from([(key, value)]));
            }
        }
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.position(key).map(|(page, at)| &self.pages[page][at].1)
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.position(key).map(|(page, at)| &mut self.pages[page][at].1)
    }

    /// The entry with this many lower keys.
    pub(super) fn nth(&self, index: usize) -> Option<&(K, V)> {
        self.pages.get(index / PAGE)?.get(index % PAGE)
    }

    /// The entries in key order. Each page is freed once it has been passed.
    pub(super) fn into_entries(self) -> impl Iterator<Item = (K, V)> {
        self.pages.into_iter().flatten()
    }

    fn position(&self, key: K) -> Option<(usize, usize)> {
        let page = self.firsts.partition_point(|first| *first <= key).checked_sub(1)?;
        Some((page, self.pages[page].binary_search_by_key(&key, |(key, _)| *key).ok()?))
    }
}

/// Adds a faulty item to a set that keeps only as many as a check can report, namely the lowest.
pub(super) fn keep_lowest<T: Ord>(set: &mut BTreeSet<T>, item: T) {
    set.insert(item);
    if set.len() > PROBLEMS_MAX {
        set.pop_last();
    }
}
