//! Finds the parts of a rewritten window that can still be committed. Does no I/O.
//!
//! A rewrite commits only if the map rows that it replaces are unchanged, but a busy window changes faster than its data can be
//! read and stored. So the new extents are committed for just those bytes that have not been overwritten meanwhile. Extents never
//! change, so the same range of the same extent is still the same data.

use std::ops::Range;

use namespace::Segment;

use crate::layout;

/// The arguments of a `Rewrite` command.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Replacement {
    /// The map rows to replace.
    pub(crate) from: Vec<Segment>,
    /// The same bytes in the new extents.
    pub(crate) to: Vec<Segment>,
}

impl Replacement {
    /// What is left of this replacement when the file has the rows `now`, which must be sorted. `None` if that is less than half,
    /// because the new extents would then be mostly waste.
    pub(crate) fn unchanged(&self, now: impl IntoIterator<Item = Segment>) -> Option<Replacement> {
        let from: Vec<Segment> = now.into_iter().filter(|row| self.has_read(row)).collect();
        let mut to = Vec::new();
        for run in layout::union(from.iter().map(range_of)) {
            let first = self.to.partition_point(|new| range_of(new).end <= run.start);
            for new in self.to[first..].iter().take_while(|new| new.start < run.end) {
                let (start, end) = (new.start.max(run.start), range_of(new).end.min(run.end));
                let (len, offset) = ((end - start) as u32, new.offset + (start - new.start) as u32);
                to.push(Segment { start, len, extent: new.extent, offset });
            }
        }
        (!from.is_empty() && 2 * bytes_of(&from) >= bytes_of(&self.from)).then_some(Replacement { from, to })
    }

    /// Whether a current row is one of the rows that were read, or a remainder of one.
    fn has_read(&self, row: &Segment) -> bool {
        self.from[..self.from.partition_point(|old| old.start <= row.start)].last().is_some_and(|old| {
            range_of(row).end <= range_of(old).end
                && row.extent == old.extent
                && u64::from(row.offset) == u64::from(old.offset) + (row.start - old.start)
        })
    }
}

/// The file range of a row.
pub(crate) fn range_of(row: &Segment) -> Range<u64> {
    row.start..row.start + u64::from(row.len)
}

/// The file bytes in these rows.
pub(crate) fn bytes_of(rows: &[Segment]) -> u64 {
    rows.iter().map(|row| u64::from(row.len)).sum()
}

#[cfg(test)]
mod tests {
    use types::{ExtentId, SessionId, VolumeId};

    use super::{Replacement, Segment};

    fn row(start: u64, len: u32, counter: u64, offset: u32) -> Segment {
        Segment {
            start,
            len,
            extent: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
            offset,
        }
    }

    #[test]
    fn only_bytes_that_were_read_move_to_the_new_extents() {
        let read = Replacement {
            from: vec![row(0, 60, 1, 5), row(60, 40, 2, 0)],
            to: vec![row(0, 50, 8, 0), row(50, 50, 9, 0)],
        };
        assert_eq!(read.unchanged(read.from.clone()).as_ref(), Some(&read));
        // One range was overwritten, one was punched out, and one now refers to other bytes of its extent.
        let kept = [row(0, 10, 1, 5), row(20, 40, 1, 25), row(60, 10, 2, 0)];
        let now = [kept[0], row(10, 10, 3, 0), kept[1], kept[2], row(80, 20, 2, 0)];
        let to = vec![row(0, 10, 8, 0), row(20, 30, 8, 20), row(50, 20, 9, 0)];
        assert_eq!(read.unchanged(now), Some(Replacement { from: kept.to_vec(), to }));
        assert_eq!(read.unchanged([row(0, 60, 3, 0), row(60, 40, 2, 0)]), None, "too little is left");
    }
}
