//! Sets of byte ranges.

use std::ops::Range;

/// Whether any byte is in both sets.
pub fn overlap(ranges: &[Range<u64>], others: &[Range<u64>]) -> bool {
    others.iter().any(|other| ranges.iter().any(|range| range.start < other.end && other.start < range.end))
}

/// The parts of `ranges` that lie in none of the `holes`.
pub fn subtract<'a>(
    ranges: &[Range<u64>],
    holes: impl IntoIterator<Item = &'a Range<u64>>,
) -> Vec<Range<u64>> {
    let mut left = ranges.to_vec();
    for hole in holes {
        let around = |range: &Range<u64>| {
            [range.start..range.end.min(hole.start), range.start.max(hole.end)..range.end]
        };
        left = left.iter().flat_map(around).filter(|range| !range.is_empty()).collect();
    }
    left
}
