//! Courtesy locks: the locks of a fenced session, remembered until another owner takes a conflicting lock (RFC 8881,
//! section 8.4.3).
//!
//! They block nobody. Granting a conflicting lock deletes them instead, so a remaining row proves that its owner may
//! safely get its locks back. An exclusive mount keeps its locks in its own kernel, so opening one deletes all courtesy
//! locks.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;
use types::{Errno, Ino, SessionId, VolumeId};

use super::keys::{self, class};
use super::{FileLocks, Holder, RANGES_MAX, watch};
use crate::fenced::LostLock;
use crate::keys as row_keys;
use crate::lock::Lock;
use crate::overlay::Overlay;
use crate::row;
use crate::row::lock::{Held, Owned};
use crate::rows::{Rows, RowsError};
use crate::tx::{Fail, Outcome, Tx};

/// Stores the locks of a session that is being fenced as courtesy locks.
pub(crate) fn keep(tx: &mut Tx<'_, '_>, fenced: SessionId, locks: &[LostLock]) {
    for LostLock { ino, owner, pid, ranges, .. } in locks.iter().filter(|lock| !lock.ranges.is_empty()) {
        tx.put(keys::courtesy(tx.id, *ino, fenced, *owner), &Held { pid: *pid, ranges: ranges.clone() });
    }
}

/// Deletes the remaining courtesy locks of a fenced session, and its watch.
pub(crate) fn forget(
    over: &mut Overlay<'_>,
    volume: VolumeId,
    fenced: SessionId,
    locks: &[LostLock],
) -> Result<(), RowsError> {
    locks.iter().for_each(|lock| over.delete(keys::courtesy(volume, lock.ino, fenced, lock.owner)));
    watch::end(over, volume, Some(fenced))
}

/// Deletes all courtesy locks and watches of a volume.
pub(crate) fn revoke_all(over: &mut Overlay<'_>, volume: VolumeId) -> Result<(), RowsError> {
    let (prefix, mut found) = (keys::of_class(volume, class::COURTESY), Vec::new());
    over.scan(&prefix, &row_keys::after(&prefix), false, &mut |key, _| {
        found.push(key.to_vec());
        true
    })?;
    found.into_iter().for_each(|key| over.delete(key));
    watch::end(over, volume, None)
}

/// Revokes the courtesy locks that conflict with a newly granted lock. An affected owner loses all its courtesy locks
/// on the file.
pub(super) fn revoke(tx: &mut Tx<'_, '_>, ino: Ino, lock: &Lock) -> Result<(), RowsError> {
    let (prefix, mut found) = (keys::of_file(tx.id, class::COURTESY, ino, lock.owner.kind), Vec::new());
    row::scan(&*tx.over, &prefix, &row_keys::after(&prefix), false, &mut |key, held: Held| {
        if held.ranges.iter().any(|range| range.excludes(&lock.range)) {
            found.push(key.to_vec());
        }
        true
    })?;
    found.into_iter().for_each(|key| tx.over.delete(key));
    Ok(())
}

/// Gives `session` the locks of a fenced session that were not revoked.
pub(crate) fn restore<'a>(
    tx: &mut Tx<'_, '_>,
    fenced: SessionId,
    session: SessionId,
    locks: impl Iterator<Item = &'a LostLock>,
) -> Outcome<()> {
    let mut kept = Vec::new();
    for &LostLock { ino, owner, handle, .. } in locks {
        if let Some(Held { pid, ranges }) = tx.get(&keys::courtesy(tx.id, ino, fenced, owner))? {
            kept.push(LostLock { ino, owner, handle, pid, ranges });
        }
    }
    give_back(tx, session, kept)
}

/// Gives `session` locks that nobody has taken since a fence, on files that are still linked. An owner gets all its ranges or none.
pub(crate) fn give_back(tx: &mut Tx<'_, '_>, session: SessionId, locks: Vec<LostLock>) -> Outcome<()> {
    let mut files = BTreeMap::new();
    for LostLock { ino, owner, handle, pid, ranges } in locks {
        let held = Held { pid, ranges };
        match tx.inode(ino).map(|inode| inode.nlink) {
            // Skip an unlinked file, because the new session does not pin it.
            Ok(0) | Err(Fail::Errno(Errno::ESTALE)) => continue,
            Ok(_) => {}
            Err(error) => return Err(error),
        }
        let file = match files.entry((ino, owner.kind)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(FileLocks::read(tx.over, tx.id, ino, owner.kind)?),
        };
        let party = (session, owner.id);
        if file.place_of(party).is_none()
            && file.ranges() + held.ranges.len() <= RANGES_MAX
            && held.ranges.iter().all(|range| file.is_free(party, *range))
        {
            tx.put(keys::held(tx.id, ino, session, owner), &held);
            tx.put(keys::owned(tx.id, session, ino, owner), &Owned { handle });
            file.holders.push(Holder { party, held });
        }
    }
    Ok(())
}
