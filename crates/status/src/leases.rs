//! The leases of shared mounts, in the status document and the session list.

use serde::{Deserialize, Serialize};

/// The leases of all volumes. Counters begin when this process becomes the leader.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseReport {
    /// Read leases that are held.
    pub read: u64,
    /// Write leases that are held.
    pub write: u64,
    /// Read leases that were granted.
    pub read_grants: u64,
    /// Write leases that were granted on request.
    pub write_grants: u64,
    /// Leases that were recalled.
    pub recalls: u64,
    /// Requests that waited for a lease to be returned.
    pub waits: u64,
    /// The time that they waited, in all.
    pub wait_microseconds: u64,
    /// How often the read leases of an unresponsive mount ran out.
    pub expired: u64,
    /// Files that wait until a mount has replayed the synced writes of a lost one.
    pub blocked_files: u64,
}

impl LeaseReport {
    /// Adds the figures of another metadata partition.
    pub fn add(&mut self, other: &LeaseReport) {
        self.read += other.read;
        self.write += other.write;
        self.read_grants += other.read_grants;
        self.write_grants += other.write_grants;
        self.recalls += other.recalls;
        self.waits += other.waits;
        self.wait_microseconds += other.wait_microseconds;
        self.expired += other.expired;
        self.blocked_files += other.blocked_files;
    }
}

/// A file or directory whose leases were recalled repeatedly in the last seconds.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ContendedReport {
    /// Its inode number.
    pub ino: u64,
    /// Its path in the volume; `None` if it has no name any more.
    pub path: Option<String>,
    /// How often in a row its leases were recalled.
    pub recalls: u64,
}
