//! The cached parts of one file's map.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use namespace::{ExtentRow, MapSegment};

/// A segment or a hole. Its start is its key in [`Pieces`].
#[derive(Clone, Debug)]
struct Piece {
    end: u64,
    is_hole: bool,
    /// As in [`MapSegment::data`]. The row is behind a pointer because it is large, and would waste space in
    /// the unused slots of B-tree nodes.
    row: Option<Arc<ExtentRow>>,
    offset: u32,
}

impl Piece {
    fn hole(end: u64) -> Piece {
        Piece { end, is_hole: true, row: None, offset: 0 }
    }

    fn of(segment: &MapSegment) -> Piece {
        let (row, offset) = segment.data.map_or((None, 0), |(row, offset)| (Some(Arc::new(row)), offset));
        Piece { end: segment.start + segment.len, is_hole: false, row, offset }
    }
}

/// The most memory that a piece takes. The nodes of a B-tree that is filled in order are half empty.
pub(super) const PIECE_BYTES: u64 =
    (2 * size_of::<(u64, Piece)>() + size_of::<(u64, u64, ExtentRow)>()) as u64;

/// Non-overlapping segments and holes of a file. A gap between them is a range that is not cached.
///
/// Each segment is exactly one of the service's map rows, because compaction replaces rows only if it names them exactly.
#[derive(Debug, Default)]
pub(super) struct Pieces(BTreeMap<u64, Piece>);

impl Pieces {
    /// Builds the pieces from the service's answer to a query for at most `max` segments of `range`.
    pub(super) fn from_answer(range: &Range<u64>, max: u32, segments: &[MapSegment]) -> Pieces {
        let (mut pieces, mut at) = (Vec::with_capacity(segments.len() + 1), range.start);
        for segment in segments {
            if at < segment.start {
                pieces.push((at, Piece::hole(segment.start)));
            }
            at = segment.start + segment.len;
            pieces.push((segment.start, Piece::of(segment)));
        }
        if segments.len() < max as usize && at < range.end {
            pieces.push((at, Piece::hole(range.end)));
        }
        Pieces(pieces.into_iter().collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The first `max` segments that touch a range, if all of them are known.
    pub(super) fn segments(&self, range: &Range<u64>, max: u32) -> Option<Vec<MapSegment>> {
        let (mut segments, mut at) = (Vec::new(), range.start);
        let mut pieces = self.touching(range);
        while at < range.end && segments.len() < max as usize {
            let (start, piece) = pieces.next().filter(|(start, _)| *start <= at)?;
            if !piece.is_hole {
                let data = piece.row.as_deref().map(|row| (*row, piece.offset));
                segments.push(MapSegment { start, len: piece.end - start, data });
            }
            at = piece.end;
        }
        Some(segments)
    }

    /// The first unknown offset in a range, unless `limit` known pieces come before it.
    pub(super) fn first_unknown(&self, range: &Range<u64>, limit: u32) -> Option<u64> {
        let (mut pieces, mut at) = (self.touching(range), range.start);
        for _ in 0..limit {
            match pieces.next() {
                Some((start, piece)) if start <= at => at = piece.end,
                _ => return (at < range.end).then_some(at),
            }
        }
        None
    }

    /// Adds a segment as a commit does: the segments that it overlaps keep their other bytes.
    pub(super) fn overwrite(&mut self, segment: MapSegment) {
        self.remove(&(segment.start..segment.start + segment.len), |_| true);
        self.0.insert(segment.start, Piece::of(&segment));
    }

    /// Makes a range unknown, together with the whole of each segment that touches it.
    pub(super) fn forget(&mut self, range: &Range<u64>) {
        self.remove(range, |piece| piece.is_hole);
    }

    /// Forgets the segments whose extents match.
    pub(super) fn forget_extents(&mut self, matches: impl Fn(&ExtentRow) -> bool) {
        self.0.retain(|_, piece| !piece.row.as_deref().is_some_and(&matches));
    }

    /// Forgets the first `count` pieces, which a sequential reader has passed.
    pub(super) fn forget_first(&mut self, count: usize) {
        match self.0.keys().nth(count).copied() {
            Some(kept) => self.0 = self.0.split_off(&kept),
            None => self.0.clear(),
        }
    }

    /// Adds newer pieces, replacing the cached pieces that they overlap.
    pub(super) fn merge(&mut self, newer: Pieces) {
        for (start, piece) in newer.0 {
            self.forget(&(start..piece.end));
            self.0.insert(start, piece);
        }
    }

    /// Removes the pieces that touch a range. Those that `may_split` accepts keep their parts outside it.
    fn remove(&mut self, range: &Range<u64>, may_split: impl Fn(&Piece) -> bool) {
        let touched: Vec<(u64, Piece)> =
            self.touching(range).map(|(start, piece)| (start, piece.clone())).collect();
        for (start, piece) in touched {
            self.0.remove(&start);
            if start < range.start && may_split(&piece) {
                self.0.insert(start, Piece { end: range.start, ..piece.clone() });
            }
            if piece.end > range.end && may_split(&piece) {
                // A piece of an extent is at most 1 MiB long.
                let skipped = if piece.row.is_some() { (range.end - start) as u32 } else { 0 };
                self.0.insert(range.end, Piece { offset: piece.offset + skipped, ..piece });
            }
        }
    }

    fn touching(&self, range: &Range<u64>) -> impl Iterator<Item = (u64, &Piece)> {
        let starts = match self.0.range(..=range.start).next_back() {
            _ if range.is_empty() => 0..0,
            Some((start, piece)) if piece.end > range.start => *start..range.end,
            _ => range.clone(),
        };
        self.0.range(starts).map(|(start, piece)| (*start, piece))
    }
}
