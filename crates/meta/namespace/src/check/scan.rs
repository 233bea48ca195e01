//! How the checks read rows. The first read of a row reports it if it is malformed, and later reads skip it.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::{Check, Fault};
use crate::describe::key_name;
use crate::rows::RowsError;
use crate::wire::Wire;
use crate::{keys, row};

/// The number of rows between two calls of a check's `progress` callback.
const PROGRESS: u64 = 4_096;

/// A range of keys, without its end.
pub(super) struct Keys {
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
}

impl Keys {
    /// The keys that start with `prefix`.
    pub(super) fn under(prefix: Vec<u8>) -> Keys {
        Keys { to: keys::after(&prefix), from: prefix }
    }
}

fn decode<T: Wire>(key: &[u8], value: &[u8]) -> Result<T, Fault> {
    key_name(key).ok_or(Fault::UnknownKind)?;
    row::body(value).map_err(|why| Fault::Unreadable(why.to_string()))
}

impl Check<'_> {
    /// Reads one row. If it cannot be decoded, reports that and returns `None`.
    pub(super) fn one<T: Wire>(&mut self, key: &[u8]) -> Result<Option<T>, RowsError> {
        let Some(value) = self.rows.get(key)? else { return Ok(None) };
        match row::body(&value) {
            Ok(row) => Ok(Some(row)),
            Err(why) => {
                self.problem(key, Fault::Unreadable(why.to_string()));
                Ok(None)
            }
        }
    }

    /// Reads one row that a scan checks. A malformed one counts as missing.
    pub(super) fn peek<T: Wire>(&self, key: &[u8]) -> Result<Option<T>, RowsError> {
        Ok(self.rows.get(key)?.and_then(|value| decode(key, &value).ok()))
    }

    /// Calls `each` with every row of a kind, and reports the rows whose key or body is malformed.
    pub(super) fn each<T: Wire>(
        &mut self,
        kind: u8,
        each: impl FnMut(&mut Self, &[u8], T),
    ) -> Result<(), RowsError> {
        self.each_under(keys::prefix(self.id, kind), each)
    }

    /// As [`Check::each`], for the keys that start with `prefix`.
    pub(super) fn each_under<T: Wire>(
        &mut self,
        prefix: Vec<u8>,
        each: impl FnMut(&mut Self, &[u8], T),
    ) -> Result<(), RowsError> {
        self.each_in(&Keys::under(prefix), each)
    }

    /// As [`Check::each`], for a range of keys.
    pub(super) fn each_in<T: Wire>(
        &mut self,
        keys: &Keys,
        mut each: impl FnMut(&mut Self, &[u8], T),
    ) -> Result<(), RowsError> {
        self.scan(keys, &mut |check, key, value| match decode(key, value) {
            Ok(row) => each(check, key, row),
            Err(fault) => check.problem(key, fault),
        })
    }

    /// As [`Check::each_in`], for rows that another scan checks. Malformed ones are skipped.
    pub(super) fn reread<T: Wire>(
        &mut self,
        keys: &Keys,
        mut each: impl FnMut(&mut Self, &[u8], T),
    ) -> Result<(), RowsError> {
        self.scan(keys, &mut |check, key, value| {
            if let Ok(row) = decode(key, value) {
                each(check, key, row);
            }
        })
    }

    /// Calls `each` with the key and the value of every row in a range.
    pub(super) fn scan(&mut self, keys: &Keys, each: EachRow<'_, Self>) -> Result<(), RowsError> {
        let rows = self.rows;
        rows.scan(&keys.from, &keys.to, false, &mut |key, value| {
            self.read += 1;
            if self.read.is_multiple_of(PROGRESS) {
                (self.progress)(self.read);
            }
            each(self, key, value);
            true
        })
    }
}

type EachRow<'a, C> = &'a mut dyn FnMut(&mut C, &[u8], &[u8]);
