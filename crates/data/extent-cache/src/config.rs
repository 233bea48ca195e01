//! The settings of a cache.

use std::path::PathBuf;

/// Where a cache lies, and its limits.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cache's directory. It is created if its parent exists. Processes of one cluster may share it, and then share `size`.
    pub dir: PathBuf,
    /// The most bytes of all entries.
    pub size: u64,
    /// The cluster's ID. Segments of other clusters are deleted.
    pub cluster: [u8; 16],
    /// The memory for the index, which limits the number of entries.
    pub index_bytes: u64,
    /// The memory for fills that wait for the disk. Further fills are dropped.
    pub queue_bytes: u64,
    /// How much of its filesystem the cache leaves free.
    pub free_percent: u8,
    /// Which misses count toward an extent's admission to a full cache.
    pub counting: Counting,
    /// Whether mounts cache only extents that are nowhere but in the bucket, because the disks are local.
    pub is_bucket_only: bool,
}

/// Which misses count toward an extent's admission to a full cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Counting {
    /// One for each pass over the extent, in however many pieces it is read. For readers that fetch only the bytes they need.
    Passes,
    /// Every miss. For readers that fetch the whole extent each time.
    Requests,
}

impl Config {
    /// The default settings.
    pub fn new(dir: PathBuf, size: u64, cluster: [u8; 16]) -> Config {
        Config {
            dir,
            size,
            cluster,
            index_bytes: Config::index_bytes_for(size),
            queue_bytes: 32 << 20,
            free_percent: 20,
            counting: Counting::Passes,
            is_bucket_only: false,
        }
    }

    /// The index memory that lets entries of 64 KiB fill a cache of this size.
    pub fn index_bytes_for(size: u64) -> u64 {
        (size / 512).max(1 << 20)
    }
}
