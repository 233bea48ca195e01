//! Removes file data that need not be uploaded from the records of a page.

use std::collections::BTreeMap;
use std::ops::Range;

use namespace::replication::{Page, Record, Source};

/// Appends the parts of a `Data` record that lie outside `holes`, which are ascending ranges of the file within the record.
pub(super) fn push_without(records: &mut Vec<Record>, record: Record, holes: &[Range<u64>]) {
    let Record::Data { ino, offset, len, at } = record else { return records.push(record) };
    let (mut start, end) = (offset, offset + u64::from(len));
    for hole in holes.iter().chain([&(end..end)]) {
        if start < hole.start {
            let (len, at) = ((hole.start - start) as u32, at + (start - offset) as u32);
            records.push(Record::Data { ino, offset: start, len, at });
        }
        start = hole.end;
    }
}

/// Reduces a page's payload to what its `Data` records still refer to. Each record must lie within one range of a source.
pub(super) fn shrink_payload(page: &mut Page) {
    // For each range by its position in the payload: its source, and its offset in that source's extent.
    let (mut ranges, mut position) = (BTreeMap::new(), 0);
    for (index, source) in page.sources.iter_mut().enumerate() {
        for (start, len) in std::mem::take(&mut source.ranges) {
            ranges.insert(position, (index, start));
            position += len;
        }
    }
    let mut parts: Vec<(&mut u32, u32)> = Vec::new();
    for record in &mut page.records {
        if let Record::Data { len, at, .. } = record {
            parts.push((at, *len));
        }
    }
    parts.sort_unstable_by_key(|(at, _)| **at);
    let mut position = 0;
    for (at, len) in parts {
        let (first, &(index, start)) = ranges.range(..=*at).next_back().expect("the first range is at 0");
        page.sources[index].ranges.push((start + (*at - first), len));
        (*at, position) = (position, position + len);
    }
    page.sources.retain(|Source { ranges, .. }| !ranges.is_empty());
}
