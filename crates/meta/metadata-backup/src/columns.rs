//! Compresses the rows of a chunk (docs/FORMATS/backup.md).
//!
//! Rows with the same lengths have the same fields, and neighbors differ little. So their bytes are stored by column, as
//! differences. Zstandard makes about half as much of that as of the rows themselves.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::format::{CHUNK_MAX, ROW_HEAD_BYTES, row_lengths};

/// How many bytes of each row are stored by column. Further ones are file data or attributes, which have no fixed fields.
const COLUMNS: usize = 192;

/// Zstandard's default.
const LEVEL: i32 = 3;

/// Where the parts of the rows are in a plain chunk.
#[derive(Default)]
struct Layout {
    /// The offset of each row's key, by the lengths of key and value.
    shapes: BTreeMap<(usize, usize), Vec<usize>>,
    /// The bytes after the columns, in the order of the rows.
    tails: Vec<Range<usize>>,
    /// The length of the chunk.
    len: usize,
}

impl Layout {
    /// Appends the row with this head.
    fn add(&mut self, head: &[u8]) {
        let ((key, value), at) = (row_lengths(head), self.len + ROW_HEAD_BYTES);
        self.len = at + key + value;
        self.shapes.entry((key, value)).or_default().push(at);
        self.tails.extend((key + value > COLUMNS).then_some(at + COLUMNS..self.len));
    }

    /// Each column: the offsets of its rows' keys, and its distance from them.
    fn columns(&self) -> impl Iterator<Item = (&[usize], usize)> {
        let shapes = self.shapes.iter();
        shapes.flat_map(|((key, value), rows)| {
            (0..COLUMNS.min(key + value)).map(move |column| (&rows[..], column))
        })
    }
}

/// `plain` consists of whole rows.
pub fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    let (mut layout, mut arranged) = (Layout::default(), Vec::with_capacity(plain.len()));
    while let Some(head) = plain.get(layout.len..layout.len + ROW_HEAD_BYTES) {
        arranged.extend_from_slice(head);
        layout.add(head);
    }
    for (rows, column) in layout.columns() {
        let mut above = 0;
        for row in rows {
            let byte = plain[row + column];
            arranged.push(byte.wrapping_sub(above));
            above = byte;
        }
    }
    layout.tails.into_iter().for_each(|tail| arranged.extend_from_slice(&plain[tail]));
    zstd::bulk::compress(&arranged, LEVEL)
}

/// The reverse of [`compress`]. `None` unless `stored` has exactly this many rows.
pub fn decompress(stored: &[u8], rows: usize) -> Option<Vec<u8>> {
    let arranged = zstd::bulk::decompress(stored, CHUNK_MAX).ok()?;
    let (heads, mut rest) = arranged.split_at_checked(rows.checked_mul(ROW_HEAD_BYTES)?)?;
    let (mut layout, mut plain) = (Layout::default(), vec![0; arranged.len()]);
    for head in heads.chunks(ROW_HEAD_BYTES) {
        plain.get_mut(layout.len..layout.len + ROW_HEAD_BYTES)?.copy_from_slice(head);
        layout.add(head);
    }
    if layout.len != plain.len() {
        return None;
    }
    for (rows, column) in layout.columns() {
        let mut byte = 0_u8;
        for (row, difference) in rows.iter().zip(rest.split_off(..rows.len())?) {
            byte = byte.wrapping_add(*difference);
            plain[row + column] = byte;
        }
    }
    for tail in layout.tails {
        let bytes = rest.split_off(..tail.len())?;
        plain[tail].copy_from_slice(bytes);
    }
    Some(plain)
}
