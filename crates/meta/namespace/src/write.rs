//! write(2) on a shared volume. The offset of an append, and whether the data goes inline, are decided when the command
//! is applied.

use types::{BLOCK, Errno, FILE_SIZE_MAX, Ino, SessionId};

use crate::attrs;
use crate::command::{Reply, Segment};
use crate::commit::{bring_in, check_extents, inline, set_inline};
use crate::limits::INLINE_MAX;
use crate::map::{MapEdit, touching};
use crate::query::{ExtentRow, FileKind};
use crate::row::data::MapData;
use crate::row::inode;
use crate::tx::{Outcome, Tx};

/// The data of a `Write` command.
#[derive(Clone, Copy)]
pub(crate) struct Data<'a> {
    pub(crate) len: u64,
    /// The first bytes of the data, for the inline row.
    pub(crate) head: &'a [u8],
    /// An extent that contains all of the data.
    pub(crate) extent: Option<&'a ExtentRow>,
}

impl Data<'_> {
    /// Whether the lengths of the head and the extent are consistent with `len`.
    fn is_sound(&self) -> bool {
        let head = self.head.len() as u64;
        let is_whole = match self.extent {
            Some(extent) => u64::from(extent.plain_len) == self.len,
            None => head == self.len,
        };
        self.len > 0 && head <= self.len.min(INLINE_MAX) && is_whole
    }
}

/// Writes at the offset `at`, or appends if it is `None`.
pub(crate) fn write(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    ino: Ino,
    at: Option<u64>,
    data: Data<'_>,
    kill_priv: bool,
) -> Outcome<Reply> {
    let inode = tx.inode(ino)?;
    match inode.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Errno::EISDIR.into()),
        _ => return Err(Errno::EINVAL.into()),
    }
    if !data.is_sound() {
        return Err(Errno::EINVAL.into());
    }
    let (is_inline, at) = (inode.has(inode::INLINE), at.unwrap_or(inode.size));
    let end = at.checked_add(data.len).filter(|end| *end <= FILE_SIZE_MAX).ok_or(Errno::EFBIG)?;
    // Bytes in the first block go into the inline row. If the file has none and the command has an extent, the extent
    // covers them too, which saves a row.
    let to_row = match is_inline || data.extent.is_none() {
        true => INLINE_MAX.saturating_sub(at).min(data.len),
        false => 0,
    };
    let needs_extent = to_row < data.len;
    if to_row > data.head.len() as u64 || needs_extent != data.extent.is_some() {
        return Err(Errno::EAGAIN.into());
    }
    let mut edit = MapEdit::begin(tx, ino)?;
    let grows = !is_fully_allocated(tx, &edit, ino, at, end)?;
    if to_row > 0 {
        write_inline(tx, &mut edit, ino, at, &data.head[..to_row as usize])?;
    }
    if let Some(extent) = data.extent {
        let known = bring_in(tx, session, core::slice::from_ref(extent))?;
        let (start, offset, len) = (at + to_row, to_row as u32, data.len - to_row);
        let segment = Segment { start, len: len as u32, extent: extent.id, offset };
        check_extents(tx, &known, &[segment])?;
        edit.clear(tx, start, end)?;
        edit.put(tx, start, len, MapData::Extent { id: extent.id, offset });
    }
    if grows {
        edit.finish(tx)?;
    } else {
        edit.finish_promised(tx)?;
    }
    let now = tx.now;
    let inode = tx.edit(ino)?;
    inode.size = inode.size.max(end);
    inode.touch_mtime(now);
    if kill_priv {
        attrs::kill_priv(tx, ino)?;
    }
    Ok(Reply::Written { attr: tx.inode(ino)?.attr(ino), bytes: data.len as u32 })
}

/// Whether all 4 KiB blocks of a range are already allocated to the file. No limit refuses such an overwrite, even
/// though an additional map row may count a block twice.
fn is_fully_allocated(tx: &mut Tx<'_, '_>, edit: &MapEdit, ino: Ino, from: u64, to: u64) -> Outcome<bool> {
    let inode = tx.inode(ino)?;
    let (is_inline, may_have_map) = (inode.has(inode::INLINE), inode.may_have_map());
    let mut next = from / BLOCK;
    if is_inline && next == 0 {
        next = 1;
    }
    if may_have_map && next * BLOCK < to {
        for (start, row) in touching(tx.over, tx.id, ino, from, to, usize::MAX)? {
            if edit.is_cut(start, &row) {
                continue;
            }
            if start / BLOCK > next {
                return Ok(false);
            }
            next = next.max((start + row.len).div_ceil(BLOCK));
        }
    }
    Ok(next * BLOCK >= to)
}

/// Writes into the inline row, creating it if needed. `EAGAIN` if a map row already occupies the first block.
fn write_inline(tx: &mut Tx<'_, '_>, edit: &mut MapEdit, ino: Ino, at: u64, data: &[u8]) -> Outcome<()> {
    let inode = tx.inode(ino)?;
    if !inode.has(inode::INLINE) && inode.may_have_map() {
        let rows = touching(tx.over, tx.id, ino, 0, INLINE_MAX, usize::MAX)?;
        if rows.iter().any(|(start, row)| !edit.is_cut(*start, row)) {
            return Err(Errno::EAGAIN.into());
        }
        // Truncated map rows in the first block must be deleted now, since no map row may overlap an inline row.
        edit.clear_rows(tx, &rows, 0, INLINE_MAX);
    }
    let mut bytes = inline(tx, ino)?;
    let (from, to) = (at as usize, at as usize + data.len());
    debug_assert!(to as u64 <= INLINE_MAX, "inline bytes lie within the first block");
    bytes.resize(bytes.len().max(to), 0);
    bytes[from..to].copy_from_slice(data);
    set_inline(tx, edit, ino, &bytes)
}
