//! Finds the byte ranges in which a file differs between two snapshots.
//!
//! Extents are immutable, so a range is unchanged if it maps to the same offset of the same extent. When a small write
//! splits a map row, the rest of that row is therefore not sent again.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Range;
use types::Ino;

use super::changed::Pair;
use super::inodes::Survivor;
use crate::map;
use crate::row::data::{Map, MapData};
use crate::row::reclaim::Tail;
use crate::rows::{Rows, RowsError};

/// The most map rows of each snapshot that are compared at once.
const WINDOW_ROWS: usize = 64;

/// A range, with its new content; `None` is a hole.
pub(crate) type Piece = (Range<u64>, Option<MapData>);

/// A file's extent maps in the old and the new snapshot.
pub(crate) struct Maps<'a> {
    pair: &'a Pair<'a>,
    pub(crate) ino: Ino,
    old_tail: Tail,
    new_tail: Tail,
    /// The offset from which the receiver has no old data, because it has just created or truncated the file.
    old_end: u64,
}

/// The result of one comparison.
pub(crate) struct Window {
    pub(crate) pieces: Vec<Piece>,
    /// The offset at which the comparison stopped.
    pub(crate) end: u64,
    /// The number of map rows that it read.
    pub(crate) rows: usize,
}

impl<'a> Maps<'a> {
    pub(crate) fn of(pair: &'a Pair<'a>, file: &Survivor) -> Result<Maps<'a>, RowsError> {
        let Survivor { ino, ref old, ref new } = *file;
        let old_tail = old.as_ref().map(|old| map::tail(&pair.old, pair.volume, ino, old)).transpose()?;
        let new_tail = map::tail(&pair.new, pair.volume, ino, new)?;
        let old_end = old.as_ref().map_or(0, |old| if new.size < old.size { new.size } else { u64::MAX });
        Ok(Maps { pair, ino, old_tail: old_tail.unwrap_or_default(), new_tail, old_end })
    }

    /// From this offset on, the content may differ even where no map row has changed.
    pub(crate) fn unindexed_from(&self) -> u64 {
        let (old, new) = (&self.old_tail.cuts, &self.new_tail.cuts);
        let changed = old.iter().chain(new).filter(|cut| old.contains(cut) != new.contains(cut));
        changed.map(|cut| cut.from).fold(self.old_end, u64::min)
    }

    /// Compares the two maps from the start of a non-empty range, for up to `WINDOW_ROWS` rows of each.
    pub(crate) fn compare(&self, Range { start, mut end }: Range<u64>) -> Result<Window, RowsError> {
        let read =
            |rows: &dyn Rows, to| map::touching(rows, self.pair.volume, self.ino, start, to, WINDOW_ROWS);
        let (old, new) = (read(&self.pair.old, end.min(self.old_end))?, read(&self.pair.new, end)?);
        for (last, row) in [&old, &new].into_iter().filter_map(|rows| rows.get(WINDOW_ROWS - 1)) {
            end = end.min(last + row.len);
        }
        let edges = old.iter().chain(&new).flat_map(|(start, row)| [*start, start + row.len]);
        let edges: BTreeSet<u64> = edges.chain([self.old_end]).map(|edge| edge.clamp(start, end)).collect();
        let mut pieces: Vec<Piece> = Vec::new();
        for (&from, &to) in edges.iter().zip(edges.iter().skip(1)) {
            let data = data_at(&new, &self.new_tail, from);
            if data != data_at(&old, &self.old_tail, from).filter(|_| from < self.old_end) {
                pieces.push((from..to, data));
            }
        }
        Ok(Window { pieces, end, rows: old.len() + new.len() })
    }
}

/// The content that these map rows give the file at the offset `at`; `None` for a hole.
fn data_at(rows: &[(u64, Map)], tail: &Tail, at: u64) -> Option<MapData> {
    let (start, row) = rows[..rows.partition_point(|(start, _)| *start <= at)].last()?;
    (at < start + row.len && !tail.has(*start, row)).then(|| row.part(at - start, 0).data)
}
