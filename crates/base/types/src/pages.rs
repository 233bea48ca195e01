//! Sets of the 4 KiB pages of an extent's plaintext.

use core::ops::Range;

use crate::{BLOCK, EXTENT_MAX};

/// The pages of the largest extent.
pub const PAGES_MAX: u32 = (EXTENT_MAX / BLOCK) as u32;

/// A set of page numbers below [`PAGES_MAX`]. Page `n` is bit `n % 8` of byte `n / 8`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PageSet(pub [u8; PAGES_MAX as usize / 8]);

impl PageSet {
    /// The pages that a range of bytes touches.
    pub fn touched_by(bytes: &Range<u32>) -> Range<u32> {
        let first = bytes.start / BLOCK as u32;
        first..if bytes.is_empty() { first } else { bytes.end.div_ceil(BLOCK as u32) }
    }

    /// All pages of an extent of this length.
    pub fn whole(plain_len: u32) -> PageSet {
        PageSet::touched_by(&(0..plain_len)).collect()
    }

    /// Whether it has this page.
    pub fn contains(&self, page: u32) -> bool {
        self.0.get(page as usize / 8).is_some_and(|byte| byte >> (page % 8) & 1 == 1)
    }

    /// Whether it has every page that a range of bytes touches.
    pub fn covers(&self, bytes: &Range<u32>) -> bool {
        PageSet::touched_by(bytes).all(|page| self.contains(page))
    }

    /// Whether `other` has all of its pages.
    pub fn is_subset(&self, other: &PageSet) -> bool {
        self.0.iter().zip(other.0).all(|(own, other)| own & !other == 0)
    }

    /// How many of its pages are below this one.
    pub fn count_below(&self, page: u32) -> u32 {
        let (whole, rest) = self.0.split_at(self.0.len().min(page as usize / 8));
        let partial = rest.first().map_or(0, |byte| (byte & !(u8::MAX << (page % 8))).count_ones());
        whole.iter().map(|byte| byte.count_ones()).sum::<u32>() + partial
    }
}

/// Ignores numbers from [`PAGES_MAX`] on.
impl FromIterator<u32> for PageSet {
    fn from_iter<I: IntoIterator<Item = u32>>(pages: I) -> PageSet {
        let mut set = PageSet::default();
        for page in pages.into_iter().filter(|page| *page < PAGES_MAX) {
            set.0[page as usize / 8] |= 1 << (page % 8);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use super::PageSet;

    #[test]
    fn a_range_is_covered_only_if_each_page_that_it_touches_is_there() {
        let set: PageSet = [0, 7, 8, 255, 256].into_iter().collect();
        assert_eq!(
            [0, 1, 7, 8, 9, 255, 256, 999].map(|page| set.count_below(page)),
            [0, 1, 1, 2, 3, 3, 4, 4]
        );
        let covered = [0..4096, 0..4097, 28_672..36_864, 28_671..28_673, 1 << 20..(1 << 20) + 1];
        assert_eq!(covered.map(|bytes| set.covers(&bytes)), [true, false, true, false, false]);
        assert!(set.is_subset(&PageSet::whole(1 << 20)) && !set.is_subset(&PageSet::whole(255 * 4096)));
    }
}
