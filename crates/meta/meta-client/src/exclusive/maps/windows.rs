//! Compact storage for the pieces of a file map: a sorted array for each window of the file, with 12 bytes a piece.

use std::collections::BTreeMap;
use std::ops::Range;

/// A window has the pieces that begin in the same 4 MiB. Larger windows would make each insertion move more of them.
const WINDOW_BITS: u32 = 22;

/// The widths of the fields of a piece of an extent, which is at most 1 MiB long.
const LEN_BITS: u32 = 21;
const SLOT_BITS: u32 = 31;

/// The memory that a window takes beside its pieces. The nodes of a B-tree that is filled in order are half empty.
const WINDOW_BYTES: usize = 2 * size_of::<(u64, Vec<Packed>)>();

/// The memory that a piece takes.
pub(super) const PIECE_BYTES: u64 = size_of::<Packed>() as u64;

/// A segment or a hole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Piece {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) source: Source,
}

/// Where the bytes of a piece come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    Hole,
    Preallocated,
    /// An extent, by its slot in the file's table of rows, from this offset on.
    Extent {
        slot: u32,
        offset: u32,
    },
}

/// A piece without its window. From the lowest bit: its start in the window, and whether it has an extent. Then follow
/// its length, offset and slot, or else whether it is a hole and its length.
#[derive(Clone, Copy, Debug)]
struct Packed([u32; 3]);

fn low_bits(bits: u128, count: u32) -> u64 {
    (bits & ((1 << count) - 1)) as u64
}

impl Packed {
    /// `None` if a field is out of range.
    fn new(piece: &Piece) -> Option<Packed> {
        let len = u128::from(piece.end.checked_sub(piece.start).filter(|len| *len > 0)?);
        let rest = match piece.source {
            Source::Hole => (len << 2) | 0b10,
            Source::Preallocated => len << 2,
            Source::Extent { slot, offset } => {
                let (slot, offset) = (u128::from(slot), u128::from(offset));
                if (len | offset) >> LEN_BITS != 0 || slot >> SLOT_BITS != 0 {
                    return None;
                }
                (((((slot << LEN_BITS) | offset) << LEN_BITS) | len) << 1) | 1
            }
        };
        let bits = (rest << WINDOW_BITS) | u128::from(low_bits(piece.start.into(), WINDOW_BITS));
        Some(Packed([bits as u32, (bits >> 32) as u32, (bits >> 64) as u32]))
    }

    fn start(self, window: u64) -> u64 {
        (window << WINDOW_BITS) | low_bits(self.0[0].into(), WINDOW_BITS)
    }

    fn unpack(self, window: u64) -> Piece {
        let [low, middle, high] = self.0.map(u128::from);
        let (start, rest) = (self.start(window), ((high << 64) | (middle << 32) | low) >> WINDOW_BITS);
        let (len, source) = match rest & 0b11 {
            0b00 => ((rest >> 2) as u64, Source::Preallocated),
            0b10 => ((rest >> 2) as u64, Source::Hole),
            _ => {
                let offset = low_bits(rest >> (1 + LEN_BITS), LEN_BITS) as u32;
                let slot = (rest >> (1 + 2 * LEN_BITS)) as u32;
                (low_bits(rest >> 1, LEN_BITS), Source::Extent { slot, offset })
            }
        };
        Piece { start, end: start + len, source }
    }
}

/// The position of the first piece of a window that begins at or after `offset`.
fn position(pieces: &[Packed], window: u64, offset: u64) -> usize {
    pieces.partition_point(|piece| piece.start(window) < offset)
}

/// Non-overlapping pieces, in the order of the file.
#[derive(Debug, Default)]
pub(super) struct Windows {
    /// No array is empty.
    windows: BTreeMap<u64, Vec<Packed>>,
    /// The total length and capacity of the arrays.
    len: usize,
    capacity: usize,
}

impl Windows {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The memory that the pieces take.
    pub(super) fn bytes(&self) -> u64 {
        (self.windows.len() * WINDOW_BYTES) as u64 + self.capacity as u64 * PIECE_BYTES
    }

    /// The pieces that overlap a range.
    pub(super) fn touching(&self, range: &Range<u64>) -> impl Iterator<Item = Piece> {
        let last_before =
            self.windows.range(..=(range.start >> WINDOW_BITS)).rev().find_map(|(window, pieces)| {
                Some(pieces[..position(pieces, *window, range.start)].last()?.unpack(*window))
            });
        let from =
            last_before.filter(|piece| piece.end > range.start).map_or(range.start, |piece| piece.start);
        let end = if range.is_empty() { 0 } else { range.end };
        let later = self.windows.range((from >> WINDOW_BITS)..).flat_map(move |(window, pieces)| {
            pieces[position(pieces, *window, from)..].iter().map(move |piece| piece.unpack(*window))
        });
        later.take_while(move |piece| piece.start < end)
    }

    /// Adds a piece that overlaps no other. Returns `false` if it is empty, or is not a valid part of an extent.
    pub(super) fn insert(&mut self, piece: &Piece) -> bool {
        let (Some(packed), window) = (Packed::new(piece), piece.start >> WINDOW_BITS) else { return false };
        self.change(window, |pieces| {
            // Doubling would waste up to half of the array.
            if pieces.len() == pieces.capacity() {
                pieces.reserve_exact(pieces.len() / 8 + 4);
            }
            let at = position(pieces, window, piece.start);
            pieces.insert(at, packed);
        });
        true
    }

    /// Removes these pieces, which are in the order of the file.
    pub(super) fn remove(&mut self, removed: &[Piece]) {
        for some in removed.chunk_by(|one, next| one.start >> WINDOW_BITS == next.start >> WINDOW_BITS) {
            let (first, last) = (some[0].start, some[some.len() - 1].start);
            let window = first >> WINDOW_BITS;
            self.change(window, |pieces| {
                let span = position(pieces, window, first)..position(pieces, window, last + 1);
                let mut starts = some.iter().map(|piece| piece.start).peekable();
                pieces
                    .extract_if(span, |piece| starts.next_if_eq(&piece.start(window)).is_some())
                    .for_each(drop);
                if pieces.capacity() > pieces.len() + pieces.len() / 4 + 8 {
                    pieces.shrink_to_fit();
                }
            });
        }
    }

    fn change(&mut self, window: u64, change: impl FnOnce(&mut Vec<Packed>)) {
        let pieces = self.windows.entry(window).or_default();
        (self.len, self.capacity) = (self.len - pieces.len(), self.capacity - pieces.capacity());
        change(pieces);
        if pieces.is_empty() {
            self.windows.remove(&window);
        } else {
            (self.len, self.capacity) = (self.len + pieces.len(), self.capacity + pieces.capacity());
        }
    }
}

#[cfg(test)]
mod tests {
    use random::Random;
    use test_support::settings::vary;
    use types::EXTENT_MAX;

    use super::{Piece, Source, Windows};

    #[test]
    fn pieces_keep_their_extreme_values_and_invalid_ones_are_refused() {
        let extent = |slot, offset| Source::Extent { slot, offset };
        let (last, longest) = (u64::MAX - EXTENT_MAX, EXTENT_MAX as u32);
        let cases = [
            (0, u64::MAX, Source::Hole, true),
            (EXTENT_MAX - 1, u64::MAX, Source::Preallocated, true),
            (last, u64::MAX, extent(u32::MAX >> 1, longest), true),
            (5, 6, extent(0, 0), true),
            (5, 5, Source::Hole, false),
            (0, 2 * EXTENT_MAX, extent(0, 0), false),
            (0, 1, extent(0, 2 * longest), false),
            (0, 1, extent(u32::MAX, 0), false),
        ];
        for (start, end, source, is_valid) in cases {
            let (piece, mut windows) = (Piece { start, end, source }, Windows::default());
            assert_eq!(windows.insert(&piece), is_valid, "{piece:?}");
            assert_eq!(windows.touching(&(end - 1..end)).next(), is_valid.then_some(piece));
        }
    }

    #[test]
    fn windows_behave_like_one_sorted_list() {
        let mut random = Random::new(vary(1));
        let (mut windows, mut model) = (Windows::default(), Vec::<Piece>::new());
        for _ in 0..3_000 {
            let start = random.below(320) * EXTENT_MAX / 8;
            let end = start + random.pick(&[1, 100, EXTENT_MAX / 8, EXTENT_MAX, 9 * EXTENT_MAX]);
            let overlaps = |piece: &Piece| piece.start < end && start < piece.end;
            let mut touched: Vec<Piece> = model.iter().copied().filter(overlaps).collect();
            assert_eq!(windows.touching(&(start..end)).collect::<Vec<_>>(), touched);
            touched.retain(|_| random.below(3) > 0);
            windows.remove(&touched);
            model.retain(|piece| !touched.contains(piece));
            if !model.iter().any(overlaps) {
                let piece = Piece { start, end, source: Source::Hole };
                assert!(windows.insert(&piece));
                model.insert(model.partition_point(|other| other.start < start), piece);
            }
            assert_eq!(windows.len(), model.len());
        }
        windows.remove(&model);
        assert_eq!((windows.len(), windows.bytes()), (0, 0));
    }
}
