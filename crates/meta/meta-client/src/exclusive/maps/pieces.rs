//! The cached parts of one file's map.

use std::ops::Range;

use namespace::{ExtentRow, MapSegment};

use super::rows::Rows;
use super::windows::{PIECE_BYTES, Piece, Source, Windows};

/// The most pieces that eviction removes before it checks how much memory that has freed.
const EVICTED_AT_ONCE: u64 = 64;

/// Non-overlapping segments and holes of a file. A gap between them is a range that is not cached.
///
/// Each segment is exactly one of the service's map rows, because compaction replaces rows only if it names them exactly.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    windows: Windows,
    /// Each piece of an extent has one reference to its row.
    rows: Rows,
}

impl Pieces {
    /// Builds the pieces from the service's answer to a query for at most `max` segments of `range`.
    pub(super) fn from_answer(range: &Range<u64>, max: u32, segments: &[MapSegment]) -> Pieces {
        let (mut pieces, mut at) = (Pieces::default(), range.start);
        for segment in segments {
            pieces.insert(Piece { start: at, end: segment.start, source: Source::Hole });
            at = segment.start + segment.len;
            pieces.insert_segment(segment);
        }
        if segments.len() < max as usize {
            pieces.insert(Piece { start: at, end: range.end, source: Source::Hole });
        }
        pieces
    }

    pub(super) fn len(&self) -> usize {
        self.windows.len()
    }

    /// The memory that the pieces and their rows take.
    pub(super) fn bytes(&self) -> u64 {
        self.windows.bytes() + self.rows.bytes()
    }

    /// The first `max` segments that touch a range, if all of them are known.
    pub(super) fn segments(&self, range: &Range<u64>, max: u32) -> Option<Vec<MapSegment>> {
        let (mut segments, mut at) = (Vec::new(), range.start);
        let mut pieces = self.windows.touching(range);
        while at < range.end && segments.len() < max as usize {
            let piece = pieces.next().filter(|piece| piece.start <= at)?;
            segments.extend(self.segment_of(&piece));
            at = piece.end;
        }
        Some(segments)
    }

    /// The first unknown offset in a range, unless `limit` known pieces come before it.
    pub(super) fn first_unknown(&self, range: &Range<u64>, limit: u32) -> Option<u64> {
        let (mut pieces, mut at) = (self.windows.touching(range), range.start);
        for _ in 0..limit {
            match pieces.next() {
                Some(piece) if piece.start <= at => at = piece.end,
                _ => return (at < range.end).then_some(at),
            }
        }
        None
    }

    /// Adds a segment as a commit does: the segments that it overlaps keep their other bytes.
    pub(super) fn overwrite(&mut self, segment: MapSegment) {
        self.clear(&(segment.start..segment.start + segment.len), |_| true);
        self.insert_segment(&segment);
    }

    /// Makes a range unknown, together with the whole of each segment that touches it.
    pub(super) fn forget(&mut self, range: &Range<u64>) {
        self.clear(range, |piece| piece.source == Source::Hole);
    }

    /// Forgets the segments whose extents match.
    pub(super) fn forget_extents(&mut self, matches: impl Fn(&ExtentRow) -> bool) {
        if !self.rows.any(&matches) {
            return;
        }
        let is_matching = |piece: &Piece| match piece.source {
            Source::Extent { slot, .. } => matches(self.rows.get(slot)),
            Source::Hole | Source::Preallocated => false,
        };
        let matching: Vec<Piece> = self.windows.touching(&(0..u64::MAX)).filter(is_matching).collect();
        self.windows.remove(&matching);
        self.release(&matching);
    }

    /// Frees about `bytes` of memory by forgetting the first pieces, which a sequential reader has passed.
    pub(super) fn forget_first(&mut self, bytes: u64) {
        let kept = self.bytes().saturating_sub(bytes);
        while self.bytes() > kept && self.len() > 0 {
            let count = (self.bytes() - kept).div_ceil(PIECE_BYTES).min(EVICTED_AT_ONCE);
            let first: Vec<Piece> = self.windows.touching(&(0..u64::MAX)).take(count as usize).collect();
            self.windows.remove(&first);
            self.release(&first);
        }
    }

    /// Adds newer pieces, replacing the cached pieces that they overlap.
    pub(super) fn merge(&mut self, newer: &Pieces) {
        for piece in newer.windows.touching(&(0..u64::MAX)) {
            self.forget(&(piece.start..piece.end));
            match newer.segment_of(&piece) {
                Some(segment) => self.insert_segment(&segment),
                None => self.insert(piece),
            }
        }
    }

    /// `None` for a hole.
    fn segment_of(&self, piece: &Piece) -> Option<MapSegment> {
        let data = match piece.source {
            Source::Hole => return None,
            Source::Preallocated => None,
            Source::Extent { slot, offset } => Some((*self.rows.get(slot), offset)),
        };
        Some(MapSegment { start: piece.start, len: piece.end - piece.start, data })
    }

    fn insert_segment(&mut self, segment: &MapSegment) {
        let source = match &segment.data {
            Some((row, offset)) => Source::Extent { slot: self.rows.acquire(row), offset: *offset },
            None => Source::Preallocated,
        };
        let piece = Piece { start: segment.start, end: segment.start + segment.len, source };
        self.insert(piece);
        self.release(&[piece]);
    }

    /// Adds a piece in an unknown range, unless it is empty or invalid.
    fn insert(&mut self, piece: Piece) {
        if self.windows.insert(&piece)
            && let Source::Extent { slot, .. } = piece.source
        {
            self.rows.retain(slot);
        }
    }

    fn release(&mut self, pieces: &[Piece]) {
        for piece in pieces {
            if let Source::Extent { slot, .. } = piece.source {
                self.rows.release(slot);
            }
        }
    }

    /// Removes the pieces that touch a range. Those that `may_split` accepts keep their parts outside it.
    fn clear(&mut self, range: &Range<u64>, may_split: impl Fn(&Piece) -> bool) {
        let touched: Vec<Piece> = self.windows.touching(range).collect();
        self.windows.remove(&touched);
        if let Some(first) = touched.first().filter(|first| first.start < range.start && may_split(first)) {
            self.insert(Piece { end: range.start, ..*first });
        }
        if let Some(last) = touched.last().filter(|last| last.end > range.end && may_split(last)) {
            let mut rest = Piece { start: range.end, ..*last };
            if let Source::Extent { offset, .. } = &mut rest.source {
                *offset += (range.end - last.start) as u32;
            }
            self.insert(rest);
        }
        self.release(&touched);
    }
}
