//! The read cache of a process, and what each volume gets from the cache, its limits and the fair queues.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};

states! {
    /// The state of a read cache.
    CacheState {
        /// It reads the indexes that an earlier process has left, and serves those that it has read.
        Loading = "loading",
        /// It has room.
        Ready = "ready",
        /// It has reached its size, so new data replaces old data. This is no fault.
        Full = "full",
        /// It stays below its size, to leave a fifth of its filesystem free.
        DiskFull = "disk-full",
        /// Its disk does not answer, so reads bypass it.
        Hung = "hung",
        /// Its directory cannot be used, so reads bypass it.
        Failed = "failed",
    }
}

/// The read cache of a process. On an agent, it holds data of the bucket. The counters begin when the engine does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadCacheReport {
    /// Where its files are.
    pub dir: PathBuf,
    /// Whether it works.
    pub state: CacheState,
    /// Why it has failed.
    pub error: Option<String>,
    /// The most that it may hold.
    pub size_bytes: u64,
    /// What it holds.
    pub used_bytes: u64,
    /// The extents in it.
    pub entries: u64,
    /// Entries that failed verification, and were read from the volume instead.
    pub rejected_entries: u64,
    /// Reads that bypassed it because its disk was slow.
    pub timeouts: u64,
    /// Extents that were not stored because its disk was slow or failed.
    pub dropped_fills: u64,
}

impl ReadCacheReport {
    /// What an administrator must repair. Reads still work.
    pub fn problem(&self) -> Option<Problem> {
        let dir = self.dir.display();
        let message = match (self.state, &self.error) {
            (CacheState::Hung, _) => format!("the disk of the read cache in {dir} does not answer"),
            (CacheState::Failed, Some(error)) => format!("the read cache in {dir} has failed: {error}"),
            (CacheState::Failed, None) => format!("the read cache in {dir} has failed"),
            _ => return None,
        };
        Some(Problem::new(Code::ReadCacheFailed, message))
    }
}

/// One value for each of the three limits of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ByLimit<T> {
    /// For `maxBytesPerSecond`.
    pub bytes_per_second: T,
    /// For `maxIops`.
    pub iops: T,
    /// For `maxMetadataOps`.
    pub metadata_ops: T,
}

impl<T> ByLimit<T> {
    /// The values, in the order of the fields.
    pub fn into_array(self) -> [T; 3] {
        [self.bytes_per_second, self.iops, self.metadata_ops]
    }
}

/// One volume in one process, with all its mounts there. The counters begin when the engine does.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeActivity {
    /// The volume's ID.
    pub id: u32,
    /// Its name; `None` unless this process has it mounted.
    pub name: Option<String>,
    /// The bytes that it has put into the read cache.
    pub cached_bytes: u64,
    /// Reads of extents that the cache has served.
    pub cache_hits: u64,
    /// Reads of extents that it could not serve.
    pub cache_misses: u64,
    /// The stored bytes of the hits.
    pub cache_hit_bytes: u64,
    /// The stored bytes of the misses.
    pub cache_miss_bytes: u64,
    /// The limits of the whole volume.
    pub limits: ByLimit<Option<u64>>,
    /// The part of each limit that this process may use.
    pub share: ByLimit<Option<u64>>,
    /// The time that requests have waited for each limit, summed over the requests.
    pub throttled_microseconds: ByLimit<u64>,
    /// The time that its requests have waited in the fair queues, summed in the same way.
    pub queued_microseconds: u64,
}

impl VolumeActivity {
    /// Whether it has anything to do with the read cache.
    pub fn uses_cache(&self) -> bool {
        self.cached_bytes > 0 || self.cache_hits > 0 || self.cache_misses > 0
    }
}
