//! Batches: the data of a range of a file that is fetched, or has been fetched, ahead of a reader.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use device::Bytes;
use extents::{Access, Caching, bucket_span};
use namespace::ExtentRow;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use types::{BLOCK, EXTENT_MAX, ExtentId};

use super::memory::Reservation;
use crate::read::{Part, merge};
use crate::volume::Volume;

/// A call to the disks fetches at most this many bytes. Readers wait for whole calls, and calls run in parallel.
const CALL_BYTES: u64 = EXTENT_MAX;

/// The extent ranges that a file range had when its map was read, and the fetches that deliver their bytes.
pub(crate) struct Batch {
    pub(super) range: Range<u64>,
    /// Sorted by file offset.
    entries: Vec<Entry>,
}

/// A [`Part`] without the extent's row.
struct Entry {
    at: u64,
    extent: ExtentId,
    within: Range<u32>,
    source: Source,
}

/// Identifies one of the ranges that a [`Call`] fetches.
#[derive(Clone)]
pub(crate) struct Source {
    call: Arc<Call>,
    index: usize,
}

/// Ranges that are fetched together. Their memory is released when no batch refers to them any more.
struct Call {
    ranges: Vec<Range<u32>>,
    fetched: OnceLock<Fetched>,
    ended: Notify,
    /// The bytes that readers have taken.
    used: AtomicU64,
}

struct Fetched {
    /// `None` for a range that failed.
    results: Vec<Option<Bytes>>,
    memory: Reservation,
}

/// A call that has not ended yet. If it is dropped, all its ranges fail.
pub(super) struct PendingCall {
    call: Arc<Call>,
    reads: Vec<(ExtentRow, Range<u32>)>,
    results: Vec<Option<Bytes>>,
    memory: Option<Reservation>,
}

impl Batch {
    /// Plans the calls that fetch `parts`. Reuses data that the `earlier` batches fetch, and leaves out parts
    /// that exceed the memory budget.
    pub(super) fn plan(
        range: Range<u64>,
        parts: Vec<Part>,
        earlier: &[Arc<Batch>],
        mut memory: Reservation,
    ) -> (Batch, Vec<PendingCall>) {
        let entry = |part: &Part, source: Source| Entry {
            at: part.at,
            extent: part.extent.id,
            within: part.within.clone(),
            source,
        };
        let reusable = longest_sources(earlier);
        let (mut entries, mut needed) = (Vec::with_capacity(parts.len()), Vec::with_capacity(parts.len()));
        for part in parts {
            match reusable.get(&part.extent.id).filter(|source| source.contains(&part.within)) {
                Some(source) => entries.push(entry(&part, Source::clone(source))),
                None => needed.push(part),
            }
        }
        let merged = merge(&needed);
        let (mut sources, mut calls) = (vec![None; merged.reads.len()], Vec::new());
        for group in group_into_calls(&merged.reads, &merged.read_of) {
            let reads: Vec<_> = group.iter().map(|read| merged.reads[*read].clone()).collect();
            let Some(memory) = memory.split(reads.iter().map(|(_, range)| footprint(range.len())).sum())
            else {
                break;
            };
            let pending = PendingCall::new(reads, memory);
            for (index, read) in group.into_iter().enumerate() {
                sources[read] = Some(Source { call: Arc::clone(&pending.call), index });
            }
            calls.push(pending);
        }
        let planned = needed.iter().zip(merged.read_of);
        entries.extend(planned.filter_map(|(part, read)| Some(entry(part, sources[read].clone()?))));
        entries.sort_by_key(|entry| entry.at);
        (Batch { range, entries }, calls)
    }

    /// The piece of `part`, from the file offset `from` on, that this batch contains. `None` if the file's
    /// map has changed there.
    pub(crate) fn find(&self, part: &Part, from: u64) -> Option<(Part, &Source)> {
        let entry = self.overlapping(&(from..part.end())).next()?;
        let found = part.clip(&(entry.at.max(from)..entry.end()))?;
        let offset = u64::from(entry.within.start) + (found.at - entry.at);
        let is_same = entry.extent == found.extent.id && offset == u64::from(found.within.start);
        is_same.then_some((found, &entry.source))
    }

    /// Whether some bytes of `range` are still being fetched.
    pub(super) fn is_pending(&self, range: &Range<u64>) -> bool {
        self.overlapping(range).any(|entry| entry.source.call.fetched.get().is_none())
    }

    fn overlapping(&self, range: &Range<u64>) -> impl Iterator<Item = &Entry> {
        let (first, end) = (self.entries.partition_point(|entry| entry.end() <= range.start), range.end);
        self.entries[first..].iter().take_while(move |entry| entry.at < end)
    }
}

/// For each extent, the longest range that these batches have fetched or are fetching.
fn longest_sources(batches: &[Arc<Batch>]) -> FxHashMap<ExtentId, &Source> {
    let mut longest = FxHashMap::default();
    let entries = batches.iter().flat_map(|batch| &batch.entries);
    for Entry { extent, source, .. } in entries.filter(|entry| !entry.source.has_failed()) {
        let known: &mut &Source = longest.entry(*extent).or_insert(source);
        if source.range().len() > known.range().len() {
            *known = source;
        }
    }
    longest
}

/// Groups the indexes of `reads` into calls, in the order in which the file first needs them. A span of a blob stays in one call,
/// which then needs one GET.
fn group_into_calls(reads: &[(ExtentRow, Range<u32>)], read_of_part: &[usize]) -> Vec<Vec<usize>> {
    let (mut calls, mut is_grouped) = (Vec::<Vec<usize>>::new(), vec![false; reads.len()]);
    // The last call and its size, for each span in the bucket and (under `None`) for the disks.
    let mut last = FxHashMap::default();
    for &read in read_of_part {
        if std::mem::replace(&mut is_grouped[read], true) {
            continue;
        }
        let (span, len) = (bucket_span(&reads[read].0), footprint(reads[read].1.len()));
        let (call, bytes) = last.entry(span).or_insert((calls.len(), 0));
        if span.is_none() && *bytes + len > CALL_BYTES {
            (*call, *bytes) = (calls.len(), 0);
        }
        if *call == calls.len() {
            calls.push(Vec::new());
        }
        calls[*call].push(read);
        *bytes += len;
    }
    calls
}

impl Entry {
    fn end(&self) -> u64 {
        self.at + self.within.len() as u64
    }
}

impl Source {
    /// Waits for the bytes of a part that [`Batch::find`] returned. `None` if they could not be fetched.
    pub(crate) async fn bytes(&self, part: &Part) -> Option<Bytes> {
        let fetched = loop {
            if let Some(fetched) = self.call.fetched.get() {
                break fetched;
            }
            // Register before checking again, so that the end of the call cannot be missed.
            let ended = self.call.ended.notified();
            if self.call.fetched.get().is_none() {
                ended.await;
            }
        };
        let bytes = fetched.results[self.index].as_ref()?.slice(part.place_in(self.range()));
        self.call.used.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Some(bytes)
    }

    fn range(&self) -> &Range<u32> {
        &self.call.ranges[self.index]
    }

    fn contains(&self, range: &Range<u32>) -> bool {
        self.range().start <= range.start && range.end <= self.range().end
    }

    fn has_failed(&self) -> bool {
        self.call.fetched.get().is_some_and(|fetched| fetched.results[self.index].is_none())
    }
}

impl PendingCall {
    fn new(reads: Vec<(ExtentRow, Range<u32>)>, memory: Reservation) -> PendingCall {
        let ranges = reads.iter().map(|(_, range)| range.clone()).collect();
        let call = Call { ranges, fetched: OnceLock::new(), ended: Notify::new(), used: AtomicU64::new(0) };
        PendingCall { call: Arc::new(call), results: vec![None; reads.len()], reads, memory: Some(memory) }
    }

    /// Makes one attempt. The read that needs a failed range retries it, and reports the error.
    pub(super) async fn run(mut self, volume: Arc<Volume>, access: Access) {
        let results = volume.extents.read_ranges_cached(&self.reads, access, Caching::Use).await;
        self.results = results.into_iter().map(Result::ok).collect();
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let Some(mut memory) = self.memory.take() else { return };
        let results = std::mem::take(&mut self.results);
        // Release the memory of failed ranges now: readers may keep this call for as long as a disk or the
        // bucket is unavailable.
        memory.resize(results.iter().flatten().map(|bytes| footprint(bytes.len())).sum());
        memory.account.pool.fetched.fetch_add(total(&results), Ordering::Relaxed);
        self.call.fetched.get_or_init(|| Fetched { results, memory });
        self.call.ended.notify_waiters();
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(Fetched { results, memory }) = self.fetched.get() {
            let unused = total(results).saturating_sub(self.used.load(Ordering::Relaxed));
            memory.account.pool.unused.fetch_add(unused, Ordering::Relaxed);
        }
    }
}

fn total(results: &[Option<Bytes>]) -> u64 {
    results.iter().flatten().map(|bytes| bytes.len() as u64).sum()
}

/// The memory that a range of this length takes. Data arrives in whole blocks, and a slice keeps all of them
/// allocated.
fn footprint(len: usize) -> u64 {
    (len as u64).next_multiple_of(BLOCK)
}

#[cfg(test)]
mod tests {
    use budget::Budget;
    use types::{Codec, GroupId, LayoutId, SessionId, VolumeId};

    use super::{BLOCK, Batch, ExtentId, ExtentRow, Part};
    use crate::read_ahead::memory::Pool;

    #[test]
    fn tiny_ranges_are_charged_as_whole_blocks() {
        let part = |counter: u64| {
            let extent = ExtentRow {
                id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
                group: GroupId(1),
                layout: LayoutId(0),
                codec: Codec::PLAIN,
                plain_len: 100,
                stored_len: 100,
                content_crc: 0,
                blob: None,
                packed: None,
            };
            Part { at: counter * 100, extent, within: 0..100 }
        };
        let pool = Pool::new(&Budget::alone(512 * BLOCK));
        let memory = pool.account().reserve(100_000).expect("room");
        let (batch, calls) = Batch::plan(0..100_000, (0..1000).map(part).collect(), &[], memory);
        assert_eq!((batch.entries.len(), calls.len(), pool.stats().held_bytes), (512, 2, 512 * BLOCK));
    }
}
