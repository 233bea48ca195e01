//! A read-only view that merges uncommitted changes with stored rows.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::rows::{Rows, RowsError, Write};

/// Rows as they will be once the changes are stored.
pub struct Merged<'a> {
    /// The stored rows.
    pub stored: &'a dyn Rows,
    /// The uncommitted changes, which take precedence.
    pub changes: &'a BTreeMap<Vec<u8>, Write>,
}

impl Rows for Merged<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        match self.changes.get(key) {
            Some(Write::Put(value)) => Ok(Some(value.clone())),
            Some(Write::Delete) => Ok(None),
            None => self.stored.get(key),
        }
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
        let range = self.changes.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let changes: Box<dyn Iterator<Item = (&Vec<u8>, &Write)>> =
            if backward { Box::new(range.rev()) } else { Box::new(range) };
        let mut changes = changes.peekable();
        let mut go_on = true;
        self.stored.scan(from, to, backward, &mut |key, value| {
            while go_on
                && let Some((changed, write)) = changes.next_if(|(changed, _)| {
                    changed.as_slice() != key && (changed.as_slice() < key) != backward
                })
            {
                if let Write::Put(value) = write {
                    go_on = each(changed, value);
                }
            }
            if !go_on {
                return false;
            }
            go_on = match changes.next_if(|(changed, _)| changed.as_slice() == key) {
                Some((_, Write::Put(value))) => each(key, value),
                Some((_, Write::Delete)) => true,
                None => each(key, value),
            };
            go_on
        })?;
        for (key, write) in changes {
            if !go_on {
                break;
            }
            if let Write::Put(value) = write {
                go_on = each(key, value);
            }
        }
        Ok(())
    }
}
