//! The counters and gauges of a mount.

use fuse::OpFigures;

/// Figures of one mount, for status and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Figures {
    /// FUSE operations since the mount, by kind.
    pub operations: Vec<OpFigures>,
    /// FUSE operations in flight.
    pub running: u64,
    /// Nodes, open handles, dirty bytes, flushes.
    pub files: vfs::Figures,
    /// Write-back: commands that were answered, and that the metadata service does not have yet.
    pub pending: u64,
    /// Owners of locks, counted once for each file. On an exclusive mount the kernel has the locks, and this is 0.
    pub locks: u64,
    /// Requests that wait for a lock.
    pub lock_waits: u64,
    /// Its files in the file cache.
    pub file_cache: file_cache::Figures,
    /// Bytes of accepted writes in the arena.
    pub arena_used: u64,
    /// The capacity of the arena.
    pub arena_capacity: u64,
}
