//! Watches: what [courtesy locks](super::courtesy) are to the locks that a fenced mount had granted itself and had not sent yet.
//!
//! The service does not know those locks, only the files that they may be on. So it lists what others lock there from the fence on,
//! and the mount compares that list with its own locks when it resumes. No mount uses the lock lease of a watched file, so the list
//! is complete. A missing row proves nothing, and the locks stay lost.

use alloc::vec;
use alloc::vec::Vec;
use types::{Feature, Ino, SessionId, VolumeId};

use super::keys::{self, class};
use crate::fenced::LostLock;
use crate::keys as row_keys;
use crate::lease::{FIRST_LOCK_LEASE, Lease, lock_lease};
use crate::lease_scope::{self, InoRanges, LeaseScope};
use crate::lock::Lock;
use crate::query::Query;
use crate::row;
use crate::row::lock::{Watch, WatchedGrant};
use crate::rows::RowsError;
use crate::tx::Tx;

/// The most different grants in a watch. The next one ends it.
const GRANTS_MAX: usize = 256;

/// Begins the watch of a session that is being fenced, if it may have lock leases. `highest` is from its row.
pub(crate) fn begin(tx: &mut Tx<'_, '_>, fenced: SessionId, highest: Lease) -> Result<(), RowsError> {
    if highest < Lease::Write || !tx.has(Feature::LockLeases)? {
        return Ok(());
    }
    let scope: Option<LeaseScope> = tx.get(&lease_scope::key(tx.id, fenced))?;
    let of_locks = InoRanges::covering([FIRST_LOCK_LEASE..=Ino(u64::MAX)]);
    let leases = scope.unwrap_or_else(LeaseScope::unbounded).write.intersection(&of_locks);
    if !leases.is_empty() {
        tx.put(keys::of_session(tx.id, class::WATCH, fenced), &Watch { leases, grants: Vec::new() });
    }
    Ok(())
}

/// Adds a lock that is being granted to the watches of its file.
pub(super) fn note_grant(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    ino: Ino,
    lock: &Lock,
) -> Result<(), RowsError> {
    let grant = WatchedGrant { session, ino, kind: lock.owner.kind, range: lock.range };
    let (prefix, mut found) = (keys::of_class(tx.id, class::WATCH), Vec::new());
    row::scan(&*tx.over, &prefix, &row_keys::after(&prefix), false, &mut |key, watch: Watch| {
        if watch.leases.contains(lock_lease(ino)) && !watch.grants.contains(&grant) {
            found.push((key.to_vec(), watch));
        }
        true
    })?;
    for (key, mut watch) in found {
        watch.grants.push(grant);
        if watch.grants.len() > GRANTS_MAX { tx.over.delete(key) } else { tx.put(key, &watch) }
    }
    Ok(())
}

/// Asks for the watch of a fenced session; [`is_undisturbed`] reads the answer.
pub fn row_of_lock_watch(volume: VolumeId, fenced: SessionId) -> Query {
    Query::RowsAt { keys: vec![keys::of_session(volume, class::WATCH, fenced)] }
}

/// Whether the answer to [`row_of_lock_watch`] proves that no session but `successor` has had a lock that conflicts with `lock`.
pub fn is_undisturbed(rows: &[(Vec<u8>, Vec<u8>)], successor: SessionId, lock: &LostLock) -> bool {
    let conflicts = |grant: &WatchedGrant| {
        grant.session != successor
            && (grant.ino, grant.kind) == (lock.ino, lock.owner.kind)
            && lock.ranges.iter().any(|range| range.excludes(&grant.range))
    };
    let watch = rows.first().and_then(|(key, value)| row::parse::<Watch>(key, value).ok());
    watch.is_some_and(|watch| {
        watch.leases.contains(lock_lease(lock.ino)) && !watch.grants.iter().any(conflicts)
    })
}
