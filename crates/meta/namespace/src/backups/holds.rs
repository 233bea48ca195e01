//! Which extents a protected backup may name, and the holds that a rewrite takes on them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use types::{BLOCK, Errno, ExtentId};

use super::rows::{self, BackupState, class};
use crate::keys;
use crate::row;
use crate::row::data::Extent;
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};

/// Whether this backup, which is 0 for none, may name an extent.
pub(crate) fn may_name(rows: &dyn Rows, number: u64, id: ExtentId) -> Result<bool, RowsError> {
    Ok(number > 0 && row::get::<u64>(rows, &rows::mark_key(number, id))?.is_none_or(|mark| id.counter < mark))
}

/// The protected backups for which any of these sorted extents is held, newest first.
///
/// A hold belongs to one backup, and also serves the older ones up to the first whose mark excludes the extent. So the backups are
/// visited from the newest on, with the lowest counter that is still served in each session.
pub(crate) fn backups_holding(rows: &dyn Rows, extents: &[ExtentId]) -> Result<Vec<u64>, RowsError> {
    let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(Vec::new()) };
    let (prefix, mut backups) = (rows::prefix(class::BACKUP), Vec::new());
    row::scan(rows, &prefix, &keys::after(&prefix), true, &mut |key, state: BackupState| {
        backups.push((keys::last_u64(key), state));
        true
    })?;
    let (mut served, mut holding) = (BTreeMap::new(), Vec::new());
    for (number, state) in backups {
        let (from, to) = (rows::hold_key(number, *first), keys::after(&rows::hold_key(number, *last)));
        rows.scan(&from, &to, false, &mut |key, _| {
            if let Some(id) = rows::held_extent(key).filter(|id| extents.binary_search(id).is_ok()) {
                let lowest: &mut ExtentId = served.entry((id.volume, id.session)).or_insert(id);
                *lowest = id.min(*lowest);
            }
            true
        })?;
        for (session, id) in core::mem::take(&mut served) {
            if may_name(rows, number, id)? {
                served.insert(session, id);
            }
        }
        holding.extend((state != BackupState::Released && !served.is_empty()).then_some(number));
    }
    Ok(holding)
}

impl rows::Totals {
    /// Whether the limit forbids a rewrite of an extent that the newest backup may name.
    pub(crate) fn refuses(&self, rows: &dyn Rows, id: ExtentId) -> Result<bool, RowsError> {
        Ok(self.bytes >= self.limit && rows.get(&rows::hold_key(self.newest, id))?.is_none())
    }
}

/// Leaves the mark of the session that wrote `id`, unless it has one. Called before the extent gets its row.
pub(crate) fn mark(tx: &mut Tx<'_, '_>, id: ExtentId) -> Result<(), RowsError> {
    // Only the service has these rows.
    if tx.is_prediction {
        return Ok(());
    }
    let totals = rows::totals(tx.over)?;
    let key = rows::mark_key(totals.newest, id);
    if totals.newest == 0 || totals.open > 0 || tx.over.get(&key)?.is_some() {
        return Ok(());
    }
    // A session does not commit its extents in the order of their counters.
    let (prefix, mut highest) = (rows::extents_of_session(id), 0);
    tx.over.scan(&prefix, &keys::after(&prefix), true, &mut |key, _| {
        highest = keys::extent_of(key).map_or(0, |id| id.counter);
        false
    })?;
    tx.put(key, &(highest + 1));
    Ok(())
}

/// Holds those of these extents that a backup may name, before a rewrite drops references to them. `EAGAIN` at the limit.
///
/// An extent that keeps other references is held too, because the files that have those may be deleted.
pub(crate) fn take(tx: &mut Tx<'_, '_>, extents: impl Iterator<Item = ExtentId>) -> Outcome<()> {
    let before = rows::totals(tx.over)?;
    let mut totals = before;
    for id in extents.collect::<BTreeSet<_>>() {
        let hold = rows::hold_key(totals.newest, id);
        if !may_name(tx.over, totals.newest, id)? || tx.over.get(&hold)?.is_some() {
            continue;
        }
        // One rewrite may pass the limit, so that a window of any size can be compacted.
        if before.bytes >= before.limit {
            return Err(Errno::EAGAIN.into());
        }
        let extent: Extent = tx.get(&keys::extent(id))?.ok_or(Errno::EAGAIN)?;
        let refs = extent.refs.checked_add(1).ok_or(Errno::ENOSPC)?;
        // A fragment takes whole blocks, and one more for its header.
        let bytes = u64::from(extent.stored_len).next_multiple_of(BLOCK) + BLOCK;
        tx.put(keys::extent(id), &Extent { refs, ..extent });
        tx.put(hold, &bytes);
        totals.bytes += bytes;
    }
    if totals != before {
        tx.put(rows::totals_key(), &totals);
    }
    Ok(())
}
