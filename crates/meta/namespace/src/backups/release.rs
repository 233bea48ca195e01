//! Ends backup holds: when a backup is released, when a volume is purged, and when metadata is restored.

use alloc::format;
use alloc::vec::Vec;
use types::{ExtentId, VolumeId};

use super::BACKUP_RECORDS;
use super::holds::may_name;
use super::rows::{self, BackupState, Totals, class};
use crate::bucket::rebuild::RowsMut;
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::reclaim::{STEPS_MAX, drop_extents};
use crate::row::{self, data::Extent, data::Role};
use crate::rows::{Rows, RowsError};
use crate::tx::Fail;

/// Ends the protection of a backup, and processes a batch of its marks and holds. Each passes to the previous backup or
/// is dropped. Returns whether more may remain.
pub(super) fn step(over: &mut Overlay<'_>, totals: &mut Totals, number: u64) -> Result<bool, RowsError> {
    let Some(state) = rows::state(over, number)? else { return Ok(false) };
    let previous = protected_before(over, number)?;
    totals.open = totals.open.saturating_sub(u32::from(state == BackupState::Open));
    if totals.newest == number {
        totals.newest = previous;
    }
    let marks = first_rows(over, &rows::of_backup(class::MARK, number), STEPS_MAX)?;
    for (key, value) in &marks {
        if previous > 0 {
            let (mark, taken_over) = (row::parse::<u64>(key, value)?, rows::mark_key_for(previous, key));
            let lowest = row::get(over, &taken_over)?.map_or(mark, |own: u64| own.min(mark));
            over.put(taken_over, row::value(&lowest));
        }
        over.delete(key.clone());
    }
    let holds = first_rows(over, &rows::of_backup(class::HOLD, number), STEPS_MAX - marks.len())?;
    for (key, value) in &holds {
        over.delete(key.clone());
        let Some(id) = rows::held_extent(key) else { continue };
        let taken_over = rows::hold_key(previous, id);
        if may_name(over, previous, id)? && over.get(&taken_over)?.is_none() {
            over.put(taken_over, value.clone());
        } else {
            totals.bytes = totals.bytes.saturating_sub(row::parse(key, value)?);
            drop_reference(over, id)?;
        }
    }
    let has_more = marks.len() + holds.len() == STEPS_MAX;
    match has_more {
        true => over.put(rows::backup_key(number), row::value(&BackupState::Released)),
        false => over.delete(rows::backup_key(number)),
    }
    Ok(has_more)
}

/// Ends up to `max` holds on the extents of a purged volume, since those extents die regardless of references. Returns
/// the number ended.
pub(crate) fn end_holds_in(over: &mut Overlay<'_>, volume: VolumeId, max: usize) -> Result<usize, RowsError> {
    let (mut totals, mut ended) = (rows::totals(over)?, 0);
    if totals.bytes == 0 {
        return Ok(0);
    }
    for (backup, _) in first_rows(over, &rows::prefix(class::BACKUP), usize::MAX)? {
        for (key, value) in first_rows(over, &rows::holds_in(keys::last_u64(&backup), volume), max - ended)? {
            totals.bytes = totals.bytes.saturating_sub(row::parse(&key, &value)?);
            if let Some(id) = rows::held_extent(&key) {
                drop_reference(over, id)?;
            }
            over.delete(key);
            ended += 1;
        }
    }
    if ended > 0 {
        over.put(rows::totals_key(), row::value(&totals));
    }
    Ok(ended)
}

/// The newest backup before this one that is not released, or 0.
fn protected_before(rows: &dyn Rows, number: u64) -> Result<u64, RowsError> {
    let mut found = 0;
    let (from, to) = (rows::prefix(class::BACKUP), rows::backup_key(number));
    row::scan(rows, &from, &to, true, &mut |key, state: BackupState| {
        if state != BackupState::Released {
            found = keys::last_u64(key);
        }
        found == 0
    })?;
    Ok(found)
}

/// A key and its value.
type Stored = (Vec<u8>, Vec<u8>);

fn first_rows(rows: &dyn Rows, prefix: &[u8], max: usize) -> Result<Vec<Stored>, RowsError> {
    let mut found = Vec::new();
    if max > 0 {
        rows.scan(prefix, &keys::after(prefix), false, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < max
        })?;
    }
    Ok(found)
}

/// Drops a hold's reference to its extent. Returns whether nothing needs the extent's own fragments any more.
fn drop_reference(over: &mut Overlay<'_>, id: ExtentId) -> Result<bool, RowsError> {
    let key = keys::extent(id);
    // The count may be 0 already: purging a volume kills its extents regardless of references, unless clones may share
    // them.
    let Some(mut extent) = row::get::<Extent>(over, &key)?.filter(|extent| extent.refs > 0) else {
        return Ok(false);
    };
    extent.refs -= 1;
    if let Role::Member(member) = &mut extent.role {
        member.holds = member.holds.saturating_sub(1);
    }
    over.put(key, row::value(&extent));
    if extent.is_reclaimable() {
        over.put(keys::dead_extent(id), row::value(&row::Empty));
    }
    Ok(extent.is_reclaimable())
}

/// Removes all backup holds, marks and records from metadata that is being restored.
///
/// Some of those holds have ended since the backup, so their extents are no longer on any disk. An extent that only holds
/// refer to therefore loses its row without going through reclaim. If its fragments still exist, they are kept as long as
/// the fragments that were written after the backup.
///
/// # Errors
/// The rows cannot be read or written.
pub fn forget_backups(rows: &mut dyn RowsMut) -> Result<(), RowsError> {
    let holds = rows::prefix(class::HOLD);
    for prefix in [keys::prefix(keys::CLUSTER, kind::BACKUP), keys::record(BACKUP_RECORDS.as_bytes())] {
        let (mut from, end) = (prefix.clone(), keys::after(&prefix));
        loop {
            let mut found = Vec::new();
            rows.scan(&from, &end, false, &mut |key, _| {
                found.push(key.to_vec());
                found.len() < STEPS_MAX
            })?;
            let Some(last) = found.last() else { break };
            from.clone_from(last);
            let (mut over, mut dead) = (Overlay::once(rows), Vec::new());
            for key in found {
                if let Some(id) = rows::held_extent(&key).filter(|_| key.starts_with(&holds))
                    && drop_reference(&mut over, id)?
                {
                    dead.push(id);
                }
                over.delete(key);
            }
            drop_extents(&mut over, &dead).map_err(|failure| match failure {
                Fail::Rows(error) => error,
                Fail::Errno(_) | Fail::Fenced => RowsError(format!("cannot drop the held extents {dead:?}")),
            })?;
            crate::packing::account::settle(&mut over)?;
            let batch = over.into_batch();
            rows.write(batch)?;
        }
    }
    Ok(())
}
