//! What a cache reports about itself.

use std::collections::BTreeMap;
use std::path::PathBuf;

use types::VolumeId;

/// The state and the counters of a cache.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct CacheStats {
    /// Its directory.
    pub dir: PathBuf,
    /// Its configured size.
    pub size: u64,
    /// Its size, or less if the filesystem is short of space.
    pub capacity: u64,
    /// The bytes of all segments.
    pub cached_bytes: u64,
    /// The number of cached extents.
    pub entries: u64,
    /// Whether the segments of earlier runs are still being loaded.
    pub is_loading: bool,
    /// Whether a large extent would need an eviction.
    pub is_full: bool,
    /// Whether the disk is too slow to use, or hangs.
    pub is_stalled: bool,
    /// The disk's last error, until a write succeeds or five minutes pass without another.
    pub error: Option<String>,
    /// The counters of all volumes since the cache was opened.
    pub totals: VolumeStats,
    /// The volumes that are mounted or have segments.
    pub volumes: BTreeMap<VolumeId, VolumeStats>,
}

/// The counters of one volume. Bytes are stored bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct VolumeStats {
    /// The bytes of its segments.
    pub cached_bytes: u64,
    /// The reads that the cache served.
    pub hits: u64,
    /// Their bytes.
    pub hit_bytes: u64,
    /// The reads that it did not serve, for any reason.
    pub misses: u64,
    /// Their bytes, and those of the extents that were fetched in the background because of them.
    pub miss_bytes: u64,
    /// The entries that were corrupt or unreadable.
    pub rejected: u64,
    /// The reads of cached extents that went elsewhere because the disk was slow.
    pub timeouts: u64,
    /// The extents that were not stored because the disk was slow or failed.
    pub dropped_fills: u64,
}
