//! One sequential reader: its window, and the batches that were fetched for it.
//!
//! The window doubles whenever the reader has to wait, and halves whenever it skips much of a batch. It never exceeds the bytes
//! that the stream has read, which bounds the waste when the reader stops.

use std::ops::Range;
use std::sync::Arc;

use types::EXTENT_MAX;

use super::batch::Batch;
use super::memory::{Account, Reservation};
use crate::op::Handle;

/// The limits of a window, in bytes.
pub(super) const WINDOW_MIN: u64 = 128 << 10;
const WINDOW_MAX: u64 = 256 << 20;

/// A window grows to this size even if its reader never waits, because its batches then consist of whole
/// extents.
const WINDOW_OF_EXTENTS: u64 = 2 * EXTENT_MAX;

/// A window grows beyond this size only up to a quarter of the bytes that were read.
const WINDOW_LARGE: u64 = 16 << 20;

/// The most bytes of a file that one batch covers, unless it is extended to complete a span in the bucket.
pub(super) const BATCH_MAX: u64 = 8 << 20;

/// A partly read batch is kept for out-of-order reads until the stream is this many bytes, or eight reads,
/// past its end.
const LATE: u64 = 1 << 20;

pub(super) struct Stream {
    /// The handle of the stream's last read. `None` once that handle is closed.
    pub(super) handle: Option<Handle>,
    /// The bytes that were read in sequence.
    pub(super) run: Range<u64>,
    /// The end of the last batch.
    pub(super) ahead: u64,
    window: u64,
    /// The upper limit for the window: the bytes that the stream has read, reduced when read-ahead is wasted.
    credit: u64,
    /// Where the reader is expected to stop, judging by its previous run. Nothing is fetched beyond it.
    expected_end: Option<u64>,
    /// Whether the reader has ever skipped much of a batch.
    has_skipped: bool,
    /// Whether the map of the next batch is being read.
    is_planning: bool,
    /// The number, among the file's reads, of the last read that continued this stream.
    pub(super) last_read: u64,
    /// Seconds since the stream's last read.
    pub(super) idle: u32,
    /// The stream's batches in file order, each with how many of its bytes were read.
    pub(super) batches: Vec<(Arc<Batch>, u64)>,
    /// The stream's memory account, whose address also identifies the stream.
    pub(super) account: Arc<Account>,
}

/// A request to fetch one batch.
pub(super) struct Order {
    pub(super) range: Range<u64>,
    /// The batch may be extended up to this offset, to complete a span in the bucket.
    pub(super) reach: u64,
    pub(super) memory: Reservation,
}

impl Stream {
    /// A stream that has read `run`, and is expected to read `expected_len` bytes in all.
    pub(super) fn new(run: Range<u64>, expected_len: Option<u64>, account: Arc<Account>) -> Stream {
        let credit = run.end - run.start;
        Stream {
            handle: None,
            ahead: run.end,
            window: credit.clamp(WINDOW_MIN, WINDOW_LARGE),
            credit,
            expected_end: expected_len.map(|len| run.start + len),
            has_skipped: false,
            is_planning: false,
            last_read: 0,
            idle: 0,
            batches: Vec::new(),
            account,
            run,
        }
    }

    /// Extends the run to `end`. `waits` says whether the reader has to wait for the bytes.
    pub(super) fn advance(&mut self, end: u64, waits: bool) {
        self.credit += end - self.run.end;
        self.run.end = end;
        if let Some(expected) = self.expected_end.take_if(|expected| end > *expected) {
            // The reader went past its expected end, so restart with the smallest window, like a new stream.
            (self.credit, self.window) = (end - expected, WINDOW_MIN);
        } else if waits || self.window < WINDOW_OF_EXTENTS {
            let most = self.credit.min(WINDOW_LARGE).max(self.credit / 4).clamp(WINDOW_MIN, WINDOW_MAX);
            self.window = (2 * self.window).min(most);
        }
    }

    /// Continues with a run that began further ahead, within the window.
    pub(super) fn jump(&mut self, run: Range<u64>) {
        // Predict an early stop only after a batch has been wasted. Until then, the skipped reads may only be
        // arriving late.
        self.expected_end = self.has_skipped.then(|| run.start + self.run_len());
        self.run = run;
    }

    /// Drops the batches that have been read or skipped. `read_len` is the size of the reader's requests.
    pub(super) fn retire(&mut self, read_len: u64) {
        while let Some((batch, read)) = self.batches.first() {
            let len = batch.range.end - batch.range.start;
            let patience = if *read >= len { 0 } else { LATE.max(8 * read_len) };
            if self.run.end < batch.range.end + patience {
                return;
            }
            if *read < len - len / 4 {
                self.window = (self.window / 2).max(WINDOW_MIN);
                (self.credit, self.has_skipped) = (self.window, true);
            }
            self.batches.remove(0);
        }
    }

    /// Drops all batches, because the reader has paused or closed the file. If it continues, it is expected
    /// to pause again after the same number of bytes.
    pub(super) fn pause(&mut self) {
        if self.has_stopped_early() {
            // With a new account, a batch that is still being planned no longer finds this stream, and is
            // dropped.
            let (end, account) = (self.run.end, self.account.pool.account());
            let fresh = Stream::new(end..end, Some(self.run_len()), account);
            *self = Stream { handle: self.handle, last_read: self.last_read, idle: self.idle, ..fresh };
        }
        self.batches.clear();
    }

    /// Whether read-ahead is wasted if the reader stops now, or would have been had the stop not been
    /// predicted.
    pub(super) fn has_stopped_early(&self) -> bool {
        self.ahead > self.run.end || self.is_planning || self.expected_end.is_some()
    }

    /// The length of the current run, or of the previous run if the stream has not read since a pause.
    pub(super) fn run_len(&self) -> u64 {
        self.expected_end.filter(|_| self.run.is_empty()).unwrap_or(self.run.end) - self.run.start
    }

    /// Requests the next batch, up to the offset `stop`, if the window and the memory budget have room for
    /// it.
    pub(super) fn order(&mut self, stop: u64) -> Option<Order> {
        let (from, stop) = (self.ahead.max(self.run.end), stop.min(self.expected_end.unwrap_or(u64::MAX)));
        // Check the window first, so that most reads need not take the pool's lock.
        if self.is_planning || self.batch_end(from, self.window, u64::MAX, stop) <= from {
            return None;
        }
        // A third of the share is for the batch that is being read, and for the gaps in merged reads.
        let share = self.account.share();
        let (window, room) = (self.window.min(share / 3 * 2), share.saturating_sub(self.account.held()));
        let end = self.batch_end(from, window, room, stop);
        if end <= from {
            return None;
        }
        let memory = self.account.reserve(end - from)?;
        let reach =
            if window >= WINDOW_OF_EXTENTS { (from + room).min(end + BATCH_MAX).min(stop) } else { end };
        self.is_planning = true;
        Some(Order { range: from..end, reach, memory })
    }

    /// Where the next batch ends. That is a multiple of a power of two, so that batches are large and split
    /// as few extents as possible.
    fn batch_end(&self, from: u64, window: u64, room: u64, stop: u64) -> u64 {
        let step = 1_u64 << (window / 4).max(EXTENT_MAX.min(window / 2)).min(BATCH_MAX).ilog2();
        let end = (self.run.end + window).min(from + room.min(BATCH_MAX));
        if end >= stop { stop } else { end / step * step }
    }

    /// Adds the batch that [`Stream::order`] requested.
    pub(super) fn receive(&mut self, batch: Arc<Batch>) {
        (self.is_planning, self.ahead) = (false, batch.range.end);
        if !batch.range.is_empty() {
            let passed = self.run.end.saturating_sub(batch.range.start);
            self.batches.push((batch, passed));
        }
    }
}
