//! Replaces ranges of a file by holes, inline bytes or parts of extents.

use types::{Errno, Ino, SessionId};

use super::{Piece, Source};
use crate::commit::{bring_in, set_inline};
use crate::keys;
use crate::limits::INLINE_MAX;
use crate::map::MapEdit;
use crate::query::{ExtentRow, FileKind};
use crate::row::data::{Extent, MapData};
use crate::snapshots::catalog;
use crate::tx::{Outcome, Tx};

pub(super) fn fill(
    tx: &mut Tx<'_, '_>,
    session: Option<SessionId>,
    ino: Ino,
    pieces: &[Piece],
) -> Outcome<()> {
    let now = tx.now;
    let inode = tx.edit(ino)?;
    inode.touch_ctime(now);
    if inode.kind != FileKind::File || !are_valid(pieces, inode.size) {
        return Err(Errno::EINVAL.into());
    }
    let mut edit = MapEdit::begin(tx, ino)?;
    if pieces.first().is_some_and(|first| first.start < INLINE_MAX) {
        set_inline(tx, &mut edit, ino, &[])?;
    }
    for Piece { start, len, source } in pieces {
        edit.clear(tx, *start, start + len)?;
        match source {
            Source::Hole => {}
            Source::Unwritten => edit.put(tx, *start, *len, MapData::Unwritten),
            Source::Inline(bytes) => {
                edit.clear(tx, 0, INLINE_MAX)?;
                set_inline(tx, &mut edit, ino, bytes)?;
            }
            Source::Extent(row, offset) => {
                if u64::from(*offset) + len > u64::from(admit(tx, session, row, (*offset, *len))?) {
                    return Err(Errno::EINVAL.into());
                }
                edit.put(tx, *start, *len, MapData::Extent { id: row.id, offset: *offset });
            }
        }
    }
    edit.finish_promised(tx)
}

/// Whether the pieces ascend without overlap, end within the file, and leave the rest of the first block empty after
/// inline bytes.
fn are_valid(pieces: &[Piece], size: u64) -> bool {
    let mut free = 0;
    pieces.iter().all(|Piece { start, len, source }| {
        let end = start.saturating_add(*len);
        let is_in_order = *len > 0 && free <= *start && end <= size;
        free = end;
        let Source::Inline(bytes) = source else { return is_in_order };
        free = INLINE_MAX;
        is_in_order && *start == 0 && end <= INLINE_MAX && bytes.len() as u64 == end
    })
}

/// Checks that a range of an extent may be used, and returns its plaintext length. It must be alive in the volume or an ancestor,
/// or be a new extent of the session, whose row is then stored.
fn admit(
    tx: &mut Tx<'_, '_>,
    session: Option<SessionId>,
    row: &ExtentRow,
    (offset, len): (u32, u64),
) -> Outcome<u32> {
    let owner = row.id.volume;
    if owner != tx.id && catalog::lineage(tx.over, tx.id)?.is_none_or(|own| !own.ancestors.contains(&owner)) {
        return Err(Errno::EINVAL.into());
    }
    match (tx.get::<Extent>(&keys::extent(row.id))?, session) {
        (Some(extent), _) if extent.may_be_mapped(offset, len) => Ok(extent.plain_len),
        (None, Some(session)) => bring_in(tx, session, &[*row]).map(|_| row.plain_len),
        _ => Err(Errno::ESTALE.into()),
    }
}
