//! The use of an extent: for each of its pages, the bytes that stored map rows refer to.
//!
//! The counts are *complete* when their sum equals the extent's `live`. Only then do they say which pages are dead.

use alloc::vec;
use alloc::vec::Vec;
use types::{BLOCK, PAGES_MAX, PageSet};

use crate::row::data::Extent;
use crate::wire::{DecodeError, Reader, Wire};

/// A short run is one byte, `0kkLLLLL`: `L + 1` pages that `k` map rows use entirely.
const SHORT_PAGES: usize = 32;
const SHORT_ROWS: u64 = 4;

/// Any other run is the byte `1LLLLLLL`, and the bytes in use as a u64.
const LONG: u8 = 0x80;
const LONG_PAGES: usize = 128;

/// The bytes in use, by page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Uses(Vec<u64>);

impl Uses {
    /// No use of an extent of this length.
    pub(crate) fn none(plain_len: u32) -> Uses {
        Uses(vec![0; plain_len.div_ceil(BLOCK as u32).min(PAGES_MAX) as usize])
    }

    /// What is known of an extent without a use row.
    pub(crate) fn implied(extent: &Extent) -> Uses {
        let mut uses = Uses::none(extent.plain_len);
        if extent.is_mapped_once() {
            uses.add(0, extent.plain_len.into(), 1);
        }
        uses
    }

    /// Counts a map row `times` times, which may be negative.
    pub(crate) fn add(&mut self, offset: u32, len: u64, times: i64) {
        let (start, end) = (u64::from(offset), u64::from(offset) + len);
        for (page, used) in
            (0..).zip(&mut self.0).take(end.div_ceil(BLOCK) as usize).skip((start / BLOCK) as usize)
        {
            let bytes: u64 = end.min((page + 1) * BLOCK) - start.max(page * BLOCK);
            *used = used.saturating_add_signed(times * bytes as i64);
        }
    }

    pub(crate) fn by_page(&self) -> &[u64] {
        &self.0
    }

    pub(crate) fn sum(&self) -> u64 {
        self.0.iter().fold(0, |sum, used| sum.saturating_add(*used))
    }

    /// The pages of which any byte is in use.
    pub(crate) fn pages(&self) -> PageSet {
        (0..).zip(&self.0).filter(|(_, used)| **used > 0).map(|(page, _)| page).collect()
    }

    /// For each page of a map row: its number, the row's bytes in it, and those of all rows.
    pub(crate) fn of_row(&self, offset: u32, len: u64) -> impl Iterator<Item = (u64, u64, u64)> {
        let (start, end) = (u64::from(offset), u64::from(offset) + len);
        let pages = (start / BLOCK..end.div_ceil(BLOCK)).zip(self.0.iter().skip((start / BLOCK) as usize));
        pages.map(move |(page, all)| (page, end.min((page + 1) * BLOCK) - start.max(page * BLOCK), *all))
    }
}

impl Wire for Uses {
    fn write(&self, out: &mut Vec<u8>) {
        for run in self.0.chunk_by(u64::eq) {
            let used = run[0];
            if used.is_multiple_of(BLOCK) && used / BLOCK < SHORT_ROWS {
                let rows = (used / BLOCK) as u8;
                out.extend(run.chunks(SHORT_PAGES).map(|pages| rows << 5 | (pages.len() - 1) as u8));
            } else {
                run.chunks(LONG_PAGES).for_each(|pages| (LONG | (pages.len() - 1) as u8, used).write(out));
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Uses, DecodeError> {
        let mut pages = Vec::new();
        while from.peek().is_some() {
            let (count, used) = match u8::read(from)? {
                byte @ LONG.. => (byte & !LONG, u64::read(from)?),
                byte => (byte & 0x1f, u64::from(byte >> 5) * BLOCK),
            };
            pages.resize(pages.len() + usize::from(count) + 1, used);
            if pages.len() > PAGES_MAX as usize {
                return Err(DecodeError::Bound("the number of pages"));
            }
        }
        Ok(Uses(pages))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, proptest};

    use super::Uses;
    use crate::row;

    #[test]
    fn a_row_has_these_bytes() {
        let mut uses = Uses::none(40 * 4096);
        uses.add(4096, 34 * 4096 + 5, 1);
        let runs = [0x00, 0x3f, 0x21, 0x80, 5, 0, 0, 0, 0, 0, 0, 0, 0x03];
        assert_eq!(row::without_header(&row::value(&uses)), runs);
    }

    proptest! {
        #[test]
        fn counts_come_back_and_cancel_out(ranges in prop::collection::vec((0_u32..1 << 19, 1_u64..1 << 19), 0..9)) {
            let mut uses = Uses::none(1 << 20);
            ranges.iter().for_each(|(offset, len)| uses.add(*offset, *len, 1));
            assert_eq!(uses.sum(), ranges.iter().map(|(_, len)| len).sum::<u64>());
            assert_eq!(row::body::<Uses>(&row::value(&uses)).as_ref(), Ok(&uses));
            ranges.iter().for_each(|(offset, len)| uses.add(*offset, *len, -1));
            assert_eq!(uses, Uses::none(1 << 20));
        }
    }
}
