//! Deadlock detection for record locks: a search for a cycle of owners that wait for each other.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{FileLocks, Party, keys};
use crate::keys as row_keys;
use crate::lock::LockKind;
use crate::row;
use crate::row::lock::{Place, Waiting};
use crate::rows::RowsError;
use crate::tx::Tx;

/// The most owners that one search visits. A longer cycle goes undetected, and lasts until one of its requests is
/// interrupted.
const OWNERS_MAX: usize = 1_000;

/// Whether making `party` wait for `blockers` would deadlock, because one of them waits for `party` directly or
/// indirectly.
pub(super) fn would_be(tx: &Tx<'_, '_>, party: Party, blockers: Vec<Party>) -> Result<bool, RowsError> {
    let (mut left, mut seen) = (blockers, BTreeSet::new());
    while let Some(next) = left.pop() {
        if next == party {
            return Ok(true);
        }
        if seen.len() == OWNERS_MAX || !seen.insert(next) {
            continue;
        }
        let waits = keys::waits_of(tx.id, next.0, next.1);
        let mut places = Vec::new();
        row::scan(tx.over, &waits, &row_keys::after(&waits), false, &mut |_, place: Place| {
            places.push(place);
            true
        })?;
        for Place { ino, kind, number } in places.into_iter().filter(|place| place.kind == LockKind::Record) {
            let Some(Waiting { lock, .. }) = tx.get(&keys::queued(tx.id, ino, kind, number))? else {
                continue;
            };
            let file = FileLocks::read(tx.over, tx.id, ino, kind)?;
            left.extend(file.blockers(next, lock.range).map(|holder| holder.party));
        }
    }
    Ok(false)
}
