//! The format of row values: `version u8 | born u64 | body`. docs/FORMATS/rows.md specifies it.

pub(crate) mod account;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod deletion;
pub(crate) mod inode;
pub(crate) mod lock;
pub(crate) mod names;
pub(crate) mod placement;
pub(crate) mod project;
pub(crate) mod reclaim;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod volume;

use alloc::format;
use alloc::vec::Vec;

use crate::describe;
use crate::rows::{Rows, RowsError};
use crate::wire::{DecodeError, Reader, Wire};

/// The row version that this program writes.
const VERSION: u8 = 1;

/// The default birth number, which makes a row visible in all snapshots. `snapshots::versions` sets the real number in
/// volumes that have snapshots.
const BORN: u64 = 0;

/// The length of the header that precedes the body: the version and the birth number.
const HEADER: usize = 9;

/// The empty body of a row whose key contains all its information. Examples are back-pointer rows (`P`, keyed by inode,
/// directory and cookie; one for each name of a file that has several) and some reclaim rows (`G`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Empty;

impl Wire for Empty {
    fn write(&self, _: &mut Vec<u8>) {}

    fn read(_: &mut Reader<'_>) -> Result<Empty, DecodeError> {
        Ok(Empty)
    }
}

/// Encodes a row value: the header, followed by `body`.
pub(crate) fn value<T: Wire>(body: &T) -> Vec<u8> {
    // Most fields encode to their size in memory. Values stay in caches, so too much capacity costs as much as a
    // reallocation.
    let mut out = Vec::with_capacity(HEADER + size_of::<T>());
    VERSION.write(&mut out);
    BORN.write(&mut out);
    body.write(&mut out);
    out
}

/// Decodes the body of a row value. Fails if the row version is unknown.
pub(crate) fn body<T: Wire>(value: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(value);
    match u8::read(&mut reader)? {
        VERSION => {
            u64::read(&mut reader)?;
            reader.whole()
        }
        version => Err(DecodeError::Version(version)),
    }
}

/// The birth number of a row value: the number of the first snapshot that contains this version of the row.
pub(crate) fn born(value: &[u8]) -> u64 {
    value.get(1..).and_then(<[u8]>::first_chunk).map_or(BORN, |born| u64::from_le_bytes(*born))
}

pub(crate) fn set_born(value: &mut [u8], born: u64) {
    if let Some(field) = value.get_mut(1..HEADER) {
        field.copy_from_slice(&born.to_le_bytes());
    }
}

/// The bytes of a value's body.
pub(crate) fn without_header(value: &[u8]) -> &[u8] {
    value.get(HEADER..).unwrap_or_default()
}

/// [`body`], with the key named in the error.
pub(crate) fn parse<T: Wire>(key: &[u8], value: &[u8]) -> Result<T, RowsError> {
    body(value).map_err(|why| {
        let name = describe::key_name(key).unwrap_or_else(|| describe::key_text(key));
        RowsError(format!("row {name}: {why}"))
    })
}

/// Reads and decodes the row with this key, if it exists.
pub(crate) fn get<T: Wire>(rows: &dyn Rows, key: &[u8]) -> Result<Option<T>, RowsError> {
    match rows.get(key)? {
        Some(value) => parse(key, &value).map(Some),
        None => Ok(None),
    }
}

/// Decodes the rows in `from..to` and passes them to `each` in key order (reversed if `backward`), until it returns
/// `false`.
pub(crate) fn scan<T: Wire>(
    rows: &dyn Rows,
    from: &[u8],
    to: &[u8],
    backward: bool,
    each: &mut dyn FnMut(&[u8], T) -> bool,
) -> Result<(), RowsError> {
    let mut broken = None;
    rows.scan(from, to, backward, &mut |key, value| match parse(key, value) {
        Ok(row) => each(key, row),
        Err(error) => {
            broken = Some(error);
            false
        }
    })?;
    broken.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
