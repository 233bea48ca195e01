//! Garbage collection of deleted files, truncated map rows, closed sessions and dead extents.
//!
//! Deleting a large file or closing a session can affect any number of rows, but every command must take bounded time.
//! Such a command therefore only queues a reclaim row (`G`). The leader then sends `Reclaim` commands, each of which
//! processes at most `STEPS_MAX` rows. All progress is in the rows, so the work continues after a restart or a change
//! of leader.
//!
//! The queue is processed in key order, by class:
//!
//! 1. Inodes that are neither linked nor pinned. Their map rows and extended attributes are deleted first, and the
//!    inode row last.
//! 2. Tails: the map rows that a truncate has cut off.
//! 3. Closed sessions: their command slots, writer rows and pins. Dropping the last pin queues the inode in class 1.
//!
//! The locks of closed sessions are released before all of that, because other mounts may be waiting for them.
//!
//! Deleting a map row drops a reference to its extent. An extent without references is put on the list of dead extents,
//! but keeps its row, which says where its fragments are. `DropExtents` deletes the row only after the fragments have
//! been deleted from the disks. No command may add a reference to a dead extent, so deleting its fragments cannot race
//! with a new use.

use alloc::format;
use alloc::vec::Vec;
use types::{Dseq, ExtentId, Feature, Grant, Ino, SessionId, VolumeId};

use crate::command::Reply;
use crate::deletion;
use crate::footprint;
use crate::intent;
use crate::keys::{self, KeyReader, class, kind};
use crate::level::has_feature;
use crate::locks;
use crate::map::MapEdit;
use crate::overlay::Overlay;
use crate::query::{ExtentRow, FileKind};
use crate::row;
use crate::row::data::{Extent, Map};
use crate::row::deletion::{Deletion, DeletionPhase};
use crate::row::inode;
use crate::row::names::Xattr;
use crate::row::reclaim::{DeadSession, SessionPhase, Tail};
use crate::row::session::{Pinned, Slot, Writer};
use crate::row::snapshot::Inheritance;
use crate::rows::{Rows, RowsError};
use crate::snapshots::catalog;
use crate::snapshots::layered::Layered;
use crate::tx::{Outcome, Tx};
use crate::wire::Wire;
use crate::xattrs;

/// The most rows that one `Reclaim` command may process.
pub(crate) const STEPS_MAX: usize = 1_000;

/// Processes at most `steps` rows, for the first items of the reclaim queue. Replies with a lower bound on the items
/// left.
pub(crate) fn reclaim(tx: &mut Tx<'_, '_>, steps: u32) -> Outcome<Reply> {
    let mut left = (steps as usize).min(STEPS_MAX);
    // Release the locks of closed sessions first, because other mounts may be waiting for them.
    for (_, id) in items(tx, class::SESSION, left)? {
        left -= locks::end_session(tx, SessionId(id), left)?;
    }
    // List the items in one scan. Each new scan would have to skip the store's tombstones of all items that are already
    // done.
    for (class, id) in items(tx, class::INODE, left)? {
        let key = keys::reclaim(tx.id, class, id);
        while left > 0 && tx.over.get(&key)?.is_some() {
            let used = match class {
                class::INODE => inode_rows(tx, Ino(id), left)?,
                class::TAIL => tail_rows(tx, Ino(id), left)?,
                class::SESSION => session_rows(tx, SessionId(id), left)?,
                _ => return Err(RowsError(format!("unknown reclaim class {class}")).into()),
            };
            left = left.saturating_sub(used);
        }
    }
    Ok(Reply::Left(items(tx, class::INODE, STEPS_MAX)?.len() as u32))
}

/// Whether [`Command::Reclaim`](crate::Command::Reclaim) may have work in a volume. It has none if this is `false`.
///
/// # Errors
/// The rows cannot be read.
pub fn needs_reclaim(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    if crate::replication::gaps::is_sweeping(rows, volume)? {
        return Ok(true);
    }
    let lineage = catalog::lineage(rows, volume)?;
    if let Some(lineage) = &lineage {
        let is_flattening = matches!(lineage.inheritance, Inheritance::Copying(_) | Inheritance::Sweeping(_));
        if is_flattening || lineage.rollback.is_some() || catalog::pruning(rows, volume)?.is_some() {
            return Ok(true);
        }
    }
    if let Some(deletion) = row::get::<Deletion>(rows, &keys::deletion(volume))? {
        // Once its files are gone, a deleted volume waits for its snapshots, which may stay for years.
        let are_files_gone =
            deletion.phase == DeletionPhase::Files && deletion.cursor == keys::prefix(volume, u8::MAX);
        return Ok(!are_files_gone || lineage.is_none_or(|lineage| lineage.newest == 0));
    }
    has_items(rows, volume)
}

/// Whether the reclaim queue of a volume has any item. Dead extents are not included.
pub(crate) fn has_items(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    let (from, to) =
        (keys::reclaim_class(volume, class::INODE), keys::reclaim_class(volume, class::DEAD_EXTENT));
    let mut has_items = false;
    Layered::present(rows, volume)?.scan(&from, &to, false, &mut |_, _| {
        has_items = true;
        false
    })?;
    Ok(has_items)
}

/// The class and the ID of up to `max` queued items, from `class` on. Dead extents are not included.
fn items(tx: &Tx<'_, '_>, class: u8, max: usize) -> Result<Vec<(u8, u64)>, RowsError> {
    let from = keys::reclaim_class(tx.id, class);
    let to = keys::reclaim_class(tx.id, class::DEAD_EXTENT);
    let mut items = Vec::new();
    tx.over.scan(&from, &to, false, &mut |key, _| {
        let class = KeyReader::open(key).and_then(|(_, _, mut rest)| rest.byte()).unwrap_or(0);
        items.push((class, keys::last_u64(key)));
        items.len() < max
    })?;
    Ok(items)
}

/// Reads and decodes up to `max` rows from the start of a range. `max` must be at least 1.
pub(crate) fn some<T: Wire>(
    tx: &Tx<'_, '_>,
    from: &[u8],
    to: &[u8],
    max: usize,
) -> Result<Vec<(Vec<u8>, T)>, RowsError> {
    debug_assert!(max > 0, "the scan returns a row before it checks the limit");
    let mut rows = Vec::new();
    row::scan(tx.over, from, to, false, &mut |key, row| {
        rows.push((key.to_vec(), row));
        rows.len() < max
    })?;
    Ok(rows)
}

/// Deletes up to `max` rows of an inode that is neither linked nor pinned, and the inode row last. Returns the number
/// of rows processed.
fn inode_rows(tx: &mut Tx<'_, '_>, ino: Ino, max: usize) -> Outcome<usize> {
    let item = keys::reclaim(tx.id, class::INODE, ino.0);
    let Some(inode) = tx.stored_inode(ino)?.cloned() else {
        tx.over.delete(item);
        return Ok(1);
    };
    // Use the inode's fields to skip the kinds of rows that it does not have. When many small files are deleted,
    // looking for absent rows or deleting them would be most of the work.
    let mut used = 0;
    let mut edit = MapEdit::begin(tx, ino)?;
    if inode.may_have_map() {
        let maps = keys::of_inode(tx.id, kind::MAP, ino);
        // Each deleted row leaves a tombstone that a new scan would have to skip. So the position is saved in `cookie`, which
        // an unlinked inode does not use. A file that has no more rows than one step takes never needs it.
        let has_cursors = |tx: &Tx<'_, '_>| has_feature(tx.over, Feature::ReclaimCursors);
        let mut next = if tx.is_clone || inode.cookie > 0 && has_cursors(tx)? { inode.cookie } else { 0 };
        for (key, row) in some::<Map>(tx, &keys::map(tx.id, ino, next), &keys::after(&maps), max)? {
            next = keys::last_u64(&key);
            edit.remove(tx, next, &row);
            used += 1;
        }
        if tx.is_clone || used == max && has_cursors(tx)? {
            tx.stored_inode(ino)?.into_iter().for_each(|inode| inode.cookie = next);
        }
    }
    if used < max && inode.xattr_bytes > 0 {
        let rows = keys::of_inode(tx.id, kind::XATTR, ino);
        for (key, _) in some::<Xattr>(tx, &rows, &keys::after(&rows), max - used)? {
            xattrs::take(tx, ino, &key[keys::PREFIX + 8..])?;
            used += 1;
        }
    }
    if used == max {
        edit.finish(tx)?;
        return Ok(used);
    }
    edit.count_inline(inode.has(inode::INLINE), false);
    edit.finish(tx)?;
    for (kind, is_there) in [
        (kind::INLINE, inode.has(inode::INLINE)),
        (kind::SYMLINK, inode.kind == FileKind::Symlink),
        (kind::WRITER, inode.grant != Grant(0)),
    ] {
        if is_there {
            tx.over.delete(keys::of_inode(tx.id, kind, ino));
        }
    }
    if inode.kind == FileKind::File {
        intent::retire(tx, ino, inode.applied, Dseq(u64::MAX))?;
    }
    if inode.kind == FileKind::Symlink {
        tx.attributes_removed += footprint::of_row(inode.size as usize);
    }
    if inode.has(inode::TAIL) {
        tx.over.delete(keys::reclaim(tx.id, class::TAIL, ino.0));
    }
    tx.over.delete(item);
    tx.forget_inode(ino)?;
    Ok(used + 1)
}

/// Examines up to `max` map rows of a file, and deletes those that were truncated away. Returns the work done, in rows.
fn tail_rows(tx: &mut Tx<'_, '_>, ino: Ino, max: usize) -> Outcome<usize> {
    let item = keys::reclaim(tx.id, class::TAIL, ino.0);
    let tail: Option<Tail> = tx.get(&item)?;
    let (Some(mut tail), Some(_)) = (tail, tx.stored_inode(ino)?) else {
        tx.over.delete(item);
        return Ok(1);
    };
    let (from, maps) = (keys::map(tx.id, ino, tail.cursor), keys::of_inode(tx.id, kind::MAP, ino));
    let rows = some::<Map>(tx, &from, &keys::after(&maps), max)?;
    let mut edit = MapEdit::begin(tx, ino)?;
    for (key, row) in &rows {
        let start = keys::last_u64(key);
        if edit.is_cut(start, row) {
            edit.remove(tx, start, row);
        }
        tail.cursor = start.saturating_add(1);
    }
    edit.finish(tx)?;
    if rows.len() == max {
        tx.put(item, &tail);
        return Ok(max);
    }
    tx.over.delete(item);
    if let Some(inode) = tx.stored_inode(ino)? {
        inode.set(inode::TAIL, false);
    }
    Ok(rows.len() + 1)
}

/// Examines up to `max` rows for a closed session, and deletes its command slots, writer rows and pins. Returns the
/// work done, in rows.
fn session_rows(tx: &mut Tx<'_, '_>, session: SessionId, max: usize) -> Outcome<usize> {
    let item = keys::reclaim(tx.id, class::SESSION, session.0);
    let Some(mut dead) = tx.get::<DeadSession>(&item)? else { return Ok(1) };
    let (used, next) = match dead.phase {
        SessionPhase::Slots => {
            let slots = keys::slots(tx.id, session);
            let rows = some::<Slot>(tx, &slots, &keys::after(&slots), max)?;
            let used = rows.len();
            for (key, _) in rows {
                tx.over.delete(key);
            }
            (used, Some(SessionPhase::Writers))
        }
        SessionPhase::Writers => {
            let rows = from_cursor::<Writer>(tx, kind::WRITER, &mut dead, max)?;
            let used = rows.len();
            for (key, writer) in rows {
                if writer.session == session {
                    tx.over.delete(key);
                }
            }
            (used, Some(SessionPhase::Pinned))
        }
        SessionPhase::Pinned => {
            let rows = from_cursor::<Pinned>(tx, kind::PINNED, &mut dead, max)?;
            let used = rows.len();
            for (key, pinned) in rows {
                if pinned.sessions.contains(&session) {
                    crate::sessions::unpin(tx, Ino(keys::last_u64(&key)), session)?;
                }
            }
            (used, None)
        }
    };
    if used == max {
        tx.put(item, &dead);
        return Ok(used);
    }
    match next {
        Some(phase) => tx.put(item, &DeadSession { phase, cursor: 0 }),
        None => tx.over.delete(item),
    }
    Ok(used + 1)
}

/// Reads up to `max` rows of a kind from the cursor on, and advances the cursor past them.
fn from_cursor<T: Wire>(
    tx: &Tx<'_, '_>,
    kind: u8,
    dead: &mut DeadSession,
    max: usize,
) -> Result<Vec<(Vec<u8>, T)>, RowsError> {
    let from = keys::of_inode(tx.id, kind, Ino(dead.cursor));
    let rows = some(tx, &from, &keys::after(&keys::prefix(tx.id, kind)), max)?;
    if let Some((key, _)) = rows.last() {
        dead.cursor = keys::last_u64(key) + 1;
    }
    Ok(rows)
}

/// Deletes the rows of dead extents whose fragments have been deleted. A member that is in use loses only the location of its own copy.
pub(crate) fn drop_extents(over: &mut Overlay<'_>, ids: &[ExtentId]) -> Outcome<Reply> {
    let mut dropped = Vec::new();
    for id in ids {
        let key = keys::extent(*id);
        let Some(extent) = row::get::<Extent>(over, &key)?.filter(Extent::is_reclaimable) else { continue };
        crate::bucket::change::release(over, &extent)?;
        over.delete(keys::dead_extent(*id));
        crate::fingerprints::forget(over, *id)?;
        if extent.refs == 0 {
            over.delete(key);
            dropped.push(*id);
        } else {
            over.put(key, row::value(&Extent { group: ExtentRow::NO_GROUP, blob: None, ..extent }));
        }
    }
    deletion::dropped(over, &dropped)?;
    Ok(Reply::Done)
}
