//! Decides how much of a file's map a cache miss fetches.
//!
//! A miss normally fetches a few segments after its own, which cover many MiB of a file that was written in order. After
//! random writes they cover little, so a miss then fetches the whole window around it.

use std::ops::Range;

use namespace::MapSegment;
use types::{BLOCK, EXTENT_MAX};

use super::MapRange;

/// The segments that a miss normally fetches beyond those that were asked for.
const EXTRA_SEGMENTS: u32 = 16;

const WINDOW: u64 = EXTENT_MAX;

/// A window with this many segments is not fetched whole. Writes of whole blocks leave at most half as many.
const WINDOW_SEGMENTS_MAX: u32 = 2 * (WINDOW / BLOCK) as u32;

/// Windows are fetched after this many answers in a row have shown a fragmented map. A map that other mounts keep
/// changing is dropped before that.
const FRAGMENTED_ANSWERS: u32 = 3;

/// What the earlier fills of a file have shown.
#[derive(Debug, Default)]
pub(super) struct Misses {
    fragmented_answers: u32,
    /// The map does not fit the cache, or its windows are too long for an answer.
    is_too_large: bool,
}

impl Misses {
    /// The range that a miss fetches. It covers the wanted range, unless segments are shorter than a block.
    pub(super) fn widen(&self, MapRange { ino, range, max }: &MapRange) -> MapRange {
        let len = range.end.saturating_sub(range.start);
        if self.fragmented_answers >= FRAGMENTED_ANSWERS && !self.is_too_large && len <= WINDOW {
            let range = range.start / WINDOW * WINDOW..range.end.div_ceil(WINDOW).saturating_mul(WINDOW);
            return MapRange { ino: *ino, range, max: 2 * WINDOW_SEGMENTS_MAX };
        }
        let blocks = u32::try_from(len / BLOCK).unwrap_or(u32::MAX);
        let end = range.end.saturating_add(u64::from(EXTRA_SEGMENTS) * EXTENT_MAX);
        let max = blocks.saturating_add(EXTRA_SEGMENTS).min(*max).max(EXTRA_SEGMENTS);
        MapRange { ino: *ino, range: range.start..end, max }
    }

    /// Notes the answer to a query for `range`.
    pub(super) fn note_answer(&mut self, range: &Range<u64>, segments: &[MapSegment]) {
        let begins_with = |count: u32| {
            segments
                .get(count as usize - 1)
                .is_some_and(|last| last.start < range.start.saturating_add(WINDOW))
        };
        self.fragmented_answers =
            if begins_with(EXTRA_SEGMENTS) { self.fragmented_answers.saturating_add(1) } else { 0 };
        self.is_too_large |= begins_with(WINDOW_SEGMENTS_MAX);
    }

    /// Notes that a part of the map was evicted. Whole windows would be evicted too, before most of their segments are used.
    pub(super) fn note_eviction(&mut self) {
        self.is_too_large = true;
    }
}
