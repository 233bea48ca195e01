//! The counters and gauges of a mount.

use std::time::Duration;

use fuse::{OpKind, OpStats};

/// Figures of one mount, for status and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientStats {
    /// FUSE operations since the mount, by kind.
    pub operations: Vec<OpStats>,
    /// FUSE operations in flight.
    pub running: u64,
    /// How long the oldest of them has been waiting. Waits for file locks and for limits are not counted.
    pub oldest_request: Duration,
    /// How sync(2) waits for the mount.
    pub sync_method: fuse::SyncMethod,
    /// Nodes, open handles, dirty bytes, flushes.
    pub files: vfs::VfsStats,
    /// Metadata commands that were acknowledged to applications, but not yet sent to the metadata service.
    pub pending: u64,
    /// Owners of locks, counted once for each file. On an exclusive mount the kernel has the locks, and this is 0.
    pub locks: u64,
    /// Requests that wait for a lock.
    pub lock_waits: u64,
    /// How often it has resumed in a new session.
    pub resumes: u64,
    /// Its files in the file cache.
    pub file_cache: file_cache::FileCacheStats,
    /// Its limits, and how much they have delayed it.
    pub throttle: budget::ThrottleStats,
    /// Bytes of accepted writes in the arena.
    pub arena_used: u64,
    /// The capacity of the arena.
    pub arena_capacity: u64,
}

impl ClientStats {
    /// The bytes that reads have returned.
    pub fn read_bytes(&self) -> u64 {
        self.bytes(OpKind::Read)
    }

    /// The bytes that writes have accepted.
    pub fn written_bytes(&self) -> u64 {
        self.bytes(OpKind::Write)
    }

    /// The operations that have ended, including failed ones.
    pub fn answered(&self) -> u64 {
        self.operations.iter().flat_map(|stats| stats.latency).sum()
    }

    fn bytes(&self, kind: OpKind) -> u64 {
        self.operations.iter().find(|stats| stats.kind == kind).map_or(0, |stats| stats.bytes)
    }
}
