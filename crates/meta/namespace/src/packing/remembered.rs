//! A cache of the extent rows and map rows that the commands of one log entry read.
//!
//! The pass in `account` needs the old value of each such row that has changed. A command has usually just read it, and a second
//! search of the row store would cost more than the rest of the pass.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::RefCell;

use super::account::counted_kind;
use crate::rows::{Rows, RowsError};

/// The rows of one scan that are kept. A write changes the first rows that its scan finds, and passes over many others.
const SCANNED_MAX: usize = 2;

/// Rows that do not change while this view exists.
pub(crate) struct Remembered<'a> {
    stored: &'a dyn Rows,
    known: RefCell<BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
}

impl<'a> Remembered<'a> {
    pub(crate) fn new(stored: &'a dyn Rows) -> Remembered<'a> {
        Remembered { stored, known: RefCell::default() }
    }
}

impl Rows for Remembered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        if counted_kind(key).is_none() {
            return self.stored.get(key);
        }
        if let Some(value) = self.known.borrow().get(key) {
            return Ok(value.clone());
        }
        let value = self.stored.get(key)?;
        self.known.borrow_mut().insert(key.to_vec(), value.clone());
        Ok(value)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        let mut seen = 0;
        self.stored.scan(from, to, backward, &mut |key, value| {
            seen += 1;
            if seen <= SCANNED_MAX && counted_kind(key).is_some() {
                self.known.borrow_mut().insert(key.to_vec(), Some(value.to_vec()));
            }
            each(key, value)
        })
    }
}
