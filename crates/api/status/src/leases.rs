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
    /// Queries about files, and requests for leases, that no cache has answered.
    pub reads: u64,
    /// Commits that recorded which files a mount may have leased.
    pub scope_writes: u64,
    /// How often a mount took more than two seconds to return a lease.
    pub late: u64,
    /// The mounts that keep others waiting, or did so in the last ten minutes.
    pub late_holders: Vec<LateHolderReport>,
    /// How often the read leases of an unresponsive mount ran out.
    pub expired: u64,
    /// Files that wait until a mount has replayed the synced writes of a lost one.
    pub blocked_files: u64,
}

impl LeaseReport {
    /// Adds the numbers of another metadata partition.
    pub fn add(&mut self, other: &LeaseReport) {
        self.read += other.read;
        self.write += other.write;
        self.read_grants += other.read_grants;
        self.write_grants += other.write_grants;
        self.recalls += other.recalls;
        self.waits += other.waits;
        self.wait_microseconds += other.wait_microseconds;
        self.reads += other.reads;
        self.scope_writes += other.scope_writes;
        self.late += other.late;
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

/// A mount that has not returned a lease in time, or has stalled files.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LateHolderReport {
    /// Its session, as in the session list. It may have ended.
    pub session: String,
    /// The volume's name; if that is not known, its number.
    pub volume: String,
    /// The node; if its name is not known, its number in hexadecimal digits.
    pub node: String,
    /// The inode that others have needed longest, or 0 for the whole volume.
    pub ino: u64,
    /// The path of that inode. Only the session list has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// For how long the lease has been, or was, wanted.
    pub seconds: u64,
    /// Why the mount is late.
    pub cause: LateCause,
    /// The number of files whose buffered writes it has not stored. Other mounts wait for their content.
    #[serde(default)]
    pub stalled_files: u64,
    /// The first of those files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled: Vec<StalledReport>,
    /// How the wait ended; `None` while it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<LateOutcome>,
    /// Seconds since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_seconds_ago: Option<u64>,
}

/// A file whose buffered writes a mount has not stored.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StalledReport {
    /// Its inode number.
    pub ino: u64,
    /// Its path in the volume, if it has a name. Only the session list has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// Why a mount has not returned a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LateCause {
    /// It does not respond.
    Silent,
    /// It responds, but stores no data.
    Stuck,
    /// It is still storing its buffered writes.
    Flushing,
}

/// How the wait for a mount ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LateOutcome {
    /// It returned the lease.
    Returned,
    /// Its read leases ran out.
    Expired,
    /// It was unmounted or evicted.
    Closed,
    /// It was fenced.
    Fenced,
}

impl LateHolderReport {
    /// The state of the wait, in one word.
    pub fn state(&self) -> &'static str {
        match self.outcome {
            None => "waiting",
            Some(LateOutcome::Returned) => "returned",
            Some(LateOutcome::Expired) => "expired",
            Some(LateOutcome::Closed) => "closed",
            Some(LateOutcome::Fenced) => "fenced",
        }
    }
}
