//! An in-memory row store, for the tests of this crate and of the crates that use it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::rows::{Batch, Rows, RowsError, Write};

/// An ordered map that implements [`Rows`].
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct MemoryRows(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl MemoryRows {
    /// Applies the changes of a batch.
    pub fn commit(&mut self, batch: &Batch) {
        for (key, write) in batch {
            match write {
                Write::Put(value) => self.0.insert(key.clone(), value.clone()),
                Write::Delete => self.0.remove(key),
            };
        }
    }
}

impl Rows for MemoryRows {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Rows::get(&self.0, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.0.scan(from, to, backward, each)
    }
}

impl Rows for BTreeMap<Vec<u8>, Vec<u8>> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        if from >= to {
            return Ok(());
        }
        let mut range = self.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        while let Some((key, value)) = if backward { range.next_back() } else { range.next() } {
            if !each(key, value) {
                break;
            }
        }
        Ok(())
    }
}
