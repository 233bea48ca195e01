//! The change index, which lists the rows that changed between snapshots. It is ordered by row kind, then by snapshot
//! number.
//!
//! It has an entry for the birth number and for the death number of each stored row version. Numbers at or below the
//! oldest snapshot are omitted, because no diff starts before that.

use alloc::format;
use alloc::vec::Vec;
use types::VolumeId;

use super::keys::of_indexed;
use crate::describe::key_text;
use crate::keys::{self, kind};
use crate::rows::{Rows, RowsError};

/// A page of the change index.
pub(crate) struct Page {
    /// The changed rows: each key without its volume prefix, and the snapshot number of the change.
    pub(crate) entries: Vec<(Vec<u8>, u64)>,
    /// The cursor of the next page, if there is one.
    pub(crate) next: Option<Vec<u8>>,
}

/// Reads up to `max` changes to rows of these kinds, with numbers above `after` and up to `last` inclusive.
pub(crate) fn page(
    rows: &dyn Rows,
    volume: VolumeId,
    kinds: &[u8],
    (after, last): (u64, u64),
    cursor: &[u8],
    max: usize,
) -> Result<Page, RowsError> {
    let (mut found, mut next) = (Vec::new(), None);
    for of_kind in kinds {
        let behind = |number: u64| {
            keys::after(&keys::with(volume, kind::INDEX, &[&[*of_kind], &number.to_be_bytes()]))
        };
        let (from, to) = (behind(after).max(cursor.to_vec()), behind(last));
        if next.is_none() && from < to {
            rows.scan(&from, &to, false, &mut |key, _| {
                match found.len() < max.max(1) {
                    true => found.push(key.to_vec()),
                    false => next = Some(key.to_vec()),
                }
                next.is_none()
            })?;
        }
    }
    let parse = |key: Vec<u8>| {
        of_indexed(&key).ok_or_else(|| RowsError(format!("invalid index key {}", key_text(&key))))
    };
    Ok(Page { entries: found.into_iter().map(parse).collect::<Result<_, _>>()?, next })
}
