//! Watches: what [courtesy locks](super::courtesy) are to the locks that a fenced mount had granted itself and had not sent yet.
//!
//! The service does not know those locks, only the files that they may be on. So it records which bytes others lock there from the
//! fence on, and compares them with the mount's locks when it resumes. Mounts grant themselves only [what is recorded
//! already](super::remembered), so the record is complete. Without a watch nothing is proved, and the locks stay lost.
//!
//! The bytes are stored as disjoint ranges, one row each, apart for shared and exclusive locks. A grant adds at most one row to a
//! watch, and replaces those that it touches. Reclaim deletes the rows when the watch has ended.

use alloc::vec;
use alloc::vec::Vec;
use types::{Ino, SessionId, VolumeId};

use super::keys::{self, class};
use crate::bucket::Lookup;
use crate::fenced::LostLock;
use crate::keys as row_keys;
use crate::lease::lock_lease;
use crate::lock::{Lock, LockRange};
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::lock::{Watch, Watched};
use crate::rows::{Rows, RowsError};
use crate::tx::Tx;
use crate::{lease_scope, row, sessions};

/// The most rows that one grant replaces. A range that touches more is stored on the next level, which is a set of its own.
pub(crate) const MERGED_MAX: usize = 256;

/// Each level needs [`MERGED_MAX`] times as many grants to fill as the one below, so the last one has no limit.
const LEVELS: u8 = 4;

/// The watches of a volume. They share one row, so a grant costs one point lookup while there are none.
pub(crate) fn all(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<Watch>, RowsError> {
    Ok(row::get(rows, &keys::watches(volume))?.unwrap_or_default())
}

/// Asks for the fenced sessions of a volume that have a watch.
pub fn lookup_watched(volume: VolumeId) -> Lookup<Vec<SessionId>> {
    (Query::RowsAt { keys: vec![keys::watches(volume)] }, |rows| {
        let watches = rows.first().map(|(key, value)| row::parse::<Vec<Watch>>(key, value)).transpose()?;
        Ok(watches.into_iter().flatten().map(|watch| watch.fenced).collect())
    })
}

/// The watch of a fenced session.
pub(crate) fn of(rows: &dyn Rows, volume: VolumeId, fenced: SessionId) -> Result<Option<Watch>, RowsError> {
    Ok(all(rows, volume)?.into_iter().find(|watch| watch.fenced == fenced))
}

/// Begins the watch of a session that is being fenced, if it may have lock leases.
pub(crate) fn begin(tx: &mut Tx<'_, '_>, fenced: SessionId) -> Result<(), RowsError> {
    if let Some(leases) = lease_scope::lock_leases(tx, fenced)? {
        let mut watches = all(&*tx.over, tx.id)?;
        watches.push(Watch { fenced, leases });
        tx.put(keys::watches(tx.id), &watches);
    }
    Ok(())
}

/// Ends the watch of one fenced session, or with `None` all watches, and queues their ranges for reclaim.
pub(crate) fn end(
    over: &mut Overlay<'_>,
    volume: VolumeId,
    fenced: Option<SessionId>,
) -> Result<(), RowsError> {
    let is_meant = |watch: &Watch| fenced.is_none_or(|fenced| fenced == watch.fenced);
    let (ended, kept): (Vec<Watch>, Vec<Watch>) = all(&*over, volume)?.into_iter().partition(is_meant);
    if ended.is_empty() {
        return Ok(());
    }
    match kept.is_empty() {
        true => over.delete(keys::watches(volume)),
        false => over.put(keys::watches(volume), row::value(&kept)),
    }
    // The deletion of the volume removes the ranges, and may have passed the reclaim queue already.
    if over.get(&row_keys::deletion(volume))?.is_some() {
        return Ok(());
    }
    for Watch { fenced, .. } in ended {
        let prefix = keys::of_session(volume, class::WATCHED, fenced);
        if !row_keys::numbers_under(&*over, &prefix, 1)?.is_empty() {
            sessions::queue_for_reclaim(over, volume, fenced);
        }
    }
    Ok(())
}

/// Adds a lock that is being granted to the watches of its file.
pub(super) fn note_grant(tx: &mut Tx<'_, '_>, ino: Ino, lock: &Lock) -> Result<(), RowsError> {
    let (volume, kind, range) = (tx.id, lock.owner.kind, lock.range);
    for watch in all(&*tx.over, volume)?.into_iter().filter(|watch| watch.covers(ino)) {
        for level in 0..LEVELS {
            let set = keys::watched(volume, watch.fenced, ino, kind, range.exclusive, level);
            if add(tx, &set, range, if level + 1 < LEVELS { MERGED_MAX + 1 } else { usize::MAX })? {
                break;
            }
        }
    }
    Ok(())
}

/// Merges a range into the set with this key prefix. Returns `false`, and does nothing, if it touches `too_many` rows.
fn add(tx: &mut Tx<'_, '_>, set: &[u8], range: LockRange, too_many: usize) -> Result<bool, RowsError> {
    let touched =
        overlapping(&*tx.over, set, range.start.saturating_sub(1), range.last.saturating_add(1), too_many)?;
    if touched.len() == too_many {
        return Ok(false);
    }
    let start = touched.first().map_or(range.start, |(start, _)| range.start.min(*start));
    let last = touched.last().map_or(range.last, |(_, last)| range.last.max(*last));
    if touched != [(start, last)] {
        for (_, last) in touched {
            tx.over.delete(key_in(set, last));
        }
        tx.put(key_in(set, last), &Watched { start });
    }
    Ok(true)
}

/// The first and last bytes of up to `max` ranges of a set that overlap the bytes from `from` to `to`, in order.
fn overlapping(
    rows: &dyn Rows,
    set: &[u8],
    from: u64,
    to: u64,
    max: usize,
) -> Result<Vec<(u64, u64)>, RowsError> {
    let mut found = Vec::new();
    row::scan(rows, &key_in(set, from), &row_keys::after(set), false, &mut |key, Watched { start }| {
        found.extend((start <= to).then(|| (start, row_keys::last_u64(key))));
        start <= to && found.len() < max
    })?;
    Ok(found)
}

fn key_in(set: &[u8], last: u64) -> Vec<u8> {
    [set, last.to_be_bytes().as_slice()].concat()
}

impl Watch {
    /// Whether the session may have had the lock lease of a file.
    pub(crate) fn covers(&self, ino: Ino) -> bool {
        self.leases.contains(lock_lease(ino))
    }

    /// Whether the watch proves that nobody has had a lock that conflicts with `lock` since the fence.
    pub(crate) fn is_undisturbed(&self, tx: &Tx<'_, '_>, lock: &LostLock) -> Result<bool, RowsError> {
        for (exclusive, level) in (0..LEVELS).flat_map(|level| [(true, level), (false, level)]) {
            let set = keys::watched(tx.id, self.fenced, lock.ino, lock.owner.kind, exclusive, level);
            for range in lock.ranges.iter().filter(|range| exclusive || range.exclusive) {
                if !overlapping(&*tx.over, &set, range.start, range.last, 1)?.is_empty() {
                    return Ok(false);
                }
            }
        }
        Ok(self.covers(lock.ino))
    }
}
