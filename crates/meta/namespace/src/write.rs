//! write(2) on a volume that several mounts have: the bytes go to the file as it is when the command is applied.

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

/// Bytes as a command brings them.
#[derive(Clone, Copy)]
pub(crate) struct Data<'a> {
    pub(crate) len: u64,
    /// The first of them.
    pub(crate) head: &'a [u8],
    /// All of them.
    pub(crate) extent: Option<&'a ExtentRow>,
}

impl Data<'_> {
    /// Whether it is what a writer can send.
    fn is_sound(&self) -> bool {
        let head = self.head.len() as u64;
        let is_whole = match self.extent {
            Some(extent) => u64::from(extent.plain_len) == self.len,
            None => head == self.len,
        };
        self.len > 0 && head <= self.len.min(INLINE_MAX) && is_whole
    }
}

/// Writes at an offset, or where the file ends.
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
    // The row takes what lies in the first unit. Without a row an extent can lie there, and is one less.
    let to_row = match is_inline || data.extent.is_none() {
        true => INLINE_MAX.saturating_sub(at).min(data.len),
        false => 0,
    };
    let needs_extent = to_row < data.len;
    if to_row > data.head.len() as u64 || needs_extent != data.extent.is_some() {
        return Err(Errno::EAGAIN.into());
    }
    let mut edit = MapEdit::begin(tx, ino)?;
    let grows = !has_every_unit(tx, &edit, ino, at, end)?;
    if to_row > 0 {
        write_row(tx, &mut edit, ino, at, &data.head[..to_row as usize])?;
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

/// Whether a range lies in 4 KiB units that the file takes already: to write over them is refused by no limit, although a
/// row more may count one of them twice.
fn has_every_unit(tx: &mut Tx<'_, '_>, edit: &MapEdit, ino: Ino, from: u64, to: u64) -> Outcome<bool> {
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

/// Writes into the inline row, which is made if nothing else is in the first unit: else `EAGAIN`.
fn write_row(tx: &mut Tx<'_, '_>, edit: &mut MapEdit, ino: Ino, at: u64, data: &[u8]) -> Outcome<()> {
    let inode = tx.inode(ino)?;
    if !inode.has(inode::INLINE) && inode.may_have_map() {
        let rows = touching(tx.over, tx.id, ino, 0, INLINE_MAX, usize::MAX)?;
        if rows.iter().any(|(start, row)| !edit.is_cut(*start, row)) {
            return Err(Errno::EAGAIN.into());
        }
        // What a truncate has cut off there may wait for reclaim no longer.
        edit.clear_rows(tx, &rows, 0, INLINE_MAX);
    }
    let mut bytes = inline(tx, ino)?;
    let (from, to) = (at as usize, at as usize + data.len());
    bytes.resize(bytes.len().max(to), 0);
    bytes[from..to].copy_from_slice(data);
    set_inline(tx, edit, ino, &bytes)
}
