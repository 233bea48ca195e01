//! A buffer of uncommitted row changes on top of the stored rows, with savepoints to undo a failed command.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::merged::Merged;
use crate::rows::{Batch, Rows, RowsError, Write};

/// A view of the rows as they will be once the buffered changes are committed.
pub(crate) struct Overlay<'a> {
    rows: &'a dyn Rows,
    changes: BTreeMap<Vec<u8>, Write>,
    /// The undo log since the last savepoint: each changed key, with its previous entry in `changes`.
    undo: Vec<(Vec<u8>, Option<Write>)>,
    /// No undo log is kept, so the overlay cannot roll back.
    once: bool,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(rows: &'a dyn Rows) -> Overlay<'a> {
        Overlay { rows, changes: BTreeMap::new(), undo: Vec::new(), once: false }
    }

    /// An overlay without an undo log, for a caller that discards the whole overlay on failure.
    pub(crate) fn once(rows: &'a dyn Rows) -> Overlay<'a> {
        Overlay { once: true, ..Overlay::new(rows) }
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.change(key, Write::Put(value));
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.change(key, Write::Delete);
    }

    pub(crate) fn extend(&mut self, batch: Batch) {
        batch.into_iter().for_each(|(key, write)| self.change(key, write));
    }

    /// The rows without the changes.
    pub(crate) fn stored(&self) -> &'a dyn Rows {
        self.rows
    }

    /// The changes, in key order.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (&Vec<u8>, &Write)> {
        self.changes.iter()
    }

    fn change(&mut self, key: Vec<u8>, write: Write) {
        if self.once {
            self.changes.insert(key, write);
            return;
        }
        let before = self.changes.insert(key.clone(), write);
        self.undo.push((key, before));
    }

    /// Sets a savepoint: the changes so far can no longer be rolled back.
    pub(crate) fn set_savepoint(&mut self) {
        self.undo.clear();
    }

    /// Undoes all changes since the last [`Overlay::set_savepoint`].
    pub(crate) fn roll_back(&mut self) {
        debug_assert!(!self.once, "an overlay without an undo log cannot roll back");
        while let Some((key, before)) = self.undo.pop() {
            match before {
                Some(write) => self.changes.insert(key, write),
                None => self.changes.remove(&key),
            };
        }
    }

    fn merged(&self) -> Merged<'_> {
        Merged { stored: self.rows, changes: &self.changes }
    }

    pub(crate) fn into_batch(self) -> Batch {
        self.changes.into_iter().collect()
    }
}

impl Rows for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.merged().get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.merged().scan(from, to, backward, each)
    }
}

#[cfg(test)]
mod tests {
    use super::Overlay;
    use crate::memory::MemoryRows;
    use crate::rows::Rows;
    use alloc::vec;
    use alloc::vec::Vec;
    use proptest::prelude::{any, prop, proptest};

    fn seen(rows: &dyn Rows, from: u8, to: u8, backward: bool, max: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut seen = Vec::new();
        rows.scan(&[from], &[to], backward, &mut |key, value| {
            seen.push((key.to_vec(), value.to_vec()));
            seen.len() < max
        })
        .unwrap();
        seen
    }

    proptest! {
        #[test]
        fn reads_through_an_overlay_are_those_of_the_rows_after_its_batch(
            base in prop::collection::vec((0u8..32, any::<u8>()), 0..20),
            kept in prop::collection::vec((0u8..32, any::<Option<u8>>()), 0..20),
            dropped in prop::collection::vec((0u8..32, any::<Option<u8>>()), 0..20),
            (from, to, max) in (0u8..32, 0u8..32, 1usize..8),
        ) {
            let mut rows = MemoryRows::default();
            for (key, value) in base {
                rows.0.insert(vec![key], vec![value]);
            }
            let before = rows.clone();
            let mut overlay = Overlay::new(&before);
            let change = |overlay: &mut Overlay<'_>, key: u8, value: Option<u8>| match value {
                Some(value) => overlay.put(vec![key], vec![value]),
                None => overlay.delete(vec![key]),
            };
            for (key, value) in kept {
                change(&mut overlay, key, value);
            }
            overlay.set_savepoint();
            for (key, value) in dropped {
                change(&mut overlay, key, value);
            }
            overlay.roll_back();
            let mut both = Vec::new();
            for backward in [false, true] {
                both.push(seen(&overlay, from, to, backward, max));
            }
            let batch = overlay.into_batch();
            assert!(batch.is_sorted_by(|a, b| a.0 < b.0));
            rows.commit(&batch);
            for (backward, through) in [false, true].into_iter().zip(both) {
                assert_eq!(through, seen(&rows, from, to, backward, max));
            }
        }
    }
}
