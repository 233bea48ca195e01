//! An in-memory cache of extent ranges, for the reads of a shared mount that bypass the kernel's page cache.
//!
//! The kernel cannot cache a descriptor that may write, because it would fill pages before the engine has checked the
//! lease. A database would then fetch a page again for every lookup.
//!
//! The cache needs no invalidation and no lease. Extents never change, and every read first finds its extent ranges in
//! the file's current map. Eviction uses the CLOCK algorithm, so a hit takes only a read lock.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

use budget::Share;
use device::Bytes;
use parking_lot::RwLock;
use types::ExtentId;

use super::fetch::Placed;
use super::parts::Part;
use crate::memory::Memory;

/// Longer reads bypass the cache. They gain little from it, and would evict many small ranges.
pub(super) const READ_MAX: u32 = 128 << 10;

/// The memory that an entry takes beside its data: its keys, a half-empty B-tree slot and a reference count.
const ENTRY_BYTES: u64 = 256;

/// After this many seconds without a read, the cache returns its memory to read-ahead.
const IDLE: u32 = 300;

/// An extent and an offset in its plaintext.
type Key = (ExtentId, u32);

/// What a mount's memory cache has done since the engine started, and its size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryCacheStats {
    /// Lookups that found all their extent ranges.
    pub hits: u64,
    /// Lookups that left something to fetch.
    pub misses: u64,
    /// The memory that the cache holds.
    pub bytes: u64,
}

/// See the module.
pub(crate) struct MemoryCache {
    state: RwLock<State>,
    /// Seconds since the last read.
    idle: AtomicU32,
    hits: AtomicU64,
    misses: AtomicU64,
}

struct State {
    /// Entries may overlap. A lookup considers only the last one that begins at or before its offset.
    entries: BTreeMap<Key, Entry>,
    /// The keys of all entries, beginning with the next candidate for eviction.
    clock: VecDeque<Key>,
    bytes: u64,
    /// The same bytes count against [`Memory::reads`] and [`Memory::cached_reads`].
    shares: [Share; 2],
}

struct Entry {
    data: Bytes,
    is_referenced: AtomicBool,
}

impl Entry {
    fn bytes(&self) -> u64 {
        ENTRY_BYTES + self.data.len() as u64
    }
}

impl MemoryCache {
    pub(crate) fn new(memory: &Memory) -> MemoryCache {
        let shares = [memory.reads.join(), memory.cached_reads.join()];
        let state = State { entries: BTreeMap::new(), clock: VecDeque::new(), bytes: 0, shares };
        let (idle, hits, misses) = Default::default();
        MemoryCache { state: RwLock::new(state), idle, hits, misses }
    }

    pub(crate) fn stats(&self) -> MemoryCacheStats {
        let (hits, misses) = (self.hits.load(Relaxed), self.misses.load(Relaxed));
        MemoryCacheStats { hits, misses, bytes: self.state.read().bytes }
    }

    /// Divides the parts of a read into the bytes that are cached, and the pieces that are not.
    pub(super) fn lookup(&self, parts: &[Part]) -> (Vec<Placed>, Vec<Part>) {
        if self.idle.load(Relaxed) != 0 {
            self.idle.store(0, Relaxed);
        }
        let mut hits = Vec::new();
        let misses = self.state.read().split(parts, |hit, start, entry| {
            if !entry.is_referenced.load(Relaxed) {
                entry.is_referenced.store(true, Relaxed);
            }
            hits.push((hit.at, entry.data.slice(hit.place_in(&(start..hit.within.end)))));
        });
        if !misses.is_empty() {
            self.misses.fetch_add(1, Relaxed);
        } else if !hits.is_empty() {
            self.hits.fetch_add(1, Relaxed);
        }
        (hits, misses)
    }

    /// The pieces of `parts` that are not cached.
    pub(crate) fn missing(&self, parts: &[Part]) -> Vec<Part> {
        self.state.read().split(parts, |_, _, _| {})
    }

    /// Adds the bytes that were fetched for `parts`. Both are in the order of the file.
    pub(super) fn insert(&self, parts: &[Part], fetched: &[Placed]) {
        for (at, bytes) in fetched {
            let Some(part) = parts.get(parts.partition_point(|part| part.end() <= *at)) else { continue };
            let Some(piece) = part.clip(&(*at..u64::MAX)) else { continue };
            debug_assert!(
                piece.at == *at && bytes.len() <= piece.within.len(),
                "the bytes belong to one part"
            );
            // A slice would keep the whole buffer of its call allocated.
            let entry = Entry { data: Bytes::copy_from_slice(bytes), is_referenced: AtomicBool::new(false) };
            self.state.write().insert((piece.extent.id, piece.within.start), entry);
        }
    }

    /// Frees the memory that others need, and all of it if the cache is idle. Call it once a second.
    pub(crate) fn trim(&self) {
        let mut state = self.state.write();
        if self.idle.fetch_add(1, Relaxed) == IDLE {
            (state.entries, state.clock, state.bytes) = Default::default();
        }
        state.evict();
    }
}

impl State {
    /// Returns the pieces of `parts` that no entry has. Calls `on_hit` for each other piece, with its entry and the
    /// offset of that entry in the extent.
    fn split(&self, parts: &[Part], mut on_hit: impl FnMut(Part, u32, &Entry)) -> Vec<Part> {
        let mut misses = Vec::new();
        for part in parts {
            let (id, within, mut at) = (part.extent.id, &part.within, part.at);
            let in_file = |offset: u32| part.at + u64::from(offset.saturating_sub(within.start));
            let before = self.entries.range((id, 0)..=(id, within.start)).next_back();
            let first = before.map_or(within.start, |((_, start), _)| *start);
            for ((_, start), entry) in self.entries.range((id, first)..(id, within.end)) {
                let cached = at.max(in_file(*start))..in_file(start + entry.data.len() as u32);
                if let Some(hit) = part.clip(&cached) {
                    misses.extend(part.clip(&(at..hit.at)));
                    at = hit.end();
                    on_hit(hit, *start, entry);
                }
            }
            misses.extend(part.clip(&(at..u64::MAX)));
        }
        misses
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.bytes += entry.bytes();
        match self.entries.insert(key, entry) {
            Some(replaced) => self.bytes -= replaced.bytes(),
            None => self.clock.push_back(key),
        }
        self.evict();
    }

    fn evict(&mut self) {
        let room = self.shares.iter().map(Share::room).min().unwrap_or(0);
        while self.bytes > room
            && let Some(key) = self.clock.pop_front()
        {
            if self.entries.get(&key).is_some_and(|entry| entry.is_referenced.swap(false, Relaxed)) {
                self.clock.push_back(key);
            } else if let Some(entry) = self.entries.remove(&key) {
                self.bytes -= entry.bytes();
            }
        }
        let bytes = self.bytes;
        self.shares.iter_mut().for_each(|share| share.hold(bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use budget::Budget;
    use namespace::ExtentRow;
    use proptest::prelude::{prop, proptest};
    use types::{Codec, GroupId, LayoutId, SessionId, VolumeId};

    use super::{Bytes, ENTRY_BYTES, ExtentId, IDLE, Memory, MemoryCache, MemoryCacheStats, Part};

    const PAGE: u32 = 4096;

    fn part(counter: u64, at: u64, within: Range<u32>) -> Part {
        let extent = ExtentRow {
            id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
            group: GroupId(1),
            layout: LayoutId(0),
            codec: Codec::PLAIN,
            plain_len: 1 << 20,
            stored_len: 1 << 20,
            content_crc: 0,
            blob: None,
            packed: None,
        };
        Part { at, extent, within }
    }

    fn content(part: &Part) -> Vec<u8> {
        part.within.clone().map(|offset| (u64::from(offset) + 85 * part.extent.id.counter) as u8).collect()
    }

    /// Reads a part through the cache, checks its bytes, and returns how many were fetched.
    fn read(cache: &MemoryCache, part: &Part) -> usize {
        let (mut placed, misses) = cache.lookup(std::slice::from_ref(part));
        let fetched: Vec<_> = misses.iter().map(|miss| (miss.at, Bytes::from(content(miss)))).collect();
        cache.insert(&misses, &fetched);
        placed.extend(fetched);
        placed.sort_by_key(|(at, _)| *at);
        let mut bytes = Vec::new();
        for (at, piece) in placed {
            assert_eq!(at, part.at + bytes.len() as u64);
            bytes.extend_from_slice(&piece);
        }
        assert!(bytes == content(part), "wrong bytes for {:?}", part.within);
        misses.iter().map(|miss| miss.within.len()).sum()
    }

    fn page(number: u32) -> Part {
        part(1, 0, number * PAGE..(number + 1) * PAGE)
    }

    #[test]
    fn a_scan_keeps_the_hot_pages_and_the_budget_and_an_idle_cache_is_freed() {
        let room = 10 * (u64::from(PAGE) + ENTRY_BYTES);
        let memory = Memory { cached_reads: Budget::alone(room), ..Memory::default() };
        let (cache, read_ahead) = (MemoryCache::new(&memory), memory.reads.join());
        let unshared = read_ahead.room();
        assert_eq!(read(&cache, &page(0)), PAGE as usize);
        for number in 1..200 {
            assert_eq!((read(&cache, &page(number)), read(&cache, &page(0))), (PAGE as usize, 0));
        }
        // A hole or inline data is neither a hit nor a miss.
        cache.lookup(&[]);
        assert_eq!(cache.stats(), MemoryCacheStats { hits: 199, misses: 200, bytes: room });
        assert!(read_ahead.room() < unshared);
        (0..IDLE).for_each(|_| cache.trim());
        assert_eq!(cache.state.read().bytes, room);
        cache.trim();
        assert_eq!((read_ahead.room(), read(&cache, &page(0))), (unshared, PAGE as usize));
    }

    proptest! {
        #[test]
        fn overlapping_reads_get_their_bytes_and_fetch_each_byte_once(
            reads in prop::collection::vec((0_u64..3, 0_u64..1000, 0_u32..200, 1_u32..50), 1..60),
        ) {
            let (cache, mut fetched) = (MemoryCache::new(&Memory::default()), 0);
            let mut needed = std::collections::BTreeSet::new();
            for (extent, at, start, len) in reads {
                fetched += read(&cache, &part(extent, at, start..start + len));
                needed.extend((start..start + len).map(|offset| (extent, offset)));
            }
            assert_eq!(fetched, needed.len());
        }
    }
}
