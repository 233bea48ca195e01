//! The extent ranges that a read of a file needs, and how they are merged into fewer disk reads. Does no I/O.

use std::ops::Range;

use namespace::{ExtentRow, MapSegment};

/// The largest gap that is read in order to save a disk read, in bytes.
const GAP_MAX: u32 = 64 << 10;

/// A range of an extent, and its place in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Part {
    /// The offset in the file.
    pub(crate) at: u64,
    pub(crate) extent: ExtentRow,
    pub(crate) within: Range<u32>,
}

/// The reads that cover some parts.
pub(crate) struct Merged {
    pub(crate) reads: Vec<(ExtentRow, Range<u32>)>,
    /// For each part, the index of the read that contains it.
    pub(crate) read_of: Vec<usize>,
}

impl Part {
    /// The data of a segment that lies in `range` of the file.
    pub(crate) fn of(segment: &MapSegment, range: &Range<u64>) -> Option<Part> {
        let (extent, offset) = segment.data?;
        Part { at: segment.start, extent, within: offset..offset + segment.len as u32 }.clip(range)
    }

    /// The file offset just past this part.
    pub(crate) fn end(&self) -> u64 {
        self.at + self.within.len() as u64
    }

    /// The piece that lies in `range` of the file.
    pub(crate) fn clip(&self, range: &Range<u64>) -> Option<Part> {
        let (at, end) = (self.at.max(range.start), self.end().min(range.end));
        let offset = |at: u64| self.within.start + (at - self.at) as u32;
        (at < end).then(|| Part { at, extent: self.extent, within: offset(at)..offset(end) })
    }

    /// Whether `next` follows this part both in the file and in the extent.
    pub(crate) fn is_continued_by(&self, next: &Part) -> bool {
        (self.end(), self.extent.id, self.within.end) == (next.at, next.extent.id, next.within.start)
    }

    /// The position of this part in the result of reading the extent range `range`, which contains it.
    pub(crate) fn place_in(&self, range: &Range<u32>) -> Range<usize> {
        (self.within.start - range.start) as usize..(self.within.end - range.start) as usize
    }
}

/// Merges parts of the same extent that overlap or lie close together, wherever they are in the file.
///
/// Random writes leave two kinds of neighbors. The pages of one flush are adjacent in their extent, although
/// they are far apart in the file. Between them the file still uses an older extent, with gaps where that was
/// overwritten.
pub(crate) fn merge(parts: &[Part]) -> Merged {
    let mut order: Vec<usize> = (0..parts.len()).collect();
    order.sort_unstable_by_key(|index| (parts[*index].extent.id, parts[*index].within.start));
    let mut merged = Merged { reads: Vec::new(), read_of: vec![0; parts.len()] };
    // The bytes of the last read that no part needs.
    let mut gaps = 0;
    for index in order {
        let Part { extent, within, .. } = &parts[index];
        match merged.reads.last_mut() {
            Some((last, read)) if last.id == extent.id && should_join(last, read, gaps, within) => {
                gaps += within.start.saturating_sub(read.end);
                read.end = read.end.max(within.end);
            }
            _ => {
                merged.reads.push((*extent, within.clone()));
                gaps = 0;
            }
        }
        merged.read_of[index] = merged.reads.len() - 1;
    }
    merged
}

/// Whether `read`, of which `gaps` bytes are not needed, should be extended to include `next`.
fn should_join(extent: &ExtentRow, read: &Range<u32>, gaps: u32, next: &Range<u32>) -> bool {
    // The rows of two parts may be of different times, so even adjacent ones are checked.
    if !extent.has(&(read.start..next.end)) {
        return false;
    }
    if next.start <= read.end {
        return true;
    }
    // A compressed frame is fetched whole, so two reads would fetch it twice.
    if extent.codec.is_compressed() && (read.end - 1) / codec::FRAME == next.start / codec::FRAME {
        return true;
    }
    let gap = next.start - read.end;
    let needed = next.end - read.start - gaps - gap;
    match extent.is_offloaded() {
        // A request to the bucket costs much more than its bytes.
        true => gaps + gap <= 4 * needed,
        false => gap <= GAP_MAX && gaps + gap <= needed - needed / 4,
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use proptest::prelude::{prop, proptest};
    use types::{Codec, EXTENT_MAX, ExtentId, GroupId, LayoutId, SessionId, VolumeId};

    use super::{ExtentRow, Part, merge};

    const KIB: u32 = 1 << 10;

    fn part(counter: u64, within: Range<u32>) -> Part {
        let extent = ExtentRow {
            id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
            group: GroupId(1),
            layout: LayoutId(0),
            codec: Codec::PLAIN,
            plain_len: EXTENT_MAX as u32,
            stored_len: EXTENT_MAX as u32,
            content_crc: 0,
            blob: None,
            packed: None,
        };
        Part { at: 0, extent, within }
    }

    /// The merged reads for parts of 4 KiB at these offsets. Offsets and results are in KiB.
    fn reads(offsets: &[u32], change: impl Fn(&mut ExtentRow)) -> Vec<(u32, u32)> {
        let mut parts: Vec<Part> = offsets.iter().map(|at| part(1, at * KIB..(at + 4) * KIB)).collect();
        parts.iter_mut().for_each(|part| change(&mut part.extent));
        merge(&parts).reads.iter().map(|(_, range)| (range.start / KIB, range.end / KIB)).collect()
    }

    #[test]
    fn neighbors_are_merged_and_distant_parts_are_not() {
        assert_eq!(reads(&[8, 0, 0, 100, 12], |_| {}), [(0, 16), (100, 104)]);
        assert_eq!(reads(&[0, 24, 32], |_| {}), [(0, 4), (24, 36)]);
        let compressed = |row: &mut ExtentRow| row.codec = Codec::numbered(Codec::FRAMED | 1);
        assert_eq!(reads(&[0, 24, 32], compressed), [(0, 28), (32, 36)], "a frame is read once");
        assert_eq!(reads(&[0, 24, 32], |row| row.group = ExtentRow::NO_GROUP), [(0, 36)]);
    }

    proptest! {
        #[test]
        fn reads_contain_their_parts_and_less_than_twice_their_bytes(
            ranges in prop::collection::vec((0_u64..3, 0..200 * KIB, 1..20 * KIB), 0..60),
        ) {
            let parts: Vec<Part> = ranges.iter().map(|(extent, at, len)| part(*extent, *at..at + len)).collect();
            let merged = merge(&parts);
            for (part, index) in parts.iter().zip(&merged.read_of) {
                let (extent, read) = &merged.reads[*index];
                assert!(extent.id == part.extent.id && read.start <= part.within.start && part.within.end <= read.end);
            }
            let fetched: usize = merged.reads.iter().map(|(_, range)| range.len()).sum();
            let needed: usize = parts.iter().map(|part| part.within.len()).sum();
            assert!(fetched <= needed * 7 / 4 + parts.len(), "{fetched} for {needed}");
        }
    }
}
