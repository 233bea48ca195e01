//! The cache of file maps, which lets reads proceed without the metadata service. A file map says which
//! extent holds each range of a file.
//!
//! A cached map shows the file after all commands that have returned to their callers. It may be partial:
//! ranges are added by misses and prefetches, and removed by eviction. Lookups take only a shard's read lock,
//! never the client's `state`, which a command may hold while it waits for the service. These rules keep a
//! map current:
//!
//! - A commit, rewrite or write through the journal is an [`Edit`]. It is applied to the map when its reply
//!   arrives, in the journal's order and before its caller is woken.
//! - Any other change of content, and the loss of a lease, drops the file's map. A change of attributes alone
//!   updates the attributes that are cached with the map.
//! - A [`Fill`] is a query whose answer is to be cached. The answer may or may not include the edits that
//!   were in flight at the same time, so their ranges are left out. A fill is discarded if the file's map was
//!   dropped since it began.
//! - The service moves and frees extents without telling the mount. Extents never change, so an old row
//!   cannot yield wrong bytes. The read fails instead, and reports the row with [`Maps::note_outdated`].

mod edit;
mod misses;
mod pieces;
mod rows;
mod windows;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use budget::Share;
use namespace::{Answer, Attr, ExtentRow, MapSegment, Reply};
use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use types::{ExtentId, Ino};

pub(super) use self::edit::Edit;
use self::misses::Misses;
use self::pieces::Pieces;
use super::cache::Seq;

const SHARDS: usize = 16;

/// The memory that a file takes beside its pieces and inline bytes, mostly for the first node of its B-tree.
const FILE_BYTES: u64 = 1_536;

/// Eviction shrinks the cache to this many eighths of its budget.
const KEEP_EIGHTHS: u64 = 7;

/// The size of a sequential reader's first and largest map prefetch, in segments. The size doubles with each
/// prefetch.
const AHEAD_MIN: u32 = 256;
const AHEAD_MAX: u32 = 4_096;

/// The most outdated rows that are collected before their segments are removed.
const OUTDATED_MAX: usize = 4_096;

/// Cached segments whose data is only in the bucket are dropped once in this many calls of [`Maps::trim`].
/// Reads from the bucket still succeed after an extent has returned to the disks, so the mount would
/// otherwise never notice the faster copy.
const OFFLOADED_TRIMS: u64 = 60;

/// The first `max` segments that touch a range of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MapRange {
    pub(super) ino: Ino,
    pub(super) range: Range<u64>,
    pub(super) max: u32,
}

impl MapRange {
    /// The segments of this range among `segments`, which answer `fetched`. `None` if they do not cover it.
    pub(super) fn select(&self, fetched: &MapRange, segments: &[MapSegment]) -> Option<Vec<MapSegment>> {
        Pieces::from_answer(&fetched.range, fetched.max, segments).segments(&self.range, self.max)
    }
}

/// A part of a file map that a sequential reader will need. The file gets no other prefetch until this is
/// dropped.
#[derive(Debug)]
pub struct Prefetch {
    pub(super) range: MapRange,
    _running: Arc<()>,
}

/// A map query in flight whose answer is to be cached.
pub(super) struct Fill<'a> {
    maps: &'a Maps,
    ino: Ino,
    id: u64,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Maps {
    shards: [Shard; SHARDS],
    /// The edits that await the service's reply, in journal order.
    pending: Mutex<VecDeque<(Seq, Edit)>>,
    /// Extent rows that reads have found outdated, and that cached segments may still contain.
    outdated: RwLock<FxHashMap<ExtentId, ExtentRow>>,
    has_outdated: AtomicBool,
    share: Mutex<Share>,
    bytes: AtomicU64,
    /// Counts fills. It also serves as the LRU clock, so that a lookup seldom writes to shared memory.
    clock: AtomicU64,
    trims: AtomicU64,
}

/// Aligned so that the locks of two shards are not in one cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(RwLock<FxHashMap<Ino, File>>);

#[derive(Debug, Default)]
struct File {
    attr: Option<Attr>,
    /// As in [`Answer::Map`]; `None` until the first fill has ended.
    prefix: Option<Vec<u8>>,
    pieces: Pieces,
    misses: Misses,
    /// The fills in flight, each with the file ranges that concurrent edits change.
    fills: Vec<(u64, Vec<Range<u64>>)>,
    used: AtomicU64,
    /// The size of the last prefetch, in segments.
    ahead: u32,
    prefetch: Weak<()>,
}

impl File {
    fn bytes(&self) -> u64 {
        FILE_BYTES + self.prefix.as_ref().map_or(0, Vec::len) as u64 + self.pieces.bytes()
    }

    /// The range to prefetch for a sequential reader at `offset`, if less than half a prefetch is cached
    /// ahead of it.
    fn next_prefetch(&self, ino: Ino, offset: u64) -> Option<MapRange> {
        let size = self.attr.filter(|_| self.prefix.is_some() && self.prefetch.strong_count() == 0)?.size;
        let max = (self.ahead * 2).clamp(AHEAD_MIN, AHEAD_MAX);
        let start = self.pieces.first_unknown(&(offset..size), max / 2)?;
        Some(MapRange { ino, range: start..u64::MAX, max })
    }
}

impl Maps {
    pub(super) fn new(share: Share) -> Maps {
        Maps {
            shards: Default::default(),
            pending: Mutex::default(),
            outdated: RwLock::default(),
            has_outdated: AtomicBool::new(false),
            share: Mutex::new(share),
            bytes: AtomicU64::new(0),
            clock: AtomicU64::new(0),
            trims: AtomicU64::new(0),
        }
    }

    /// The answer to a query, if all of it is cached. On a shared mount the caller must have checked the lease.
    pub(super) fn lookup(&self, wanted: &MapRange) -> Option<Answer> {
        let files = self.shard(wanted.ino).read();
        let file = files.get(&wanted.ino)?;
        let segments = file.pieces.segments(&wanted.range, wanted.max)?;
        if self.has_outdated.load(Relaxed) {
            let outdated = self.outdated.read();
            let mut rows = segments.iter().filter_map(|segment| segment.data.as_ref());
            if rows.any(|(row, _)| outdated.get(&row.id) == Some(row)) {
                return None;
            }
        }
        let now = self.clock.load(Relaxed);
        if file.used.load(Relaxed) != now {
            file.used.store(now, Relaxed);
        }
        Some(Answer::Map { prefix: file.prefix.clone()?, segments, attr: file.attr? })
    }

    pub(super) fn contains(&self, ino: Ino) -> bool {
        self.shard(ino).read().contains_key(&ino)
    }

    /// What to fetch for a stream at `offset` of a file whose map is partly cached.
    pub(super) fn begin_prefetch(&self, ino: Ino, offset: u64) -> Option<Prefetch> {
        let (mut range, piece_bytes) = {
            let files = self.shard(ino).read();
            let file = files.get(&ino)?;
            (file.next_prefetch(ino, offset)?, file.pieces.bytes() / file.pieces.len().max(1) as u64)
        };
        // More would evict the segments that other streams are about to use.
        if self.share.lock().room() < 8 * u64::from(range.max) * piece_bytes {
            range.max /= 2;
        }
        let running = Arc::new(());
        let is_first = self.update(ino, |file| {
            let is_first = file.prefetch.strong_count() == 0;
            if is_first {
                (file.ahead, file.prefetch) = (range.max, Arc::downgrade(&running));
            }
            is_first
        })?;
        is_first.then_some(Prefetch { range, _running: running })
    }

    /// Registers a fill. Call this before the query is sent, while no command can enter the journal. `attr`
    /// is the file's current attributes; if it is `None`, the query must wait for all commands that have
    /// changed them.
    pub(super) fn begin_fill(&self, ino: Ino, attr: Option<Attr>) -> Fill<'_> {
        let edited = {
            let pending = self.pending.lock();
            pending.iter().filter(|(_, edit)| edit.ino == ino).flat_map(|(_, edit)| edit.ranges()).collect()
        };
        let id = self.clock.fetch_add(1, Relaxed) + 1;
        let mut files = self.shard(ino).write();
        let file = files.entry(ino).or_insert_with(|| {
            self.bytes.fetch_add(FILE_BYTES, Relaxed);
            File::default()
        });
        file.attr = file.attr.or(attr);
        file.fills.push((id, edited));
        file.used.store(id, Relaxed);
        Fill { maps: self, ino, id }
    }

    /// Notes an edit that is about to enter the journal at `seq`.
    pub(super) fn submit(&self, seq: Seq, edit: Edit) {
        self.update(edit.ino, |file| {
            file.fills.iter_mut().for_each(|(_, edited)| edited.extend(edit.ranges()));
            // Drop the range now. Otherwise a reader could get the new bytes from the service, and a later
            // reader the old bytes from this cache.
            if edit.is_visible {
                edit.ranges().for_each(|range| file.pieces.forget(&range));
            }
        });
        self.pending.lock().push_back((seq, edit));
    }

    /// Applies the reply to the command at `seq`. Call it for each reply, in order.
    pub(super) fn complete(&self, seq: Seq, reply: &Reply) {
        let Some((_, edit)) = self.pending.lock().pop_front_if(|(first, _)| *first == seq) else { return };
        let is_applied = self.update(edit.ino, |file| {
            let keeps_prefix = !edit.touches_first_block() || file.prefix.as_ref().is_some_and(Vec::is_empty);
            if keeps_prefix {
                edit.apply(reply, &mut file.pieces, &mut file.attr);
            }
            keeps_prefix
        });
        match is_applied {
            Some(true) => self.evict(),
            Some(false) => self.forget(edit.ino),
            None => {}
        }
    }

    /// Updates a file's cached attributes after a change that did not affect its content.
    pub(super) fn set_attr(&self, ino: Ino, attr: Attr) {
        self.update(ino, |file| file.attr = Some(attr));
    }

    pub(super) fn forget(&self, ino: Ino) {
        self.remove_if(ino, |_| true);
    }

    pub(super) fn forget_all(&self) {
        for shard in &self.shards {
            let files = std::mem::take(&mut *shard.0.write());
            self.bytes.fetch_sub(files.values().map(File::bytes).sum(), Relaxed);
        }
    }

    /// Notes that an extent was freed, or no longer has this row. Lookups that would return the row miss from now on.
    ///
    /// There is no index from an extent to its segments, so the segments are removed later, for many rows in
    /// one pass.
    pub(super) fn note_outdated(&self, row: &ExtentRow) {
        if self.outdated.read().len() >= OUTDATED_MAX {
            self.sweep(false);
        }
        let mut outdated = self.outdated.write();
        outdated.insert(row.id, *row);
        self.has_outdated.store(true, Relaxed);
    }

    /// Removes outdated segments, and frees memory that other caches need. Call it about once a second.
    pub(super) fn trim(&self) {
        let ends_period = (self.trims.fetch_add(1, Relaxed) + 1).is_multiple_of(OFFLOADED_TRIMS);
        if ends_period || self.has_outdated.load(Relaxed) {
            self.sweep(ends_period);
        }
        self.evict();
    }

    fn sweep(&self, includes_offloaded: bool) {
        let outdated = {
            let mut outdated = self.outdated.write();
            self.has_outdated.store(false, Relaxed);
            std::mem::take(&mut *outdated)
        };
        let is_swept =
            |row: &ExtentRow| outdated.get(&row.id) == Some(row) || includes_offloaded && row.is_offloaded();
        for shard in &self.shards {
            for file in shard.0.write().values_mut() {
                self.account(file, |file| file.pieces.forget_extents(is_swept));
            }
        }
    }

    /// If the cache exceeds its budget, evicts the least recently used file maps. The last map is evicted
    /// only as far as needed.
    fn evict(&self) {
        let mut share = self.share.lock();
        if self.bytes.load(Relaxed) > share.room() {
            let mut files = Vec::new();
            for shard in &self.shards {
                files.extend(shard.0.read().iter().map(|(ino, file)| (file.used.load(Relaxed), *ino)));
            }
            files.sort_unstable();
            let kept = share.room() / 8 * KEEP_EIGHTHS;
            for (_, ino) in files {
                let excess = self.bytes.load(Relaxed).saturating_sub(kept);
                if excess == 0 {
                    break;
                }
                self.update(ino, |file| {
                    file.pieces.forget_first(excess);
                    file.misses.note_eviction();
                });
                self.remove_if(ino, |file| file.pieces.len() == 0);
            }
        }
        share.hold(self.bytes.load(Relaxed));
    }

    /// Changes a file, if it is cached.
    fn update<T>(&self, ino: Ino, change: impl FnOnce(&mut File) -> T) -> Option<T> {
        self.shard(ino).write().get_mut(&ino).map(|file| self.account(file, change))
    }

    fn account<T>(&self, file: &mut File, change: impl FnOnce(&mut File) -> T) -> T {
        let before = file.bytes();
        let result = change(file);
        // The sum wraps, so this also subtracts.
        self.bytes.fetch_add(file.bytes().wrapping_sub(before), Relaxed);
        result
    }

    fn remove_if(&self, ino: Ino, condition: impl FnOnce(&File) -> bool) {
        let mut files = self.shard(ino).write();
        if files.get(&ino).is_some_and(condition)
            && let Some(file) = files.remove(&ino)
        {
            // Freeing a long map is slow, so release the shard's lock first.
            drop(files);
            self.bytes.fetch_sub(file.bytes(), Relaxed);
        }
    }

    fn shard(&self, ino: Ino) -> &RwLock<FxHashMap<Ino, File>> {
        &self.shards[ino.0 as usize % SHARDS].0
    }
}

impl Fill<'_> {
    /// The range to fetch for a read that has missed `wanted`.
    pub(super) fn widen(&self, wanted: &MapRange) -> MapRange {
        let files = self.maps.shard(self.ino).read();
        files.get(&self.ino).map_or_else(|| wanted.clone(), |file| file.misses.widen(wanted))
    }

    /// Caches the service's answer to `fetched`.
    pub(super) fn finish(self, fetched: &MapRange, answer: &Answer) {
        let Answer::Map { prefix, segments, attr } = answer else { return };
        let mut pieces = Pieces::from_answer(&fetched.range, fetched.max, segments);
        self.maps.update(self.ino, |file| {
            let Some((_, edited)) = file.fills.iter().find(|(id, _)| *id == self.id) else { return };
            edited.iter().for_each(|range| pieces.forget(range));
            file.pieces.merge(&pieces);
            file.misses.note_answer(&fetched.range, segments);
            file.attr.get_or_insert(*attr);
            file.prefix.get_or_insert_with(|| prefix.clone());
        });
        self.maps.evict();
    }
}

impl Drop for Fill<'_> {
    fn drop(&mut self) {
        self.maps.update(self.ino, |file| file.fills.retain(|(id, _)| *id != self.id));
        self.maps.remove_if(self.ino, |file| file.prefix.is_none() && file.fills.is_empty());
    }
}
