//! An interval map that tracks which buffered write is visible at each byte of a file.

use std::collections::BTreeMap;
use std::ops::Range;

use types::Dseq;

/// A contiguous part of one record that no later record has overwritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    /// The exclusive end offset in the file.
    pub(crate) end: u64,
    /// The sequence number of the record that the bytes belong to.
    pub(crate) dseq: Dseq,
    /// The arena offset of the piece's first byte.
    pub(crate) at: u64,
}

/// The visible pieces, keyed by their start offset in the file. They never overlap.
#[derive(Debug, Default)]
pub(crate) struct Pieces(BTreeMap<u64, Piece>);

impl Pieces {
    /// Adds a new record's range, trimming or removing the pieces that it overwrites.
    pub(crate) fn cover(&mut self, range: Range<u64>, dseq: Dseq, at: u64) {
        if let Some((start, piece)) = self.0.range_mut(..range.start).next_back()
            && piece.end > range.start
        {
            let (start, whole) = (*start, *piece);
            piece.end = range.start;
            self.keep_behind(range.end, start, whole);
        }
        while let Some((start, whole)) = self.0.range(range.clone()).next().map(|(s, p)| (*s, *p)) {
            self.0.remove(&start);
            self.keep_behind(range.end, start, whole);
        }
        debug_assert!(self.within(range.clone()).next().is_none(), "pieces never overlap");
        self.0.insert(range.start, Piece { end: range.end, dseq, at });
    }

    /// Reinserts the part of `piece` that extends past `end`. The piece originally began at
    /// `start`.
    fn keep_behind(&mut self, end: u64, start: u64, piece: Piece) {
        if piece.end > end {
            self.0.insert(end, Piece { at: piece.at + (end - start), ..piece });
        }
    }

    /// Removes the visible pieces of the oldest record. No older record can lie beneath them.
    pub(crate) fn uncover(&mut self, range: Range<u64>, dseq: Dseq) {
        let gone: Vec<u64> =
            self.0.range(range).filter(|(_, piece)| piece.dseq == dseq).map(|(start, _)| *start).collect();
        for start in gone {
            self.0.remove(&start);
        }
    }

    /// Returns the visible pieces within `range` in order, each as a file range and an arena
    /// offset.
    pub(crate) fn within(&self, range: Range<u64>) -> impl Iterator<Item = (Range<u64>, u64)> {
        let before = self.0.range(..range.start).next_back();
        let inside = self.0.range(range.clone());
        before.into_iter().chain(inside).filter_map(move |(start, piece)| {
            let shown = range.start.max(*start)..range.end.min(piece.end);
            (!shown.is_empty()).then(|| (shown.clone(), piece.at + (shown.start - start)))
        })
    }
}
