//! Commands whose effect on a file's map is known in advance, except for whether they succeed.

use std::ops::Range;

use namespace::limits::INLINE_MAX;
use namespace::{Attr, Command, Commit, Content, ExtentRow, FallocateMode, MapSegment, Reply, Segment};
use types::{Dseq, Ino};

use super::pieces::Pieces;

/// The segments that a command writes.
#[derive(Debug)]
pub(in crate::exclusive) struct Edit {
    pub(super) ino: Ino,
    /// The written segments, each with its extent's row if the command contains that row.
    segments: Vec<(Segment, Option<ExtentRow>)>,
    /// The range in which the command punches a hole.
    hole: Option<Range<u64>>,
    /// For a commit, the sequence number of the last write that it includes.
    applied: Option<Dseq>,
    /// Whether readers see other bytes after the command. A commit stores what they already see in the arena.
    pub(super) is_visible: bool,
}

impl Edit {
    /// The edit that a command makes. `None` for any command whose effect on the map is not known in advance.
    pub(in crate::exclusive) fn of(command: &Command) -> Option<Edit> {
        let edit = |ino: &Ino, segments: &[Segment], extents: &[ExtentRow]| {
            let row = |segment: &Segment| extents.iter().find(|row| row.id == segment.extent).copied();
            let segments = segments.iter().map(|segment| (*segment, row(segment))).collect();
            Edit { ino: *ino, segments, hole: None, applied: None, is_visible: false }
        };
        match command {
            Command::Commit(Commit {
                ino,
                applied,
                content: Content::Segments { extents, segments },
                ..
            }) => Some(Edit { applied: Some(*applied), ..edit(ino, segments, extents) }),
            Command::Rewrite { ino, extents, to, .. } => Some(edit(ino, to, extents)),
            Command::Write { ino, at: Some(at @ INLINE_MAX..), len, extent: Some(extent), .. } => {
                let segment = Segment { start: *at, len: *len, extent: extent.id, offset: 0 };
                Some(Edit { is_visible: true, ..edit(ino, &[segment], &[*extent]) })
            }
            Command::Fallocate { ino, mode: FallocateMode::PunchHole, offset, len, .. } => {
                let hole = Some(*offset..offset.saturating_add(*len));
                Some(Edit { hole, is_visible: true, ..edit(ino, &[], &[]) })
            }
            _ => None,
        }
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.segments.iter().map(|(segment, _)| range_of(segment)).chain(self.hole.clone())
    }

    /// Whether the command may replace the file's inline bytes.
    pub(super) fn touches_first_block(&self) -> bool {
        self.ranges().any(|range| range.start < INLINE_MAX)
    }

    /// Brings a file's pieces and attributes up to date with the command's reply.
    pub(super) fn apply(&self, reply: &Reply, pieces: &mut Pieces, attr: &mut Option<Attr>) {
        let after = match reply {
            Reply::Attr(attr) | Reply::Written { attr, .. } => Some(*attr),
            _ => None,
        };
        // The service ignores a commit of writes that the file already contains, and still reports success.
        let is_new = self.applied.is_none_or(|applied| attr.is_some_and(|before| before.applied < applied));
        for (segment, row) in &self.segments {
            match row.filter(|_| after.is_some() && is_new) {
                Some(row) => pieces.overwrite(MapSegment {
                    start: segment.start,
                    len: segment.len.into(),
                    data: Some((row, segment.offset)),
                }),
                None => pieces.forget(&range_of(segment)),
            }
        }
        self.hole.iter().for_each(|hole| pieces.forget(hole));
        *attr = after.or(*attr);
    }
}

fn range_of(segment: &Segment) -> Range<u64> {
    segment.start..segment.start.saturating_add(segment.len.into())
}
