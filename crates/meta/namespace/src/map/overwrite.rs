//! Points many ranges of a file at extents, with few searches of its map.
//!
//! Starting a scan of the stored rows costs as much as reading dozens of them, and a commit of random writes has thousands of
//! segments. So one backward scan finds the old rows of all segments that lie close together. It is restarted at the next segment
//! if too many rows lie in between.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{EXTENT_MAX, Ino, VolumeId};

use super::{MapEdit, check_end, straddling};
use crate::command::Segment;
use crate::keys;
use crate::row;
use crate::row::data::{Map, MapData};
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};

/// The longest gap between two segments that share a scan.
const GAP_MAX: u64 = EXTENT_MAX / 2;

/// How many rows a scan passes over between two segments before it is restarted.
const SKIPPED_MAX: u32 = 48;

impl MapEdit {
    /// Replaces the ranges of `segments`, which must be ascending and must not overlap.
    pub(crate) fn overwrite(&mut self, tx: &mut Tx<'_, '_>, segments: &[Segment]) -> Outcome<()> {
        let mut old = BTreeMap::new();
        if !self.has_no_rows {
            for run in segments.chunk_by(|before, after| after.start - end_of(before) <= GAP_MAX) {
                find_rows(tx.over, tx.id, self.ino, run, &mut old)?;
            }
        }
        for segment in segments {
            let (from, to) = (segment.start, end_of(segment));
            let overlapping = old.range(..to).rev().take_while(|(start, row)| *start + row.len > from);
            let rows: Vec<(u64, Map)> = overlapping.map(|(start, row)| (*start, *row)).collect();
            self.clear_rows(tx, &rows, from, to);
            // Later segments can overlap only what is left of the last row.
            for (start, row) in rows {
                old.remove(&start);
                if start + row.len > to {
                    old.insert(to, row.part(to - start, start + row.len - to));
                }
            }
            self.put(tx, from, to - from, MapData::Extent { id: segment.extent, offset: segment.offset });
        }
        Ok(())
    }
}

fn end_of(segment: &Segment) -> u64 {
    segment.start + u64::from(segment.len)
}

/// Adds the rows that overlap a segment of `run` to `found`.
fn find_rows(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    run: &[Segment],
    found: &mut BTreeMap<u64, Map>,
) -> Result<(), RowsError> {
    let Some(first) = run.first() else { return Ok(()) };
    let floor = keys::map(volume, ino, first.start.saturating_sub(EXTENT_MAX));
    // The segments that may overlap a row which the scan has not reached.
    let mut left = run;
    let mut hits = Vec::new();
    while let Some(last) = left.last() {
        let mut skipped = 0;
        row::scan(rows, &floor, &keys::map(volume, ino, end_of(last)), true, &mut |key, row: Map| {
            let start = keys::last_u64(key);
            left = starting_before(left, start.saturating_add(row.len));
            if left.last().is_some_and(|segment| start < end_of(segment)) {
                hits.push((start, row));
                left = starting_before(left, start);
                skipped = 0;
            } else {
                skipped += 1;
            }
            !left.is_empty() && skipped < SKIPPED_MAX
        })?;
        if !left.is_empty() && skipped < SKIPPED_MAX {
            // The scan reached its floor. A preallocated row may start below it.
            hits.extend(straddling(rows, volume, ino, first.start)?);
            break;
        }
    }
    hits.iter().try_for_each(|(start, row)| check_end(ino, *start, row))?;
    found.extend(hits);
    Ok(())
}

fn starting_before(segments: &[Segment], at: u64) -> &[Segment] {
    &segments[..segments.partition_point(|segment| segment.start < at)]
}
