//! Decides which extents a protected backup may refer to, and takes holds on them when they are rewritten.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use types::{BLOCK, Errno, ExtentId};

use super::rows::{self, BackupState, class};
use crate::keys;
use crate::overlay::Overlay;
use crate::packing;
use crate::row;
use crate::row::data::Extent;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// Whether the backup `number` may refer to an extent. The number 0 means no backup, and gives `false`.
pub(crate) fn may_name(rows: &dyn Rows, number: u64, id: ExtentId) -> Result<bool, RowsError> {
    Ok(number > 0 && row::get::<u64>(rows, &rows::mark_key(number, id))?.is_none_or(|mark| id.counter < mark))
}

/// The protected backups for which any of these extents is held, newest first. `extents` must be sorted.
///
/// A hold belongs to one backup, but also serves older backups, until the mark of one excludes the extent. The scan
/// therefore goes from the newest backup to the oldest, and tracks each session's lowest extent that is still held.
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
    /// Whether the limit on held bytes forbids rewriting an extent that the newest backup may refer to.
    pub(crate) fn refuses(&self, rows: &dyn Rows, id: ExtentId) -> Result<bool, RowsError> {
        Ok(self.bytes >= self.limit && rows.get(&rows::hold_key(self.newest, id))?.is_none())
    }
}

/// Records the newest backup's mark for the session that wrote `id`, unless it exists or a backup is open. Call it
/// before the extent's row is stored.
pub(crate) fn mark(over: &mut Overlay<'_>, id: ExtentId) -> Result<(), RowsError> {
    let totals = rows::totals(over)?;
    let key = rows::mark_key(totals.newest, id);
    if totals.newest == 0 || totals.open > 0 || over.get(&key)?.is_some() {
        return Ok(());
    }
    // A session commits extents out of order, so the mark must lie above its highest stored counter, not at `id`.
    let (prefix, mut highest) = (rows::extents_of_session(id), 0);
    over.scan(&prefix, &keys::after(&prefix), true, &mut |key, _| {
        highest = keys::extent_of(key).map_or(0, |id| id.counter);
        false
    })?;
    over.put(key, row::value(&(highest + 1)));
    Ok(())
}

/// Takes a hold on each of these extents that a backup may refer to, before a rewrite drops its references. `EAGAIN` if
/// the held bytes are at their limit.
///
/// An extent that other files still refer to is held too, because those files may be deleted later. For a member, its carrier is
/// held.
pub(crate) fn take(over: &mut Overlay<'_>, extents: impl Iterator<Item = ExtentId>) -> Outcome<()> {
    let before = rows::totals(over)?;
    let mut totals = before;
    if totals.newest == 0 {
        return Ok(());
    }
    for id in extents.collect::<BTreeSet<_>>() {
        let id = packing::holder_row(over, id)?.ok_or(Errno::EAGAIN)?.id;
        let hold = rows::hold_key(totals.newest, id);
        if !may_name(over, totals.newest, id)? || over.get(&hold)?.is_some() {
            continue;
        }
        // Compare the total from before this rewrite. One rewrite may exceed the limit, so that a window of any size
        // can be compacted.
        if before.bytes >= before.limit {
            return Err(Errno::EAGAIN.into());
        }
        let extent: Extent = row::get(over, &keys::extent(id))?.ok_or(Errno::EAGAIN)?;
        let refs = extent.refs.checked_add(1).ok_or(Errno::ENOSPC)?;
        // A fragment takes whole blocks, and one more for its header.
        let bytes = u64::from(extent.stored_len).next_multiple_of(BLOCK) + BLOCK;
        over.put(keys::extent(id), row::value(&Extent { refs, ..extent }));
        over.put(hold, row::value(&bytes));
        totals.bytes += bytes;
    }
    if totals != before {
        over.put(rows::totals_key(), row::value(&totals));
    }
    Ok(())
}

/// The holds of all backups on an extent.
pub(crate) fn count(rows: &dyn Rows, id: ExtentId) -> Result<u32, RowsError> {
    let mut holds = 0;
    for number in keys::numbers_under(rows, &rows::prefix(class::BACKUP), usize::MAX)? {
        holds += u32::from(rows.get(&rows::hold_key(number, id))?.is_some());
    }
    Ok(holds)
}
