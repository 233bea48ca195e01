//! Commits a compaction, which moves unchanged file data to other extents.

use alloc::vec::Vec;
use types::{Errno, FILE_SIZE_MAX, Ino, SessionId};

use crate::backups::holds;
use crate::command::{Reply, Segment};
use crate::commit::{bring_in, check_extents, check_segments};
use crate::keys;
use crate::map::MapEdit;
use crate::query::{ExtentRow, FileKind};
use crate::row::data::{Map, MapData};
use crate::tx::{Outcome, Tx};

/// The most map rows that one command may replace.
const ROWS_MAX: usize = 8_192;

/// Replaces the map rows `from` by `to`, as a compare-and-swap: `EAGAIN` if any row in `from` has changed since it was
/// read.
///
/// A row that was split, overwritten, punched out or truncated no longer matches, so no concurrent write can be lost.
/// The rows are compared instead of the inode's change counter, so that a write elsewhere in the file does not waste
/// the work. The reply is also `EAGAIN` if a backup needs the old extents and they cannot be held.
pub(crate) fn rewrite(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    ino: Ino,
    from: &[Segment],
    extents: &[ExtentRow],
    to: &[Segment],
) -> Outcome<Reply> {
    if tx.inode(ino)?.kind != FileKind::File || from.len().max(to.len()) > ROWS_MAX {
        return Err(Errno::EINVAL.into());
    }
    check_segments(from, FILE_SIZE_MAX)?;
    check_segments(to, FILE_SIZE_MAX)?;
    if from.is_empty() || runs(from) != runs(to) {
        return Err(Errno::EINVAL.into());
    }
    let mut edit = MapEdit::begin(tx, ino)?;
    for segment in from {
        let row: Map = tx.get(&keys::map(tx.id, ino, segment.start))?.ok_or(Errno::EAGAIN)?;
        let data = MapData::Extent { id: segment.extent, offset: segment.offset };
        if row.len != u64::from(segment.len) || row.data != data || edit.is_cut(segment.start, &row) {
            return Err(Errno::EAGAIN.into());
        }
        edit.remove(tx, segment.start, &row);
    }
    holds::take(tx.over, from.iter().map(|segment| segment.extent))?;
    let known = bring_in(tx, session, extents)?;
    check_extents(tx, &known, to)?;
    for segment in to {
        let data = MapData::Extent { id: segment.extent, offset: segment.offset };
        edit.put(tx, segment.start, u64::from(segment.len), data);
    }
    // The data was accepted long ago, so no limit may refuse it, even if the new rows are charged one more block.
    edit.finish_promised(tx)?;
    Ok(Reply::Attr(tx.inode(ino)?.attr(ino)))
}

/// The file ranges that ascending segments cover, with adjacent ones merged.
fn runs(segments: &[Segment]) -> Vec<(u64, u64)> {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for segment in segments {
        let end = segment.start + u64::from(segment.len);
        match runs.last_mut() {
            Some(last) if last.1 == segment.start => last.1 = end,
            _ => runs.push((segment.start, end)),
        }
    }
    runs
}
