//! A page of the stream, which the receiver applies in one command.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{EXTENT_MAX, Errno, ExtentId, Ino};

use super::Record;
use super::ranges::Piece;
use crate::row::data::{Extent, MapData};
use crate::rows::Rows;
use crate::tx::Outcome;
use crate::wire::{Wire, wire_struct};
use crate::{ExtentRow, keys, row};

/// The most records of a page.
pub const RECORDS_MAX: usize = 1_024;

/// The most bytes of file data that a page's `Data` records refer to.
pub const PAYLOAD_MAX: usize = EXTENT_MAX as usize;

/// The longest cursor.
pub const CURSOR_MAX: usize = 256;

/// A page takes no further record once its records have this many bytes.
const RECORD_BYTES: usize = 256 << 10;

/// A page ends after reading this many rows for each record that it may contain, which bounds the work for one page.
const ROWS_PER_RECORD: usize = 8;

/// A page of the stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// Its records.
    pub records: Vec<Record>,
    /// Where to read the page's payload, which is the concatenation of all these ranges.
    pub sources: Vec<Source>,
    /// The cursor of the next page, if there is one.
    pub next: Option<Vec<u8>>,
}
wire_struct!(Page { records, sources, next });

/// The part of a payload that lies in one extent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    /// The extent.
    pub extent: ExtentRow,
    /// The ranges to read from the extent, each as an offset and a length.
    pub ranges: Vec<(u32, u32)>,
}
wire_struct!(Source { extent, ranges });

/// A page that is being filled.
#[derive(Default)]
pub(super) struct Builder {
    /// The records so far. Until [`Builder::finish`], `at` of a `Data` record is an offset in its extent, not in the
    /// payload.
    records: Vec<Record>,
    /// For each extent, the indexes of its `Data` records.
    extents: BTreeMap<ExtentId, Vec<usize>>,
    pub(super) records_max: usize,
    record_bytes: usize,
    payload_bytes: usize,
    rows_read: usize,
    is_closed: bool,
}

impl Builder {
    pub(super) fn new(records_max: usize) -> Builder {
        Builder { records_max: records_max.clamp(1, RECORDS_MAX), ..Builder::default() }
    }

    /// Counts rows that were read. Returns whether more may be read.
    pub(super) fn count_rows(&mut self, rows: usize) -> bool {
        self.rows_read += rows;
        self.rows_read < self.records_max * ROWS_PER_RECORD
    }

    /// Accepts no further records.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Adds a record, and returns `false` if the page is full. The first record always fits.
    pub(super) fn push(&mut self, record: Record) -> bool {
        let fits =
            !self.is_closed && self.records.len() < self.records_max && self.record_bytes < RECORD_BYTES;
        if fits {
            let mut bytes = Vec::new();
            record.write(&mut bytes);
            self.record_bytes += bytes.len();
            self.records.push(record);
        }
        fits
    }

    /// As [`Builder::push`], for a range of a file.
    pub(super) fn push_piece(&mut self, ino: Ino, (range, data): &Piece) -> bool {
        let (offset, len) = (range.start, range.end - range.start);
        let Some(MapData::Extent { id, offset: at }) = *data else {
            return self.push(Record::Zero { ino, offset, len, is_allocated: data.is_some() });
        };
        if self.payload_bytes + len as usize > PAYLOAD_MAX {
            return false;
        }
        let is_same_extent = self
            .extents
            .get(&id)
            .and_then(|all| all.last())
            .is_some_and(|last| last + 1 == self.records.len());
        match self.records.last_mut() {
            // Extend the previous record if the range continues it, so that a map row that replaced many old ones stays
            // one row at the receiver.
            Some(Record::Data { ino: last_ino, offset: start, len: last_len, at: last_at })
                if is_same_extent
                    && (*last_ino, *start + u64::from(*last_len), *last_at + *last_len)
                        == (ino, offset, at) =>
            {
                *last_len += len as u32;
            }
            _ => {
                if !self.push(Record::Data { ino, offset, len: len as u32, at }) {
                    return false;
                }
                self.extents.entry(id).or_default().push(self.records.len() - 1);
            }
        }
        self.payload_bytes += len as usize;
        debug_assert!(self.payload_bytes <= PAYLOAD_MAX, "a page's payload fits one extent");
        true
    }

    /// Lays out the payload grouped by extent. The receiver keeps that grouping, so that its extents die when the
    /// sender's do.
    pub(super) fn finish(mut self, rows: &dyn Rows, next: Option<Vec<u8>>) -> Outcome<Page> {
        let (mut sources, mut position) = (Vec::new(), 0);
        for (id, indexes) in self.extents {
            let extent = row::get::<Extent>(rows, &keys::extent(id))?.ok_or(Errno::EIO)?;
            let extent = crate::packing::readable(rows, id, &extent)?;
            let mut ranges = Vec::new();
            for index in indexes {
                if let Record::Data { len, at, .. } = &mut self.records[index] {
                    ranges.push((core::mem::replace(at, position), *len));
                    position += *len;
                }
            }
            sources.push(Source { extent, ranges });
        }
        Ok(Page { records: self.records, sources, next })
    }
}
