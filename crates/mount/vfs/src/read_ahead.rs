//! Read-ahead: fetches the data that sequential readers will need next.
//!
//! Every read is reported to [`ReadAhead::note`], which looks for *streams*: sequential readers, of which a
//! file can have several. Each stream has a window that says how far to fetch ahead. When the window has
//! room, a background task reads the file's map for the next range and fetches those extent ranges as a
//! *batch*. A later read takes its bytes from the batches that overlap it, and waits if they are still in
//! flight. Small files are fetched whole on their first read.
//!
//! A batch needs no invalidation. Extents never change, and every read compares the file's current map with
//! the extent ranges in the batch. Where the file has changed, the read fetches its own bytes.
//!
//! Read-ahead never reports an error and never waits for memory. What fails or exceeds the budget is left to
//! the read that needs it.
//!
//! | module | has |
//! |---|---|
//! | `readers` | the detection of streams among the reads of a file |
//! | `stream` | the window of a stream |
//! | `batch` | the calls that fetch a range, and their results |
//! | `memory` | the budget, and each stream's share |

mod batch;
mod memory;
mod readers;
mod stream;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use extents::{Access, bucket_span};
use namespace::{Answer, Query};
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle as Runtime;
use types::Ino;

pub(crate) use self::batch::Batch;
use self::memory::Pool;
pub use self::memory::ReadAheadStats;
#[cfg(test)]
pub(crate) use self::readers::IDLE;
use self::readers::Readers;
use self::stream::Order;
use crate::memory::Memory;
use crate::op::Handle;
use crate::read::{MemoryCache, Part};
use crate::volume::Volume;

const SHARDS: usize = 16;

/// The most files of a shard whose readers are remembered.
const FILES_MAX: usize = 256;

/// The most segments of a batch.
const SEGMENTS: u32 = 4096;

/// A file of at most this many bytes is fetched whole when its start is read.
const SMALL_FILE: u64 = 256 << 10;

/// How many small files may be fetched whole without any of them being read to its end.
const WHOLE_FILE_CREDITS: u32 = 128;

/// The properties of a read that matter for read-ahead.
pub(crate) struct Read {
    pub(crate) handle: Handle,
    /// The range to read. It ends at or before `size`.
    pub(crate) range: Range<u64>,
    /// The committed size of the file, or `u64::MAX` if that is unknown.
    pub(crate) size: u64,
    pub(crate) is_direct: bool,
    /// Whether the reader looks in the memory cache first, so that cached ranges need no read-ahead.
    pub(crate) uses_memory_cache: bool,
}

/// The read-ahead of one mount.
pub(crate) struct ReadAhead {
    shards: [Mutex<FxHashMap<Ino, Readers>>; SHARDS],
    pool: Arc<Pool>,
    pub(crate) memory_cache: MemoryCache,
    whole_file_credits: AtomicU32,
}

impl ReadAhead {
    pub(crate) fn new(memory: &Memory) -> Arc<ReadAhead> {
        Arc::new(ReadAhead {
            shards: std::array::from_fn(|_| Mutex::default()),
            pool: Pool::new(&memory.reads),
            memory_cache: MemoryCache::new(memory),
            whole_file_credits: AtomicU32::new(WHOLE_FILE_CREDITS),
        })
    }

    /// Takes note of a read, and starts to fetch what its reader will need next. Returns the batches that overlap the read, in
    /// the order of the file. Without a Tokio runtime, nothing is read ahead.
    pub(crate) async fn note(
        self: &Arc<Self>,
        volume: &Arc<Volume>,
        ino: Ino,
        read: &Read,
    ) -> Vec<Arc<Batch>> {
        let Range { start, end } = read.range;
        if start >= end || end > types::FILE_SIZE_MAX || (start == 0 && end == read.size) {
            return Vec::new();
        }
        let Ok(runtime) = Runtime::try_current() else { return Vec::new() };
        if read.size <= SMALL_FILE && !read.is_direct && self.should_fetch_whole(ino, read) {
            return Box::pin(self.fetch_whole(volume, ino, read)).await.into_iter().collect();
        }
        let (batches, order) = self.with_readers(ino, |readers| readers.note(read, &self.pool));
        if let Some(order) = order {
            volume.prefetch_map(ino, end);
            runtime.spawn(Arc::clone(self).fetch_batch(
                Arc::clone(volume),
                ino,
                order,
                read.uses_memory_cache,
            ));
        }
        batches
    }

    /// Drops the read-ahead data of a file handle that is being closed.
    pub(crate) fn close(&self, ino: Ino, handle: Handle) {
        let mut shard = self.shard(ino);
        if shard.get_mut(&ino).is_some_and(|readers| !readers.close(handle)) {
            shard.remove(&ino);
        }
    }

    /// Frees the read-ahead data of idle readers, and trims the memory cache. Call it once a second.
    pub(crate) fn trim(&self) {
        self.memory_cache.trim();
        let is_memory_short = self.pool.is_short();
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.retain(|_, readers| readers.tick(is_memory_short));
            if shard.is_empty() {
                shard.shrink_to_fit();
            }
        }
    }

    pub(crate) fn stats(&self) -> ReadAheadStats {
        self.pool.stats()
    }

    /// Whether to fetch a small file whole. Doing so costs a credit, and each small file that is read to its
    /// end earns two. So for a program that reads only file headers, the mount soon stops fetching whole
    /// files.
    fn should_fetch_whole(&self, ino: Ino, read: &Read) -> bool {
        let update = |change: fn(u32) -> Option<u32>| {
            self.whole_file_credits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok()
        };
        if read.range.end == read.size {
            update(|credits| Some(WHOLE_FILE_CREDITS.min(credits + 2)));
        }
        read.range.start == 0
            && !self.with_readers(ino, |readers| readers.has_start())
            && update(|credits| credits.checked_sub(1))
    }

    /// Fetches a small file in one call. The kernel would ask for it in up to four steps, each of which costs a round trip.
    async fn fetch_whole(&self, volume: &Arc<Volume>, ino: Ino, read: &Read) -> Option<Arc<Batch>> {
        let account = self.pool.account();
        let memory = account.reserve(read.size)?;
        let (parts, end) = parts_of(volume, ino, 0..read.size).await;
        let (batch, calls) = Batch::plan(0..end, self.to_fetch(parts, read.uses_memory_cache), &[], memory);
        let batch = Arc::new(batch);
        self.with_readers(ino, |readers| readers.add_whole(read, Arc::clone(&batch), account));
        for call in calls {
            call.run(Arc::clone(volume), Access::Random).await;
        }
        Some(batch)
    }

    /// Reads the map for a requested batch, hands the batch to its stream, and fetches it. No read waits for
    /// the map: until the stream has the batch, reads fetch their own bytes.
    async fn fetch_batch(self: Arc<Self>, volume: Arc<Volume>, ino: Ino, order: Order, skips_cached: bool) {
        let Order { range, reach, memory } = order;
        let account = Arc::clone(&memory.account);
        let (mut parts, mut end) = parts_of(&volume, ino, range.clone()).await;
        // The extents of one span of a bucket object share a GET only if they are in the same batch.
        if let Some(span) = parts.last().and_then(|last| bucket_span(&last.extent))
            && end < reach
        {
            let (more, _) = parts_of(&volume, ino, end..reach).await;
            for part in more.into_iter().take_while(|part| bucket_span(&part.extent) == Some(span)) {
                end = part.end();
                match parts.last_mut().filter(|last| last.is_continued_by(&part)) {
                    Some(last) => last.within.end = part.within.end,
                    None => parts.push(part),
                }
            }
        }
        let found = self.shard(ino).get_mut(&ino).and_then(|readers| {
            let range = readers.stream(&account)?.run.end.clamp(range.start, end)..end;
            Some((readers.reusable(&account, &range), range))
        });
        let Some((reusable, range)) = found else { return };
        let parts = parts.iter().filter_map(|part| part.clip(&range)).collect();
        let parts = self.to_fetch(parts, skips_cached);
        let (batch, calls) = Batch::plan(range, parts, &reusable, memory);
        drop(reusable);
        match self.shard(ino).get_mut(&ino).and_then(|readers| readers.stream(&account)) {
            Some(stream) => stream.receive(Arc::new(batch)),
            None => return,
        }
        // Separate tasks verify and decode in parallel. The reader needs the first call soonest, so that runs here.
        let mut calls = calls.into_iter().map(|call| call.run(Arc::clone(&volume), Access::Stream));
        let first = calls.next();
        calls.for_each(|call| drop(tokio::spawn(call)));
        if let Some(first) = first {
            first.await;
        }
    }

    fn to_fetch(&self, parts: Vec<Part>, skips_cached: bool) -> Vec<Part> {
        if skips_cached { self.memory_cache.missing(&parts) } else { parts }
    }

    fn with_readers<T>(&self, ino: Ino, work: impl FnOnce(&mut Readers) -> T) -> T {
        let mut shard = self.shard(ino);
        if shard.len() >= FILES_MAX && !shard.contains_key(&ino) {
            // Evict an eighth of the files at once, so that this sort is rare.
            let mut files: Vec<_> =
                shard.iter().map(|(ino, readers)| (readers.holds_memory(), !readers.idle, *ino)).collect();
            files.sort_unstable();
            files[..FILES_MAX / 8].iter().for_each(|(_, _, ino)| drop(shard.remove(ino)));
        }
        work(shard.entry(ino).or_default())
    }

    fn shard(&self, ino: Ino) -> MutexGuard<'_, FxHashMap<Ino, Readers>> {
        self.shards[ino.0 as usize % SHARDS].lock()
    }
}

/// The extent ranges of a file range, and the offset up to which that list is complete. After an error the
/// list is empty; a later read reports the error.
async fn parts_of(volume: &Volume, ino: Ino, range: Range<u64>) -> (Vec<Part>, u64) {
    let query = Query::Map { volume: volume.id(), ino, start: range.start, end: range.end, max: SEGMENTS };
    let Ok(Answer::Map { segments, attr, .. }) = volume.ask(query).await else {
        return (Vec::new(), range.end);
    };
    let end = match segments.last() {
        Some(last) if segments.len() == SEGMENTS as usize => range.end.min(last.start + last.len),
        _ => range.end,
    };
    let shown = range.start..end.min(attr.size);
    (segments.iter().filter_map(|segment| Part::of(segment, &shown)).collect(), end)
}
