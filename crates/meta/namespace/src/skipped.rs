//! The numbers that a cluster skips when its metadata is restored.
//!
//! The disks are on other nodes, so nothing tells which numbers were used after the backup. A fixed margin is not enough:
//! restoring the same backup twice would use the same numbers twice. Instead, each counter continues at a value that
//! grows with the time of the restore, faster than a cluster uses numbers.

use types::{Epoch, Ino, Nanos, SessionId, VolumeId};

use crate::overlay::Overlay;
use crate::restored::{EPOCHS, NUMBERS, SESSIONS, VOLUMES};
use crate::row::cluster::{Clock, Group, Restored};
use crate::row::volume::Volume;
use crate::rows::{Batch, Rows, RowsError};
use crate::{cluster, groups, keys, restored, row};

const SECOND: i128 = 1_000_000_000;

/// 2025-01-01, the time at which all counters are 0.
const ORIGIN: i128 = 1_735_689_600 * SECOND;

/// The 32-bit counters last for 68 years from the origin. This limit leaves them some room.
const LIFETIME: i128 = 60 * 365 * 86_400 * SECOND;

/// A kind of counter.
struct Counter {
    /// A rate that is higher than any cluster's average use of this counter between two restores.
    per_second: i128,
    /// The margin that `Command::Restored` adds to the counter.
    margin: u64,
}

const SESSION: Counter = Counter { per_second: 1 << 14, margin: SESSIONS };
const INODE: Counter = Counter { per_second: 1 << 20, margin: NUMBERS };
const VOLUME: Counter = Counter { per_second: 2, margin: VOLUMES as u64 };
const GROUP_EPOCH: Counter = Counter { per_second: 2, margin: EPOCHS as u64 };

/// The time of a restore, in nanoseconds since the origin and since the backup.
#[derive(Clone, Copy)]
struct Elapsed {
    since_origin: i128,
    since_backup: i128,
}

impl Counter {
    /// The value to store, so that the counter is at its target once the margin has been added.
    fn before_margin(&self, value: u64, elapsed: Elapsed) -> u64 {
        let numbers = |nanos: i128| u64::try_from(nanos * self.per_second / SECOND).unwrap_or(0);
        let by_clock = numbers(elapsed.since_origin);
        if value < by_clock {
            // Subtract the margin that will be added. Otherwise the counter would be ahead of the clock, and the next
            // restore might get a lower value.
            by_clock.saturating_sub(self.margin)
        } else {
            // The counter is ahead of this clock, because an earlier restore had a faster clock. Advance it by the time
            // since the backup.
            value.saturating_add(numbers(elapsed.since_backup))
        }
    }

    /// As `before_margin`, for a 32-bit counter. It saturates, which makes `Command::Restored` fail.
    fn before_margin_u32(&self, value: u32, elapsed: Elapsed) -> u32 {
        u32::try_from(self.before_margin(value.into(), elapsed)).unwrap_or(u32::MAX)
    }
}

/// Nanoseconds since the origin; `None` if `now` cannot be the real time.
fn since_origin(now: Nanos) -> Option<i128> {
    Some(i128::from(now.0) - ORIGIN).filter(|nanos| (0..LIFETIME).contains(nanos))
}

/// The epoch for a [`Command::Restored`](crate::Command::Restored) that raises the group epochs and the generation above
/// those of any restore before `now`. Returns `None` if `now` cannot be the real time.
pub fn epoch_by_clock(now: Nanos) -> Option<Epoch> {
    let elapsed = Elapsed { since_origin: since_origin(now)?, since_backup: 0 };
    Some(Epoch(GROUP_EPOCH.before_margin_u32(0, elapsed)))
}

/// Prepares the rows of a cluster's backup for [`Command::Restored`](crate::Command::Restored), which must follow before
/// they are used. After both, no session, inode number, volume ID or group epoch from before `now` is used again.
///
/// Returns `None` if `now` cannot be the real time. This is not a command: the rows must not belong to a Raft group yet.
///
/// # Errors
/// If the rows cannot be read.
pub fn skip_used_numbers(rows: &dyn Rows, now: Nanos) -> Result<Option<Batch>, RowsError> {
    let Some(since_origin) = since_origin(now) else { return Ok(None) };
    let backup = row::get::<Clock>(rows, &keys::clock())?.map_or(now, |clock| clock.last);
    let elapsed = Elapsed { since_origin, since_backup: i128::from(now.0) - i128::from(backup.0) };
    let mut over = Overlay::new(rows);

    // Write grants and session epochs may repeat, because they are valid only together with a session ID.
    for id in cluster::volumes(&over)? {
        let key = keys::volume(id);
        let Some(mut volume) = row::get::<Volume>(&over, &key)? else { continue };
        volume.next_session = SessionId(SESSION.before_margin(volume.next_session.0, elapsed));
        volume.next_ino = Ino(INODE.before_margin(volume.next_ino.0, elapsed));
        over.put(key, row::value(&volume));
    }
    let mut counters = cluster::counters(&over)?;
    counters.volume = VolumeId(VOLUME.before_margin_u32(counters.volume.0, elapsed));
    over.put(keys::counters(), row::value(&counters));

    let groups = groups::all(&over)?;
    let highest = groups.iter().map(|(_, group)| group.epoch).fold(generation(rows)?, Epoch::max);
    let epoch = Epoch(GROUP_EPOCH.before_margin_u32(highest.0, elapsed));
    for (id, group) in groups {
        over.put(keys::group(id), row::value(&Group { epoch, ..group }));
    }
    let restored = Restored { keep_until: now, first_epoch: epoch, first_sessions: alloc::vec::Vec::new() };
    over.put(keys::restored(), row::value(&restored));
    Ok(Some(over.into_batch()))
}

/// A number that every restore and recovery raises; 0 before the first. Of two histories of a cluster, the one with the
/// higher generation has replaced the other.
///
/// # Errors
/// If the rows cannot be read.
pub fn generation(rows: &dyn Rows) -> Result<Epoch, RowsError> {
    Ok(restored::row(rows)?.map_or(Epoch(0), |restored| restored.first_epoch))
}
