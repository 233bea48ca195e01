//! Decides which windows of a block volume to examine for compaction, and how much may be rewritten. Does no I/O.
//!
//! A small write adds up to two map rows to its window. Each window has a counter of such writes, its *heat*. At [`DUE`] the window
//! has about [`ROWS`] rows, and joins a queue from which the hottest window is taken first. Under random 4 KiB writes, that
//! rewrites less than three bytes for each one written.
//!
//! Writes also earn *credit*, which rewrites spend. It bounds the bytes that are rewritten however the writes are distributed, so
//! the pace follows the load.
//!
//! If rewrites fall behind, writers are slowed down until the mean heat of the written windows is below [`MEAN_MAX`].
//!
//! Memory does not grow with the device. Windows that lie a multiple of 1 TiB apart share a counter, and the window whose write
//! makes it due is examined. On average each window is then examined as often as with a counter of its own.

use std::collections::BTreeSet;
use std::ops::Range;

use rustc_hash::FxHashMap;
use types::{BLOCK, EXTENT_MAX};

use crate::layout::block_bytes;

/// A window with this many map rows is rewritten.
pub(super) const ROWS: u32 = 128;

/// The fewest rows that such a rewrite must save. Rows that have holes between them cannot be joined.
const SAVED_ROWS: u32 = 48;

/// The heat at which a window is examined.
const DUE: u32 = 96;

/// The least heat that a window gains between two examinations.
const RETRY: u32 = 16;

/// The most heat of one write. Longer writes count more, because they waste more space, but the two or three pieces in which a
/// sequential writer fills a window must not make it due.
const WRITE_HEAT_MAX: u64 = DUE as u64 / 4;

/// The mean heat above which writers wait. It corresponds to at most 156 rows.
const MEAN_MAX: u64 = 120;

/// Writers never wait for a shorter queue, whose windows have few rows in total.
const QUEUE_SHORT: usize = 16;

/// How many bytes may be rewritten for each byte of small writes.
const CREDIT_FACTOR: u64 = 4;
const CREDIT_MAX: u64 = 1 << 30;

/// The most counters, of one byte each.
const COUNTERS: u64 = 1 << 20;

/// The most windows in the queue. Others stay due, and join it with a later write.
const QUEUE_MAX: usize = 16_384;

/// The heat of a device's windows, which are identified by their offset in MiB.
#[derive(Default)]
pub(super) struct Heat {
    counters: Vec<u8>,
    /// The heat of the queued windows, and the same windows ordered by heat.
    queued: FxHashMap<u64, u32>,
    by_heat: BTreeSet<(u32, u64)>,
    /// The windows that are being examined or rewritten.
    taken: Vec<u64>,
    credit: u64,
    /// The heat of all counters and queued windows, and how many counters are not zero.
    total: u64,
    warm_counters: u64,
}

/// The result of examining a window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Examined {
    /// The rows that the window had.
    pub(super) rows: u32,
    /// The bytes that a rewrite has read, whether or not it was committed.
    pub(super) rewritten: u64,
}

/// Whether a window of `rows` map rows is worth rewriting in order to save `needless` of them.
pub(super) fn has_too_many_rows(rows: u32, needless: u32) -> bool {
    rows >= ROWS && needless >= SAVED_ROWS
}

impl Heat {
    /// Counts a committed write that is shorter than a window.
    pub(super) fn note_write(&mut self, range: &Range<u64>) {
        let bytes = block_bytes(range);
        self.add(range.start / EXTENT_MAX, (bytes / BLOCK / 2).clamp(1, WRITE_HEAT_MAX), bytes);
    }

    /// Counts a discard. What is left of its first and last window keeps their extents alive.
    pub(super) fn note_hole(&mut self, range: &Range<u64>) {
        let split = range.start.next_multiple_of(EXTENT_MAX).min(range.end);
        for edge in [range.start..split, split.max(range.end / EXTENT_MAX * EXTENT_MAX)..range.end] {
            if !edge.is_empty() {
                let bytes = block_bytes(&edge);
                self.add(edge.start / EXTENT_MAX, bytes / BLOCK, bytes);
            }
        }
    }

    fn add(&mut self, window: u64, heat: u64, bytes: u64) {
        self.credit = CREDIT_MAX.min(self.credit + CREDIT_FACTOR * bytes);
        self.warm(window, heat as u32);
    }

    fn warm(&mut self, window: u64, heat: u32) {
        if let Some(queued) = self.queued.get_mut(&window) {
            self.by_heat.remove(&(*queued, window));
            *queued = queued.saturating_add(heat);
            self.total += u64::from(heat);
            self.by_heat.insert((*queued, window));
            return;
        }
        let index = (window % COUNTERS) as usize;
        if index >= self.counters.len() {
            self.counters.resize((index + 1).next_power_of_two(), 0);
        }
        let heat = u32::from(self.counters[index]) + heat;
        if heat >= DUE && self.queued.len() < QUEUE_MAX {
            self.set_counter(index, 0);
            self.total += u64::from(heat);
            self.queued.insert(window, heat);
            self.by_heat.insert((heat, window));
        } else {
            self.set_counter(index, u8::try_from(heat).unwrap_or(u8::MAX));
        }
    }

    fn set_counter(&mut self, index: usize, heat: u8) {
        let before = std::mem::replace(&mut self.counters[index], heat);
        self.total = self.total + u64::from(heat) - u64::from(before);
        self.warm_counters = self.warm_counters + u64::from(heat > 0) - u64::from(before > 0);
    }

    /// How many more writes the rewrites can keep up with. `None` if they are not behind, or none is running.
    pub(super) fn writes_allowed(&self) -> Option<u64> {
        let windows = self.warm_counters + self.queued.len() as u64;
        (self.queued.len() > QUEUE_SHORT && !self.taken.is_empty())
            .then(|| (MEAN_MAX * windows).saturating_sub(self.total))
    }

    /// Whether [`Heat::take`] may have a window.
    pub(super) fn has_work(&self) -> bool {
        self.credit >= EXTENT_MAX && !self.queued.is_empty()
    }

    /// Takes the hottest due window, with the credit for its rewrite. The caller must [`Heat::finish`] it.
    pub(super) fn take(&mut self) -> Option<u64> {
        let credit = self.credit.checked_sub(EXTENT_MAX)?;
        let (heat, window) = *self.by_heat.iter().rfind(|(_, window)| !self.taken.contains(window))?;
        self.by_heat.remove(&(heat, window));
        self.queued.remove(&window);
        self.total -= u64::from(heat);
        self.taken.push(window);
        self.credit = credit;
        Some(window)
    }

    /// Returns the credit that a window has not used. A window that had too few rows is due again when it should have enough.
    pub(super) fn finish(&mut self, window: u64, examined: Examined) {
        self.taken.retain(|taken| *taken != window);
        self.credit = (self.credit + EXTENT_MAX).saturating_sub(examined.rewritten);
        if examined.rewritten == 0 && examined.rows < ROWS {
            self.warm(window, (examined.rows * DUE / ROWS).min(DUE - RETRY));
        }
    }
}

#[cfg(test)]
mod tests;
