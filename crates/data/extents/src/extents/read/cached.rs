//! Reads through the node's read cache, and warms it.
//!
//! A read that fetches a whole extent offers it to the cache. A partial read fetches only its own bytes; if the extent has missed
//! before and the cache would admit it, the whole extent is fetched in the background, within the [`FillLimit`].

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use device::Bytes;
use extent_cache::{ExtentCache, Key, PendingRead, VolumeCache, VolumeStats, WarmOutcome};
use futures_util::future::{BoxFuture, join, join_all};
use namespace::ExtentRow;
use parking_lot::Mutex;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Semaphore;
use types::{ExtentId, VolumeOptions};

use super::{CurrentRow, Delivery, frames_of, stored_of};
use crate::{Access, Extents, ReadExtentError};

/// The most extents that a mount fetches in the background at once, and the most that wait for that.
const FETCHES_MAX: usize = 4;
const WAITING_MAX: usize = 1_024;

/// How a read uses the read cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caching {
    /// It takes what is cached, and its misses fill the cache. For applications.
    Use,
    /// It takes what is cached, and adds nothing. For readers that keep their own copy.
    HitsOnly,
    /// It reads the disks or the bucket. For readers that must see what those hold.
    Bypass,
}

impl Caching {
    fn delivery(self) -> Delivery {
        if self == Caching::Use { Delivery::DecodedAndCached } else { Delivery::Decoded }
    }
}

/// Holds the background fetches of a mount to its volume's limits.
pub trait FillLimit: Send + Sync {
    /// Resolves when an extent of so many stored bytes is paid for.
    fn pay_for_fill(self: Arc<Self>, bytes: u64) -> BoxFuture<'static, ()>;
}

/// A mount's part of the read cache.
pub(in crate::extents) struct ReadCache {
    volume: VolumeCache,
    /// The volume's option `readCache`.
    is_on: AtomicBool,
    is_bucket_only: bool,
    /// The extents that are being fetched in the background, or wait for a turn.
    fetching: Mutex<HashSet<ExtentId>>,
    turns: Arc<Semaphore>,
    limit: Mutex<Option<Arc<dyn FillLimit>>>,
    /// A lock for each extent that is being warmed, so that the files which share it fetch it once.
    warming: Mutex<HashMap<ExtentId, Weak<Semaphore>>>,
}

impl ReadCache {
    fn warming_lock(&self, id: ExtentId) -> Arc<Semaphore> {
        let mut warming = self.warming.lock();
        warming.retain(|_, lock| lock.strong_count() > 0);
        let lock = warming.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(1)));
        warming.insert(id, Arc::downgrade(&lock));
        lock
    }
}

fn key(row: &ExtentRow) -> Key {
    Key {
        id: row.packed.map_or(row.id, |packed| packed.carrier),
        len: row.stored_len,
        content_crc: row.content_crc,
    }
}

impl Extents {
    /// Lets [`Extents::read_cached`] use this cache, if the volume's options allow it. The volume counts as mounted until
    /// this is dropped.
    pub fn with_cache(self, cache: Option<&ExtentCache>) -> Extents {
        let cache = cache.map(|cache| ReadCache {
            volume: cache.mount(self.volume),
            is_on: AtomicBool::new(true),
            is_bucket_only: cache.config().is_bucket_only,
            fetching: Mutex::default(),
            turns: Arc::new(Semaphore::new(FETCHES_MAX)),
            limit: Mutex::default(),
            warming: Mutex::default(),
        });
        let extents = Extents { cache, ..self };
        extents.follow_cache_option(&extents.followed.borrow().options);
        extents
    }

    /// Makes each further background fetch for the cache wait for `limit`.
    pub fn limit_fills(&self, limit: Arc<dyn FillLimit>) {
        if let Some(cache) = &self.cache {
            *cache.limit.lock() = Some(limit);
        }
    }

    /// A volume that is kept out of the cache also loses what it has there.
    pub(in crate::extents) fn follow_cache_option(&self, options: &VolumeOptions) {
        let is_on = options.uses_read_cache();
        if let Some(cache) = &self.cache
            && cache.is_on.swap(is_on, Ordering::Relaxed)
            && !is_on
        {
            cache.volume.clear();
        }
    }

    /// Whether there is a read cache, and the volume uses it.
    pub fn uses_cache(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.is_on.load(Ordering::Relaxed))
    }

    /// The volume's counters, if there is a read cache.
    pub fn cache_stats(&self) -> Option<VolumeStats> {
        self.cache.as_ref().map(|cache| cache.volume.stats())
    }

    /// The cache, if this extent belongs in it.
    fn cache_for(&self, row: &ExtentRow) -> Option<&ReadCache> {
        self.cache.as_ref().filter(|cache| self.uses_cache() && (!cache.is_bucket_only || row.is_offloaded()))
    }

    /// As [`Extents::read_following`], through the read cache. Any problem with the cache is only a miss.
    pub async fn read_cached<F: Future<Output = CurrentRow>>(
        self: &Arc<Self>,
        row: &ExtentRow,
        range: Range<u32>,
        caching: Caching,
        current_row: impl Fn() -> F,
    ) -> Result<Bytes, ReadExtentError> {
        if let Some(pending) = self.look_up(row, &range, caching)
            && let Some(bytes) = self.finish_hit(pending, row, &range, caching).await
        {
            return Ok(bytes);
        }
        self.read_following_as(row, range, caching.delivery(), current_row).await
    }

    /// As [`Extents::read_ranges`], through the read cache. The hits and the misses are read at the same time.
    pub async fn read_ranges_cached(
        self: &Arc<Self>,
        ranges: &[(ExtentRow, Range<u32>)],
        access: Access,
        caching: Caching,
    ) -> Vec<Result<Bytes, ReadExtentError>> {
        if caching == Caching::Bypass || !self.uses_cache() {
            return self.read_ranges(ranges, access).await;
        }
        let (mut hits, mut missed) = (Vec::new(), Vec::new());
        for (at, (row, range)) in ranges.iter().enumerate() {
            match self.look_up(row, range, caching) {
                Some(pending) => {
                    hits.push(async move { (at, self.finish_hit(pending, row, range, caching).await) })
                }
                None => missed.push(at),
            }
        }
        let (hits, mut results) = join(join_all(hits), self.read_some(ranges, missed, access, caching)).await;
        let mut failed = Vec::new();
        for (at, hit) in hits {
            match hit {
                Some(bytes) => results.push((at, Ok(bytes))),
                None => failed.push(at),
            }
        }
        results.extend(self.read_some(ranges, failed, access, caching).await);
        results.sort_unstable_by_key(|(at, _)| *at);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Reads the ranges at these positions from the disks or the bucket.
    async fn read_some(
        &self,
        ranges: &[(ExtentRow, Range<u32>)],
        positions: Vec<usize>,
        access: Access,
        caching: Caching,
    ) -> Vec<(usize, Result<Bytes, ReadExtentError>)> {
        if positions.is_empty() {
            return Vec::new();
        }
        let some: Vec<_> = positions.iter().map(|at| ranges[*at].clone()).collect();
        let results = Box::pin(self.read_ranges_as(&some, access, caching.delivery())).await;
        positions.into_iter().zip(results).collect()
    }

    /// Begins to read a range from the cache, or records a miss.
    fn look_up<'a>(
        self: &'a Arc<Self>,
        row: &ExtentRow,
        range: &Range<u32>,
        caching: Caching,
    ) -> Option<PendingRead<'a>> {
        let cache = self.cache_for(row).filter(|_| caching != Caching::Bypass && !range.is_empty())?;
        let pending = cache.volume.read(&key(row), stored_of(row, &frames_of(row, range).ok()?, range));
        if pending.is_none() {
            self.note_miss(row, range, caching);
        }
        pending
    }

    /// Waits for the stored bytes from the cache and decodes them, or records a miss.
    async fn finish_hit(
        self: &Arc<Self>,
        pending: PendingRead<'_>,
        row: &ExtentRow,
        range: &Range<u32>,
        caching: Caching,
    ) -> Option<Bytes> {
        if let Some(stored) = pending.finish().await {
            match self.decode(row, &frames_of(row, range).ok()?, range, stored) {
                Ok(bytes) => return Some(bytes),
                Err(unread) if unread.error.is_permanent() => self.cache_for(row)?.volume.reject(&key(row)),
                Err(_) => {}
            }
        }
        self.note_miss(row, range, caching);
        None
    }

    fn note_miss(self: &Arc<Self>, row: &ExtentRow, range: &Range<u32>, caching: Caching) {
        let (Some(cache), Ok(frames), Caching::Use) = (self.cache_for(row), frames_of(row, range), caching)
        else {
            return;
        };
        // Small files share frames. By their stored ranges, one pass over them would look like several.
        let scaled = |at: u32| (u64::from(at) * u64::from(row.stored_len) / u64::from(row.plain_len)) as u32;
        let stored = stored_of(row, &frames, range);
        let (bytes, own) =
            (stored.len(), scaled(range.start)..scaled(range.end).max(scaled(range.start) + 1));
        let part = if row.packed.is_some() { stored } else { own };
        let has_missed_before = cache.volume.note_miss(&key(row), bytes, &part);
        if has_missed_before && bytes < row.stored_len as usize && cache.volume.wants(&key(row)) {
            self.fetch_later(cache, row.holder());
        }
    }

    /// The cache, if it would admit this extent now.
    fn cache_wanting(&self, row: &ExtentRow) -> Option<&ReadCache> {
        self.cache_for(row).filter(|cache| cache.volume.wants(&key(row)))
    }

    /// Fetches a whole extent for the cache, with one attempt.
    fn fetch_later(self: &Arc<Self>, cache: &ReadCache, row: ExtentRow) {
        let (Ok(runtime), mut fetching) = (Runtime::try_current(), cache.fetching.lock()) else { return };
        if fetching.len() >= WAITING_MAX || !fetching.insert(row.id) {
            return;
        }
        drop(fetching);
        let (extents, turns) = (Arc::downgrade(self), Arc::clone(&cache.turns));
        let limit = cache.limit.lock().clone();
        runtime.spawn(async move {
            let _turn = turns.acquire().await;
            // The wait for the limit may be long, and must not keep the mount's extents alive.
            let is_wanted = extents.upgrade().is_some_and(|extents| extents.cache_wanting(&row).is_some());
            if is_wanted && let Some(limit) = limit {
                limit.pay_for_fill(row.stored_len.into()).await;
            }
            let Some(extents) = extents.upgrade() else { return };
            if is_wanted && let Some(cache) = extents.cache_wanting(&row) {
                let (groups, all) = (extents.placement.groups(), 0..row.plain_len);
                let read = extents.read_now(&groups, &row, &all, Access::Stream, Delivery::Stored);
                if let Ok(stored) = read.await {
                    cache.volume.note_fetch(stored.len());
                    extents.offer(&row, &stored);
                }
            }
            if let Some(cache) = &extents.cache {
                cache.fetching.lock().remove(&row.id);
            }
        });
    }

    /// Offers stored bytes to the cache, if they are the whole extent.
    pub(super) fn offer(&self, row: &ExtentRow, stored: &[u8]) {
        if let Some(cache) = self.cache_for(row).filter(|_| stored.len() == row.stored_len as usize) {
            cache.volume.offer(&key(row), stored);
        }
    }

    /// Fetches a whole extent as [`Extents::read_following`] does, and waits until it is on the cache disk. `began` is the start of
    /// the warm-up, which may evict the volume's segments that were last used before then.
    pub async fn warm<F: Future<Output = CurrentRow>>(
        &self,
        row: &ExtentRow,
        began: Instant,
        current_row: impl Fn() -> F,
    ) -> Result<WarmOutcome, ReadExtentError> {
        let Some(cache) = self.cache_for(row) else {
            // With a cache for the bucket only, the other extents are on this node's disks.
            return Ok(if self.uses_cache() { WarmOutcome::AlreadyCached } else { WarmOutcome::Disabled });
        };
        let row = &row.holder();
        // After repacking, the file's data is in another extent, which the caller must look up.
        let current_row = || async {
            match current_row().await {
                CurrentRow::Live(now) if now.holder().id == row.id => CurrentRow::Live(now.holder()),
                CurrentRow::Live(_) => CurrentRow::Freed,
                other => other,
            }
        };
        let _alone = cache.warming_lock(row.id).acquire_owned().await;
        if let Some(outcome) = cache.volume.check_warm(&key(row), began).await {
            return Ok(outcome);
        }
        let stored = self.read_following_as(row, 0..row.plain_len, Delivery::Stored, current_row).await?;
        Ok(cache.volume.warm(&key(row), &stored, began).await)
    }

    /// Keeps the warm-up that began at `began` from evicting any of these extents before it comes to them.
    pub async fn keep_warm(&self, rows: &[ExtentRow], began: Instant) {
        if let Some(cache) = &self.cache {
            let keys: Vec<Key> = rows.iter().filter(|row| self.cache_for(row).is_some()).map(key).collect();
            cache.volume.keep_warm(&keys, began).await;
        }
    }
}
