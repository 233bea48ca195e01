//! Finds the sequential readers of one file, by the offsets of its reads.
//!
//! A read that continues no stream is remembered as a *run*, and adjacent runs are joined. A run that is long
//! enough becomes a stream. Reads can arrive out of order: an early one is a separate run for a moment, which
//! its stream absorbs when the reads before it arrive.

use std::ops::Range;
use std::sync::Arc;

use super::Read;
use super::batch::Batch;
use super::memory::{Account, Pool};
use super::stream::{Order, Stream, WINDOW_MIN};
use crate::op::Handle;

/// The most streams and runs of a file.
const STREAMS_MAX: usize = 32;
const RUNS_MAX: usize = 2 * STREAMS_MAX;

/// A run becomes a stream after this many reads and bytes. At the start of the file, [`WINDOW_MIN`] bytes are enough.
const SEQUENTIAL_READS: u32 = 3;
const SEQUENTIAL_BYTES: u64 = 64 << 10;

/// A sequential reader that holds read-ahead data counts as abandoned once the file has had this many other reads.
const ABANDONED_READS: u64 = 8 * STREAMS_MAX as u64;

/// After this many seconds without a read, a stream is forgotten.
pub(crate) const IDLE: u32 = 10;

/// When memory is short, a stream drops its batches after this many idle seconds.
const IDLE_WHEN_SHORT: u32 = 3;

#[derive(Default)]
pub(super) struct Readers {
    streams: Vec<Stream>,
    /// Sequences of reads that are too short to be streams. The most recent is last.
    runs: Vec<Run>,
    /// The number of reads so far.
    reads: u64,
    /// Seconds since the file's last read.
    pub(super) idle: u32,
}

struct Run {
    range: Range<u64>,
    reads: u32,
    /// The value of [`Readers::reads`] at the run's first read.
    first_read: u64,
}

/// Whether `next` continues a run that ends at `end`. It may overlap the run, or skip a quarter of its own length.
fn continues(end: u64, next: &Range<u64>) -> bool {
    next.end > end && next.start <= end + (next.end - next.start) / 4
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> u64 {
    one.end.min(other.end).saturating_sub(one.start.max(other.start))
}

impl Readers {
    /// Takes note of a read. Returns the batches that overlap it, in the order of the file, and the next batch to fetch.
    pub(super) fn note(&mut self, read: &Read, pool: &Arc<Pool>) -> (Vec<Arc<Batch>>, Option<Order>) {
        (self.reads, self.idle) = (self.reads + 1, 0);
        debug_assert!(
            self.streams.len() <= STREAMS_MAX && self.runs.len() <= RUNS_MAX,
            "a file's streams and runs are bounded"
        );
        let range = &read.range;
        let continued = self.latest(|stream| continues(stream.run.end, range));
        // A small gap before the read does not count as waste.
        let start = continued.map_or(range.start, |index| self.streams[index].run.end.min(range.start));
        let (mut batches, mut is_late) = (Vec::new(), false);
        for stream in &mut self.streams {
            for (batch, bytes_read) in &mut stream.batches {
                *bytes_read += overlap(&batch.range, &(start..range.end));
                if overlap(&batch.range, range) > 0 {
                    is_late |= range.end <= stream.run.end;
                    batches.push(Arc::clone(batch));
                }
            }
        }
        batches.sort_by_key(|batch| batch.range.start);
        let index = match continued {
            Some(index) => {
                let end = self.absorb(range.end).0;
                let stream = &mut self.streams[index];
                stream
                    .advance(end, end > stream.ahead || batches.iter().any(|batch| batch.is_pending(range)));
                Some(index)
            }
            None if is_late => None,
            None => self.extend_run(read, pool),
        };
        (batches, index.and_then(|index| self.serve(index, read)))
    }

    /// The stream that was read last among those that `matches` accepts.
    fn latest(&self, matches: impl Fn(&Stream) -> bool) -> Option<usize> {
        let matching = self.streams.iter().enumerate().filter(|(_, stream)| matches(stream));
        matching.max_by_key(|(_, stream)| stream.last_read).map(|(index, _)| index)
    }

    /// Removes the chain of runs that starts at `end`. Returns where the chain ends, and its number of reads.
    fn absorb(&mut self, mut end: u64) -> (u64, u32) {
        let mut reads = 0;
        while let Some(index) = self.runs.iter().position(|run| run.range.start == end) {
            let run = self.runs.remove(index);
            (end, reads) = (run.range.end, run.reads.saturating_add(reads));
        }
        (end, reads)
    }

    /// Adds a read to the runs. If its run thereby becomes a stream, returns that stream's index.
    fn extend_run(&mut self, read: &Read, pool: &Arc<Pool>) -> Option<usize> {
        let is_continued =
            |run: &Run| run.range.start <= read.range.start && continues(run.range.end, &read.range);
        let mut run = match self.runs.iter().rposition(is_continued) {
            Some(index) => self.runs.remove(index),
            None => Run { range: read.range.clone(), reads: 0, first_read: self.reads },
        };
        // Do not join a lone read to the reads that follow it in the file, or a backward reader would look sequential.
        let (end, later) = if run.reads > 0 { self.absorb(read.range.end) } else { (read.range.end, 0) };
        (run.range.end, run.reads) = (end, run.reads.saturating_add(later).saturating_add(1));
        let len = run.range.end - run.range.start;
        let is_sequential = (run.reads >= SEQUENTIAL_READS && len >= SEQUENTIAL_BYTES)
            || (run.range.start == 0 && len >= WINDOW_MIN);
        if is_sequential && let Some(index) = self.start_stream(&run, read, pool) {
            return Some(index);
        }
        if self.runs.len() == RUNS_MAX {
            self.runs.remove(0);
        }
        self.runs.push(run);
        None
    }

    fn start_stream(&mut self, run: &Run, read: &Read, pool: &Arc<Pool>) -> Option<usize> {
        let is_same_reader = |stream: &Stream| stream.handle.is_none_or(|handle| handle == read.handle);
        let is_in_window = |stream: &Stream| (stream.run.end..stream.ahead).contains(&run.range.start);
        if let Some(index) = self.latest(|stream| is_same_reader(stream) && is_in_window(stream)) {
            self.streams[index].jump(run.range.clone());
            return Some(index);
        }
        // A reader that stopped its last run in the middle of the file, as readers of columnar formats do,
        // will probably stop after the same length again.
        let previous = self.latest(is_same_reader).map(|index| &self.streams[index]);
        let left = previous.filter(|stream| stream.last_read < run.first_read && stream.run.end < read.size);
        let expected_len = left.map(Stream::run_len);
        if self.streams.len() == STREAMS_MAX {
            let is_spare = |stream: &Stream| {
                stream.account.held() == 0 || self.reads - stream.last_read > ABANDONED_READS
            };
            let spare = self.streams.iter().enumerate().filter(|(_, stream)| is_spare(stream));
            let (oldest, _) = spare.min_by_key(|(_, stream)| stream.last_read)?;
            self.streams.remove(oldest);
        }
        let expected_len = expected_len.filter(|len| *len >= run.range.end - run.range.start);
        self.streams.push(Stream::new(run.range.clone(), expected_len, pool.account()));
        Some(self.streams.len() - 1)
    }

    /// Moves the window of a stream that `read` has continued.
    fn serve(&mut self, index: usize, read: &Read) -> Option<Order> {
        // Readers that divide a file among themselves each stop where the next reader started, so fetch no
        // further.
        let position = self.streams[index].run.end;
        let others = self.streams.iter().filter(|other| other.idle <= 1 && !other.run.is_empty());
        let starts = others.map(|other| other.run.start).filter(|start| *start >= position);
        let stop = starts.fold(read.size, u64::min);
        let stream = &mut self.streams[index];
        (stream.handle, stream.last_read, stream.idle) = (Some(read.handle), self.reads, 0);
        stream.retire(read.range.end - read.range.start);
        stream.order(stop)
    }

    /// Starts a stream for a small file that `batch` covers entirely.
    pub(super) fn add_whole(&mut self, read: &Read, batch: Arc<Batch>, account: Arc<Account>) {
        if self.streams.len() < STREAMS_MAX {
            let mut stream = Stream::new(read.range.clone(), None, account);
            stream.handle = Some(read.handle);
            stream.receive(batch);
            self.streams.push(stream);
        }
    }

    /// Whether a batch contains the start of the file.
    pub(super) fn has_start(&self) -> bool {
        self.streams.iter().flat_map(|stream| &stream.batches).any(|(batch, _)| batch.range.start == 0)
    }

    /// The stream that `account` belongs to, unless it has been dropped.
    pub(super) fn stream(&mut self, account: &Arc<Account>) -> Option<&mut Stream> {
        self.streams.iter_mut().find(|stream| Arc::ptr_eq(&stream.account, account))
    }

    /// The batches whose data a stream may reuse for `range`: its own last batch, because deduplicated files
    /// repeat extents, and all batches that overlap the range.
    pub(super) fn reusable(&self, account: &Arc<Account>, range: &Range<u64>) -> Vec<Arc<Batch>> {
        let own = self.streams.iter().filter(|stream| Arc::ptr_eq(&stream.account, account));
        let all = self.streams.iter().flat_map(|stream| &stream.batches);
        let overlapping = all.filter(|(batch, _)| overlap(&batch.range, range) > 0);
        let batches = own.filter_map(|stream| stream.batches.last()).chain(overlapping);
        batches.map(|(batch, _)| Arc::clone(batch)).collect()
    }

    /// Drops the batches of a handle that is being closed. Returns whether the file still has streams.
    pub(super) fn close(&mut self, handle: Handle) -> bool {
        self.streams.retain_mut(|stream| {
            if stream.handle != Some(handle) {
                return true;
            }
            // Some programs open a file again for each piece that they read.
            let may_continue = stream.has_stopped_early();
            stream.handle = None;
            stream.pause();
            may_continue
        });
        !self.streams.is_empty()
    }

    /// Ages the streams by one second, and drops idle ones. Returns whether the file's state is still worth
    /// keeping.
    pub(super) fn tick(&mut self, is_memory_short: bool) -> bool {
        self.streams.retain_mut(|stream| {
            // A reader that waits for a slow disk or the bucket is not idle.
            if !stream.batches.iter().any(|(batch, _)| batch.is_pending(&batch.range)) {
                stream.idle += 1;
            }
            if is_memory_short && stream.idle >= IDLE_WHEN_SHORT {
                stream.pause();
            }
            stream.idle <= IDLE
        });
        self.idle = self.idle.saturating_add(1);
        self.idle <= IDLE || !self.streams.is_empty()
    }

    pub(super) fn holds_memory(&self) -> bool {
        self.streams.iter().any(|stream| stream.account.held() > 0)
    }
}
