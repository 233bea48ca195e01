//! Computes how dirty ranges are grouped into commits and extents. Does no I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use types::{BLOCK, EXTENT_MAX, Grant};

/// The file range and write grant of a buffered write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dirty {
    pub(crate) range: Range<u64>,
    pub(crate) grant: Grant,
}

/// The most bytes and records in one commit. They occupy the arena until the commit is done, and each range that is sealed
/// searches the records. A full batch ends at an extent boundary if possible.
const BATCH_BYTES: u64 = 8 * EXTENT_MAX;
const BATCH_RECORDS: usize = 8192;

/// How many of these writes, given in write order, go into the next commit: at least one, and all with the
/// same grant. Their [union] has at most `ranges_max` ranges, which bounds the commit's segments.
pub(crate) fn batch(writes: &[Dirty], ranges_max: usize) -> usize {
    let (mut bytes, mut aligned, mut ranges) = (0, 0, BTreeMap::new());
    for (count, write) in writes.iter().enumerate() {
        bytes += write.range.end - write.range.start;
        join(&mut ranges, write.range.clone());
        let is_full = bytes > BATCH_BYTES || count == BATCH_RECORDS || ranges.len() > ranges_max;
        if count > 0 && (write.grant != writes[0].grant || is_full) {
            // Cut at an extent boundary only in the second half, or the batch could become tiny.
            let cut_aligned = write.grant == writes[0].grant && aligned > count / 2;
            return if cut_aligned { aligned } else { count };
        }
        // A scattered write that happens to end there leaves no extent to complete.
        if write.range.end.is_multiple_of(EXTENT_MAX) && ranges.len() <= ranges_max / 2 {
            aligned = count + 1;
        }
    }
    writes.len()
}

/// Adds a range to a union, which maps the start of each of its ranges to the end.
fn join(ranges: &mut BTreeMap<u64, u64>, mut new: Range<u64>) {
    while let Some((&start, &end)) = ranges.range(..=new.end).next_back()
        && end >= new.start
    {
        ranges.remove(&start);
        new = new.start.min(start)..new.end.max(end);
    }
    ranges.insert(new.start, new.end);
}

/// The leading [batches](batch) of these writes that cover only whole blocks.
pub(crate) fn whole_block_batches(writes: &[Dirty], ranges_max: usize) -> Vec<Range<usize>> {
    let (mut batches, mut start) = (Vec::new(), 0);
    while start < writes.len() {
        let end = start + batch(&writes[start..], ranges_max);
        if !union(writes[start..end].iter().map(|write| write.range.clone())).iter().all(is_whole_blocks) {
            break;
        }
        batches.push(start..end);
        start = end;
    }
    batches
}

/// Whether a range can be stored without reading the old bytes around it.
pub(crate) fn is_whole_blocks(range: &Range<u64>) -> bool {
    range.start.is_multiple_of(BLOCK) && range.end.is_multiple_of(BLOCK)
}

/// The union of these ranges, as sorted ranges that neither overlap nor adjoin.
pub(crate) fn union(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
    ranges.sort_by_key(|range| range.start);
    let mut apart: Vec<Range<u64>> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match apart.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => apart.push(range),
        }
    }
    apart
}

/// The file ranges to store as extents for the `dirty` bytes of a file of `size` bytes. Each consists of
/// whole blocks, except at the end of the file, and crosses no 1 MiB boundary. If any of the file's first
/// `whole` bytes is dirty, all of them are included.
pub(crate) fn extents(dirty: &[Range<u64>], size: u64, whole: u64) -> Vec<Range<u64>> {
    let blocks = dirty.iter().map(|range| {
        let start = if range.start < whole { 0 } else { range.start / BLOCK * BLOCK };
        let end = if range.start < whole { range.end.max(whole) } else { range.end };
        start..end.next_multiple_of(BLOCK).min(size)
    });
    let mut extents = Vec::new();
    for mut run in union(blocks) {
        while run.start < run.end {
            let end = (run.start / EXTENT_MAX + 1) * EXTENT_MAX;
            extents.push(run.start..end.min(run.end));
            run.start = end;
        }
    }
    extents
}

/// The parts of `range` that `dirty` does not cover. `dirty` must be sorted and must not overlap.
pub(crate) fn gaps(range: &Range<u64>, dirty: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut gaps = Vec::new();
    let mut at = range.start;
    for dirty in dirty {
        if dirty.end <= at {
            continue;
        }
        if dirty.start >= range.end {
            break;
        }
        if dirty.start > at {
            gaps.push(at..dirty.start);
        }
        at = dirty.end;
    }
    if at < range.end {
        gaps.push(at..range.end);
    }
    gaps
}

/// The bytes of the whole blocks that a range touches.
pub(crate) fn block_bytes(range: &Range<u64>) -> u64 {
    range.end.next_multiple_of(BLOCK) - range.start / BLOCK * BLOCK
}

#[cfg(test)]
mod tests;
