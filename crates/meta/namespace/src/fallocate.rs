//! fallocate(2): preallocating, zeroing and punching holes.

use types::{BLOCK, Errno, FILE_SIZE_MAX, Ino};

use crate::attrs;
use crate::command::{FallocateMode, Reply};
use crate::commit::{inline, set_inline};
use crate::limits::INLINE_MAX;
use crate::map::{MapEdit, touching};
use crate::query::FileKind;
use crate::row::data::{Map, MapData};
use crate::row::inode;
use crate::tx::{Outcome, Tx};

/// The most map rows that one command may process, which is 64 GiB of data in full extents. A larger range fails with
/// `EFBIG`, and the caller must split it.
const ROWS_MAX: usize = 65_536;

/// Applies a `Fallocate` command. A preallocated range takes one map row, however long it is, so only space limits
/// bound its length.
pub(crate) fn fallocate(
    tx: &mut Tx<'_, '_>,
    ino: Ino,
    mode: FallocateMode,
    offset: u64,
    len: u64,
    kill_priv: bool,
) -> Outcome<Reply> {
    match tx.inode(ino)?.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Errno::EISDIR.into()),
        _ => return Err(Errno::ENODEV.into()),
    }
    if len == 0 {
        return Err(Errno::EINVAL.into());
    }
    let end = offset.checked_add(len).filter(|end| *end <= FILE_SIZE_MAX).ok_or(Errno::EFBIG)?;
    let grows = matches!(mode, FallocateMode::Allocate | FallocateMode::Zero);
    let mut edit = MapEdit::begin(tx, ino)?;
    let mut from = offset;
    if tx.inode(ino)?.has(inode::INLINE) && offset < INLINE_MAX {
        // The inline row already accounts for the first block, so map rows start after it.
        if !matches!(mode, FallocateMode::Allocate | FallocateMode::AllocateKeepSize) {
            zero_inline(tx, &mut edit, ino, offset, end, mode == FallocateMode::PunchHole)?;
        }
        from = INLINE_MAX;
    }
    if from < end {
        let rows = touching(tx.over, tx.id, ino, from, end, ROWS_MAX + 1)?;
        if rows.len() > ROWS_MAX {
            return Err(Errno::EFBIG.into());
        }
        match mode {
            FallocateMode::Allocate | FallocateMode::AllocateKeepSize => {
                fill_gaps(tx, &mut edit, &rows, from, end)
            }
            FallocateMode::PunchHole => edit.clear_rows(tx, &rows, from, end),
            FallocateMode::Zero | FallocateMode::ZeroKeepSize => {
                edit.clear_rows(tx, &rows, from, end);
                edit.put(tx, from, end - from, MapData::Unwritten);
            }
        }
    }
    edit.finish(tx)?;
    let now = tx.now;
    let inode = tx.edit(ino)?;
    if grows {
        inode.size = inode.size.max(end);
    }
    inode.touch_mtime(now);
    if kill_priv {
        attrs::kill_priv(tx, ino)?;
    }
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// Allocates the blocks of a small write that the file lacks, within all limits. Its size and its times stay as they are.
pub(crate) fn reserve(tx: &mut Tx<'_, '_>, ino: Ino, offset: u64, end: u64) -> Outcome<()> {
    let from = if tx.inode(ino)?.has(inode::INLINE) { offset.max(INLINE_MAX) } else { offset };
    if from >= end {
        return Ok(());
    }
    let mut edit = MapEdit::begin(tx, ino)?;
    let blocks_end = end.next_multiple_of(BLOCK).min(FILE_SIZE_MAX);
    let rows = touching(tx.over, tx.id, ino, from / BLOCK * BLOCK, blocks_end, usize::MAX)?;
    fill_gaps(tx, &mut edit, &rows, from, end);
    edit.finish(tx)
}

/// Preallocates the parts of `from..end` that lie between `rows`, which must include all map rows that overlap the range.
fn fill_gaps(tx: &mut Tx<'_, '_>, edit: &mut MapEdit, rows: &[(u64, Map)], from: u64, end: u64) {
    let mut at = from;
    for (start, row) in rows {
        if edit.is_cut(*start, row) {
            edit.remove(tx, *start, row);
            continue;
        }
        // A block in which a map row starts or ends is already allocated, so fill only the whole blocks between rows.
        let gap = start / BLOCK * BLOCK;
        if at < gap {
            edit.put(tx, at, gap - at, MapData::Unwritten);
        }
        at = (start + row.len).next_multiple_of(BLOCK);
    }
    if at < end {
        edit.put(tx, at, end - at, MapData::Unwritten);
    }
}

/// Zeroes the inline bytes in the range. Punching a hole over all of them deletes the inline row.
fn zero_inline(
    tx: &mut Tx<'_, '_>,
    edit: &mut MapEdit,
    ino: Ino,
    offset: u64,
    end: u64,
    punch: bool,
) -> Outcome<()> {
    let mut bytes = inline(tx, ino)?;
    let to = end.min(bytes.len() as u64) as usize;
    let Some(range) = bytes.get_mut(offset as usize..to.max(offset as usize)) else { return Ok(()) };
    range.fill(0);
    if punch && offset == 0 && to == bytes.len() {
        bytes.clear();
    }
    set_inline(tx, edit, ino, &bytes)
}
