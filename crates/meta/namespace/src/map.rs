//! A file's extent map: splitting and adding map rows, and updating the reference counts of their extents.
//!
//! A map row points one range of a file at a part of an extent, or marks the range as preallocated. The rows of a file
//! never overlap, and a range without a row is a hole. Extents are immutable, so an overwrite first clears the range,
//! which deletes or trims the rows in it, and then adds a new row.
//!
//! All such changes go through a [`MapEdit`], which keeps these invariants:
//!
//! - An extent's `refs` and `live` are the number and the total length of the map rows that refer to it. Backup holds
//!   add to `refs`, and `snapshots::versions` corrects both for old versions afterwards.
//! - An inode's `allocated` is the sum of the 4 KiB blocks that each of its rows touches. A block that two rows share
//!   counts twice.
//! - An extent whose last reference is dropped goes on the list of dead extents, and never comes back.
//! - A block volume has no preallocated rows, so none of its rows is longer than an extent.
//!
//! Splitting a row drops one reference and adds up to two. The edit therefore collects the net change for each extent
//! and applies it at the end, so that an extent does not die halfway through a command.
//!
//! Rows that a truncate has left to reclaim still exist and still count. Readers must skip them with [`Tail::has`].

mod overwrite;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use types::{EXTENT_MAX, Errno, ExtentId, FILE_SIZE_MAX, Ino, VolumeId};

use crate::keys;
use crate::row;
use crate::row::Empty;
use crate::row::data::{Extent, Map, MapData, units};
use crate::row::inode;
use crate::row::reclaim::{Cut, Tail};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};

/// Up to `max` map rows of the inode that overlap `from..to`, in order, each with its file offset.
pub(crate) fn touching(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    from: u64,
    to: u64,
    max: usize,
) -> Result<Vec<(u64, Map)>, RowsError> {
    let mut found = Vec::new();
    if from >= to || max == 0 {
        return Ok(found);
    }
    found.extend(straddling(rows, volume, ino, from)?);
    if found.len() < max {
        let at = keys::map(volume, ino, from);
        row::scan(rows, &at, &keys::map(volume, ino, to), false, &mut |key, row: Map| {
            found.push((keys::last_u64(key), row));
            found.len() < max
        })?;
    }
    found.iter().try_for_each(|(start, row)| check_end(ino, *start, row))?;
    Ok(found)
}

fn check_end(ino: Ino, start: u64, row: &Map) -> Result<(), RowsError> {
    if start.saturating_add(row.len) > FILE_SIZE_MAX {
        return Err(RowsError(format!("the map row of inode {ino} at {start} ends beyond the largest file")));
    }
    Ok(())
}

/// The map row that starts before `at` and ends after it.
///
/// A scan of a clone or a snapshot passes over every row that it hides, so a search in a large hole can be slow. Only a
/// preallocated row can start more than an extent's length earlier, and a block volume has none.
fn straddling(rows: &dyn Rows, volume: VolumeId, ino: Ino, at: u64) -> Result<Option<(u64, Map)>, RowsError> {
    let last_in = |from: u64, to: u64| -> Result<Option<(u64, Map)>, RowsError> {
        let (from, to, mut last) = (keys::map(volume, ino, from), keys::map(volume, ino, to), None);
        row::scan(rows, &from, &to, true, &mut |key, row: Map| {
            last = Some((keys::last_u64(key), row));
            false
        })?;
        Ok(last)
    };
    let near = at.saturating_sub(EXTENT_MAX);
    let mut last = last_in(near, at)?;
    if last.is_none()
        && near > 0
        && !row::get::<Volume>(rows, &keys::volume(volume))?.is_some_and(|volume| volume.is_block())
    {
        last = last_in(0, near)?;
    }
    Ok(last.filter(|(start, row)| start.saturating_add(row.len) > at))
}

/// Reads the inode's tail row, which says which map rows were truncated away. It is empty if there are none.
pub(crate) fn tail(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    inode: &inode::Inode,
) -> Result<Tail, RowsError> {
    if !inode.has(inode::TAIL) {
        return Ok(Tail::default());
    }
    let key = keys::reclaim(volume, keys::class::TAIL, ino.0);
    Ok(row::get(rows, &key)?.unwrap_or_default())
}

/// One command's changes to one file's map. Map rows change immediately. Reference counts and usage change in
/// [`MapEdit::finish`], so that an extent that loses one row and gains another does not die in between.
pub(crate) struct MapEdit {
    ino: Ino,
    generation: u32,
    tail: Tail,
    /// The file is known to have no map rows, so scans for them can be skipped.
    has_no_rows: bool,
    extents: BTreeMap<ExtentId, (i64, i64)>,
    added: u64,
    removed: u64,
}

impl MapEdit {
    pub(crate) fn begin(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<MapEdit> {
        let Some(inode) = tx.stored_inode(ino)?.cloned() else {
            return Err(RowsError(format!("inode {ino} has a map but no row")).into());
        };
        let tail = tail(tx.over, tx.id, ino, &inode)?;
        let (generation, has_no_rows) = (inode.map_gen, !inode.may_have_map());
        Ok(MapEdit { ino, generation, tail, has_no_rows, extents: BTreeMap::new(), added: 0, removed: 0 })
    }

    fn count(&mut self, start: u64, row: &Map, gained: bool) {
        let bytes = units(start, row.len);
        if gained {
            self.added = self.added.saturating_add(bytes);
        } else {
            self.removed = self.removed.saturating_add(bytes);
        }
        if let MapData::Extent { id, .. } = row.data {
            let (refs, live) = self.extents.entry(id).or_default();
            let sign = if gained { 1 } else { -1 };
            *refs += sign;
            *live += sign * row.len as i64;
        }
    }

    fn store(&mut self, tx: &mut Tx<'_, '_>, start: u64, row: Map) {
        self.count(start, &row, true);
        self.has_no_rows = false;
        let key = keys::map(tx.id, self.ino, start);
        tx.put(key, &row);
    }

    /// Adds a map row. The range must be a hole. A block volume is thin, so its preallocated ranges stay holes.
    pub(crate) fn put(&mut self, tx: &mut Tx<'_, '_>, start: u64, len: u64, data: MapData) {
        if data != MapData::Unwritten || !tx.volume.is_block() {
            self.store(tx, start, Map { len, generation: self.generation, data });
        }
    }

    /// Deletes a whole map row.
    pub(crate) fn remove(&mut self, tx: &mut Tx<'_, '_>, start: u64, row: &Map) {
        self.count(start, row, false);
        tx.over.delete(keys::map(tx.id, self.ino, start));
    }

    /// Accounts for the block of an inline row, given whether the file had one before and has one now.
    pub(crate) fn count_inline(&mut self, had: bool, has: bool) {
        self.removed += u64::from(had) * types::BLOCK;
        self.added += u64::from(has) * types::BLOCK;
    }

    /// Whether the map row was truncated away, and only waits for reclaim.
    pub(crate) fn is_cut(&self, start: u64, row: &Map) -> bool {
        self.tail.has(start, row)
    }

    /// Makes `from..to` a hole. `rows` must be all map rows that overlap it. Their parts outside the range are kept.
    pub(crate) fn clear_rows(&mut self, tx: &mut Tx<'_, '_>, rows: &[(u64, Map)], from: u64, to: u64) {
        debug_assert!(rows.is_empty() || from < to, "no map row overlaps an empty range");
        for (start, row) in rows {
            let (start, end) = (*start, start + row.len);
            self.remove(tx, start, row);
            if start < from {
                self.store(tx, start, row.part(0, from - start));
            }
            if end > to {
                self.store(tx, to, row.part(to - start, end - to));
            }
        }
    }

    /// Makes `from..to` a hole.
    pub(crate) fn clear(&mut self, tx: &mut Tx<'_, '_>, from: u64, to: u64) -> Outcome<()> {
        if self.has_no_rows {
            return Ok(());
        }
        let rows = touching(tx.over, tx.id, self.ino, from, to, usize::MAX)?;
        self.clear_rows(tx, &rows, from, to);
        Ok(())
    }

    /// Marks all map rows that start at or after `from` as truncated, and leaves their deletion to reclaim. No row may
    /// straddle `from`. Returns `false` if the tail row is full or the generations are used up.
    pub(crate) fn cut(&mut self, tx: &mut Tx<'_, '_>, from: u64) -> Outcome<bool> {
        let Some(generation) = self.generation.checked_add(1) else { return Ok(false) };
        if !self.tail.push(Cut { from, generation }) {
            return Ok(false);
        }
        self.generation = generation;
        let inode = tx.edit(self.ino)?;
        inode.map_gen = generation;
        inode.set(inode::TAIL, true);
        let key = keys::reclaim(tx.id, keys::class::TAIL, self.ino.0);
        tx.put(key, &self.tail);
        Ok(true)
    }

    /// Updates the reference counts of the extents, the inode's allocated bytes, and its quotas. Growth beyond a limit
    /// is `ENOSPC` or `EDQUOT`. An overflow of an extent's reference count is `ENOSPC`.
    pub(crate) fn finish(self, tx: &mut Tx<'_, '_>) -> Outcome<()> {
        self.count_all(tx, false)
    }

    /// As [`MapEdit::finish`], but without limits. It is for data that was already accepted, which must not be lost
    /// because a limit was lowered since.
    pub(crate) fn finish_promised(self, tx: &mut Tx<'_, '_>) -> Outcome<()> {
        self.count_all(tx, true)
    }

    fn count_all(self, tx: &mut Tx<'_, '_>, promised: bool) -> Outcome<()> {
        for (id, (refs, live)) in self.extents {
            if refs == 0 && live == 0 {
                continue;
            }
            let key = keys::extent(id);
            let wrong =
                || RowsError(format!("wrong reference count for extent {id}, which inode {} maps", self.ino));
            let mut extent: Extent = tx.get(&key)?.ok_or_else(wrong)?;
            let refs = i64::from(extent.refs) + refs;
            if refs > i64::from(u32::MAX) {
                return Err(Errno::ENOSPC.into());
            }
            extent.refs = u32::try_from(refs).map_err(|_| wrong())?;
            extent.live = extent.live.checked_add_signed(live).ok_or_else(wrong)?;
            tx.put(key, &extent);
            if extent.refs == 0 {
                tx.put(keys::dead_extent(id), &Empty);
            }
        }
        tx.charge(self.ino, self.added, self.removed, promised)
    }
}
