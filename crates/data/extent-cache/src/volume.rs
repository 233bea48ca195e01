//! A mount's access to the cache: reads, fills and warm-up.

use std::ops::Range;
use std::time::Instant;

use device::{Bytes, IoBuf};
use tokio::sync::oneshot;
use types::VolumeId;

use crate::policy::{Admission, Millis};
use crate::reader::{Read, TIMEOUT, part_of};
use crate::relay::Reply;
use crate::shared::{Fill, Shared, Task};
use crate::{ExtentCache, Key, VolumeStats};

/// The result of warming one extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WarmOutcome {
    /// It was fetched, and is now on the cache disk.
    Stored,
    /// It needed no fetch.
    AlreadyCached,
    /// It does not fit: no segment may make way for it.
    NoRoom,
    /// The cache disk fails or hangs.
    Unavailable,
    /// There is no cache, or the volume is kept out of it.
    Disabled,
}

/// A volume's access to the cache. It finds the entries of all volumes, because clones share extents.
#[derive(Debug)]
pub struct VolumeCache {
    cache: ExtentCache,
    volume: VolumeId,
}

/// A read that the cache has begun.
pub struct PendingRead<'a> {
    cache: &'a VolumeCache,
    key: Key,
    source: Source,
}

enum Source {
    Queue(Bytes),
    Disk(oneshot::Receiver<Reply>),
}

impl VolumeCache {
    pub(crate) fn new(cache: ExtentCache, volume: VolumeId) -> VolumeCache {
        cache.shared().state.lock().policy.mount(volume);
        VolumeCache { cache, volume }
    }

    fn shared(&self) -> &Shared {
        self.cache.shared()
    }

    /// The volume's counters.
    pub fn stats(&self) -> VolumeStats {
        self.shared().state.lock().stats_of(self.volume)
    }

    /// Begins to read a range of an extent's stored bytes. Returns `None` if the extent is not cached or the disk is slow.
    pub fn read(&self, key: &Key, range: Range<u32>) -> Option<PendingRead<'_>> {
        if range.is_empty() || range.end > key.len {
            return None;
        }
        let pending = |source| PendingRead { cache: self, key: *key, source };
        let (shared, began) = (self.shared(), Instant::now());
        let state = shared.state.lock();
        let Some(at) = state.policy.find(key) else {
            let (_, bytes) = state.fills.get(&key.id).filter(|(queued, _)| queued == key)?.clone();
            drop(state);
            return part_of(&bytes, range.start as usize..range.end as usize).map(Source::Queue).map(pending);
        };
        let table = state.policy.table(key);
        drop(state);
        if shared.reads.is_overloaded() {
            self.count(|stats| stats.timeouts += 1);
            return None;
        }
        let (call, reply) = shared.relay.call(TIMEOUT);
        shared.reads.submit(call, Read { volume: self.volume, key: *key, at, range, table }, began);
        Some(pending(Source::Disk(reply)))
    }

    /// Records that a read of so many stored bytes has gone elsewhere, and returns whether the extent has missed before. `part` is
    /// the part of the extent that the reader wants, on a scale of the stored length and without rounding to frames.
    pub fn note_miss(&self, key: &Key, bytes: usize, part: &Range<u32>) -> bool {
        let mut state = self.shared().state.lock();
        state.count(self.volume, |stats| {
            stats.misses += 1;
            stats.miss_bytes += bytes as u64;
        });
        state.policy.find(key).is_none() && state.policy.note_miss(key, part, self.shared().now())
    }

    /// Adds the stored bytes of an extent that was fetched only for the cache to those of the misses.
    pub fn note_fetch(&self, bytes: usize) {
        self.count(|stats| stats.miss_bytes += bytes as u64);
    }

    /// Whether it is worth fetching an extent only to [offer](VolumeCache::offer) it.
    pub fn wants(&self, key: &Key) -> bool {
        let state = self.shared().state.lock();
        state.paused.is_none()
            && state.fill_bytes < self.cache.config().queue_bytes
            && state.wants(self.volume, key)
    }

    /// Stores a whole extent in the background, if the cache admits it. The caller has verified the bytes against the key.
    pub fn offer(&self, key: &Key, stored: &[u8]) {
        let mut state = self.shared().state.lock();
        if stored.len() != key.len as usize || !state.wants(self.volume, key) {
            return;
        }
        if state.fill_bytes >= self.cache.config().queue_bytes {
            return state.count(self.volume, |stats| stats.dropped_fills += 1);
        }
        drop(state);
        self.shared().submit(self.fill(key, stored, None), None);
    }

    /// The copy is aligned for direct I/O. It also keeps the caller's buffer, whose release may wake a task, from the I/O threads.
    fn fill(&self, key: &Key, stored: &[u8], warming_since: Option<Millis>) -> Task {
        Task::Fill(Fill { volume: self.volume, key: *key, bytes: IoBuf::from_bytes(stored), warming_since })
    }

    /// Forgets an entry whose bytes turned out to be wrong although their checksums were right.
    pub fn reject(&self, key: &Key) {
        let mut state = self.shared().state.lock();
        if let Some(at) = state.policy.find(key) {
            state.policy.reject(key, at);
            state.count(self.volume, |stats| stats.rejected += 1);
        }
    }

    /// Deletes the volume's segments in the background.
    pub fn clear(&self) {
        self.shared().submit(Task::Clear(self.volume), None);
    }

    /// Protects those of these extents that are cached from the warm-up that began at `began`. It would otherwise evict them to make
    /// room for the others, and fetch them again.
    pub async fn keep_warm(&self, keys: &[Key], began: Instant) {
        if !keys.is_empty() && self.is_ready(began).await {
            let policy = &mut self.shared().state.lock().policy;
            for key in keys {
                if let Some(at) = policy.find(key) {
                    policy.mark_warmed(at.segment, self.shared().now());
                }
            }
        }
    }

    /// Whether the disk answers, and the index has been checked against the directory since `began`.
    async fn is_ready(&self, began: Instant) -> bool {
        // The writer replies only after it has loaded the index.
        let is_verified = self.shared().state.lock().verified.is_some_and(|at| at >= began);
        !self.shared().is_stalled()
            && (is_verified || matches!(self.shared().call(Task::Verify).await, Some(Reply::Done)))
    }

    /// The first step of warming an extent for a command that began at `began`. Returns `None` if the extent should be fetched and
    /// passed to [`VolumeCache::warm`]. A cached extent is protected from the rest of the command.
    pub async fn check_warm(&self, key: &Key, began: Instant) -> Option<WarmOutcome> {
        if !self.is_ready(began).await {
            return Some(WarmOutcome::Unavailable);
        }
        let policy = &mut self.shared().state.lock().policy;
        if let Some(at) = policy.find(key) {
            policy.mark_warmed(at.segment, self.shared().now());
            return Some(WarmOutcome::AlreadyCached);
        }
        let admission = policy.admission(self.volume, key, Some(self.shared().time_of(began)));
        (admission == Admission::Refused).then_some(WarmOutcome::NoRoom)
    }

    /// Stores a whole extent, and waits until it is on the disk. It may evict the volume's segments that were last used before
    /// `began`. The caller has verified the bytes, and limits how many of these calls wait at once.
    pub async fn warm(&self, key: &Key, stored: &[u8], began: Instant) -> WarmOutcome {
        if stored.len() != key.len as usize {
            return WarmOutcome::Unavailable;
        }
        match self.shared().call(self.fill(key, stored, Some(self.shared().time_of(began)))).await {
            Some(Reply::Warmed(outcome)) => outcome,
            _ => WarmOutcome::Unavailable,
        }
    }

    fn count(&self, add: impl Fn(&mut VolumeStats)) {
        self.shared().state.lock().count(self.volume, add);
    }
}

impl Drop for VolumeCache {
    fn drop(&mut self) {
        self.shared().state.lock().policy.unmount(self.volume);
    }
}

impl PendingRead<'_> {
    /// Waits for the verified bytes, for about a second at most. Returns `None` if the entry is corrupt or gone, or the disk is
    /// slow. Dropping the future is safe.
    pub async fn finish(self) -> Option<Bytes> {
        let PendingRead { cache, key, source } = self;
        let bytes = match source {
            Source::Queue(bytes) => bytes,
            Source::Disk(reply) => {
                let Ok(Reply::Read(bytes)) = reply.await else {
                    cache.count(|stats| stats.timeouts += 1);
                    return None;
                };
                bytes?
            }
        };
        let mut state = cache.shared().state.lock();
        state.policy.note_hit(&key, cache.shared().now());
        state.count(cache.volume, |stats| {
            stats.hits += 1;
            stats.hit_bytes += bytes.len() as u64;
        });
        Some(bytes)
    }
}
