//! Turns abandoned intents into the data of one extent, and the [`Replay`] that commits it.

use alloc::vec::Vec;
use core::ops::Range;

use super::abandoned::Replay;
use super::{INTENT_MAX, Intent, LoggedWrite};
use crate::limits::INLINE_MAX;
use crate::{Attr, Commit, Content, ExtentRow, Segment};

/// The most logged bytes of one commit.
const BATCH_BYTES: usize = ReplayPlan::DATA_MAX - INLINE_MAX as usize;
const _: () = assert!(INTENT_MAX as usize <= BATCH_BYTES);

/// The most writes of one commit, which must fit a mount's journal.
const BATCH_WRITES: usize = 512;

/// The next step of a file's replay.
pub struct ReplayPlan {
    /// The file ranges that this step writes, each with its offset in `data`.
    ranges: Vec<(Range<u64>, usize)>,
    data: Vec<u8>,
    /// The command, whose commit gets its content once the extent is stored.
    replay: Replay,
}

impl ReplayPlan {
    /// The most bytes of [`ReplayPlan::data`].
    pub const DATA_MAX: usize = (128 << 10) - 1;

    /// Plans a commit of the first uncommitted writes in `intents`; `None` if there are none. The intents must be
    /// decrypted, and must have been read after the file's attributes and `inline` bytes.
    pub fn new(attr: &Attr, inline: &[u8], intents: &[Intent]) -> Option<ReplayPlan> {
        let (mut writes, mut through, mut bytes) = (Vec::<&LoggedWrite>::new(), attr.applied, 0);
        for write in intents.iter().filter(|one| one.grant == attr.grant).flat_map(|one| &one.writes) {
            if write.dseq > through {
                (through, bytes) = (write.dseq, bytes + write.data.len());
                if bytes > BATCH_BYTES || writes.len() == BATCH_WRITES {
                    break;
                }
                writes.push(write);
            }
        }
        let last = writes.last()?;
        // An extent in the first block replaces the inline row, so it must include the inline bytes as the oldest data.
        let replaces_inline = !inline.is_empty() && writes.iter().any(|write| write.offset < INLINE_MAX);
        let oldest = replaces_inline.then_some((0, inline));
        let pieces: Vec<(u64, &[u8])> =
            oldest.into_iter().chain(writes.iter().map(|write| (write.offset, &write.data[..]))).collect();
        let (ranges, data) = merge(&pieces);
        let commit = Commit {
            ino: attr.ino,
            grant: attr.grant,
            applied: last.dseq,
            size: ranges.iter().map(|(range, _)| range.end).fold(attr.size, u64::max),
            content: Content::Segments { segments: Vec::new(), extents: Vec::new() },
            mtime: Some(last.time),
            kill_priv: writes.iter().any(|write| write.kill_priv),
        };
        Some(ReplayPlan {
            ranges,
            data,
            replay: Replay { applied: attr.applied, change: attr.change, commit },
        })
    }

    /// The bytes to store as one extent.
    pub fn data(&self) -> &[u8] {
        &self.data
    }

    /// The command that commits that extent.
    pub fn into_replay(mut self, extent: ExtentRow) -> Replay {
        let segment = |(range, at): &(Range<u64>, usize)| Segment {
            start: range.start,
            len: (range.end - range.start) as u32,
            extent: extent.id,
            offset: *at as u32,
        };
        let segments = self.ranges.iter().map(segment).collect();
        self.replay.commit.content = Content::Segments { segments, extents: Vec::from([extent]) };
        self.replay
    }
}

/// Merges pieces of a file, given oldest first, so that later ones overwrite earlier ones. Returns the ranges that they
/// cover, each with its offset in the returned data.
fn merge(pieces: &[(u64, &[u8])]) -> (Vec<(Range<u64>, usize)>, Vec<u8>) {
    let mut covered: Vec<_> =
        pieces.iter().map(|(offset, bytes)| *offset..offset + bytes.len() as u64).collect();
    covered.sort_unstable_by_key(|range| range.start);
    let (mut ranges, mut data) = (Vec::<(Range<u64>, usize)>::new(), Vec::new());
    for range in covered {
        match ranges.last_mut() {
            Some((last, _)) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => ranges.push((range, 0)),
        }
    }
    debug_assert!(ranges.is_sorted_by(|a, b| a.0.end < b.0.start), "merged ranges ascend and do not touch");
    for (range, at) in &mut ranges {
        *at = data.len();
        data.resize(*at + (range.end - range.start) as usize, 0);
    }
    for (offset, bytes) in pieces {
        let (range, at) = &ranges[ranges.partition_point(|(range, _)| range.end <= *offset)];
        data[at + (offset - range.start) as usize..][..bytes.len()].copy_from_slice(bytes);
    }
    (ranges, data)
}
