//! What each process tells the metadata leader about itself and its mounts.

use serde::{Deserialize, Serialize};

use crate::CertificateReport;
use crate::activity::ReadCacheReport;

/// A process is silent if its last report is older than this many seconds.
pub const SILENT_SECONDS: u64 = 10;

/// A mount is stalled if a request has been open for this many seconds.
pub const STALLED_SECONDS: u64 = 30;

states! {
    /// What a process does.
    MemberRole {
        /// It is a metadata replica.
        Metadata = "metadata",
        /// It serves disks.
        Agent = "agent",
        /// It serves mounts.
        Client = "client",
        /// It replicates volumes to and from other sites.
        Replicator = "replicator",
        /// It serves volumes over S3 or NFS. Its `node` is its own name, not a machine's.
        Gateway = "gateway",
        /// It is a standalone `holdfast up`, which does all of that.
        Standalone = "standalone",
    }
}

/// A process, as the leader knows it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Its node.
    pub node: String,
    /// What it does.
    pub role: MemberRole,
    /// The time since it was last heard, which is the age of `stats`.
    pub age_seconds: u64,
    /// Whether that exceeds [`SILENT_SECONDS`]. Its state is then unknown.
    pub silent: bool,
    /// How far its clock is ahead of the leader's; `None` until it has sent a few reports.
    pub clock_offset_ms: Option<i64>,
    /// The highest feature level that it supports. Release 0.1 has level 0.
    pub level: u32,
    /// Its last report. A process of release 0.1 sends none.
    #[serde(rename = "figures")]
    pub stats: Option<MemberStats>,
}

/// The report of a process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStats {
    /// Its release.
    pub version: String,
    /// The release of its kernel, as `uname -r` prints it.
    pub kernel: String,
    /// Why it cannot use io_uring for a disk, and uses threads instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub io_uring_error: Option<String>,
    /// Its clock when it sent the report, in milliseconds since 1970.
    pub time_ms: u64,
    /// Its certificate, in a cluster.
    pub certificate: Option<CertificateReport>,
    /// Its threads and its memory. Releases before 0.3 do not report them.
    pub sizing: Option<crate::sizing::SizingReport>,
    /// Its ID in the Raft group, if it is a metadata replica.
    pub replica: Option<String>,
    /// Its address, if it is a metadata server outside set 0. A node can have one for each set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The addresses of the metadata replicas that it reaches, if it is the witness of stretch mode.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reached_replicas: Vec<String>,
    /// The agents' addresses on the storage network that it cannot reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_storage_addresses: Vec<String>,
    /// What is wrong with the filesystems that it stores data on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filesystem_problems: Vec<crate::problem::Problem>,
    /// One entry for each volume that it has mounted.
    pub mounts: Vec<MountStats>,
    /// Its read cache, if it has one.
    pub read_cache: Option<ReadCacheReport>,
    /// The volumes that have waited longest in its fair queues in the last seconds, except those in `mounts`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queued: Vec<QueuedVolume>,
}

/// A volume whose requests wait in an agent or in the metadata service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueuedVolume {
    /// The volume's ID.
    pub id: u32,
    /// As [`Traffic::queued_microseconds_per_second`].
    pub microseconds_per_second: u64,
}

/// The mounts of one volume in one process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MountStats {
    /// The volume's name.
    pub volume: String,
    /// The traffic in the last seconds.
    pub traffic: Traffic,
    /// Bytes accepted by write(2) and not yet on disk.
    pub dirty_bytes: u64,
    /// How long the oldest open request has been waiting.
    pub oldest_request_seconds: u64,
    /// Files whose accepted data was lost since the mount.
    pub lost_files: u64,
    /// The mount has lost its session and returns errors.
    pub session_lost: bool,
    /// A block device on the mount has lost writes, and fails all requests until it is attached again.
    pub device_failed: bool,
    /// How many calls have waited for durability since the engine started, because sync(2) does not reach the mount.
    pub sync_waits: u64,
    /// The bytes of the volume in the read cache of the process.
    pub cached_bytes: u64,
    /// The options, such as `maxIops`, whose limits have slowed it down in the last seconds.
    pub at_limits: Vec<String>,
    /// One entry for each mount in the mode `strict` that has written in the last minute.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub strict_writes: Vec<StrictWrites>,
}

/// The writes of a mount in the mode `strict`, in the last minute.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StrictWrites {
    /// All writes.
    pub writes: u64,
    /// The small ones that the mode `cached` would have buffered.
    pub bufferable: u64,
    /// Syncs of files, directories and the whole mount.
    pub syncs: u64,
    /// For how long programs were waiting for writes, without waits for limits. It is at most the minute.
    pub waiting_ms: u64,
    /// The written files whose inode numbers have the lowest hashes, as the hash and the number of writes. Mounts that write the same
    /// files thus list the same ones.
    pub files: Vec<(u32, u64)>,
}

/// The requests that reach mounts. Reads from the kernel's page cache do not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// Bytes read.
    pub read_bytes_per_second: u64,
    /// Bytes written.
    pub written_bytes_per_second: u64,
    /// Requests of all kinds.
    pub operations_per_second: u64,
    /// The mean time that one of them took, without waits for limits.
    pub latency_microseconds: u64,
    /// Stored bytes that came from the read cache.
    pub cache_hit_bytes_per_second: u64,
    /// Stored bytes that it did not have.
    pub cache_miss_bytes_per_second: u64,
    /// The waits of all requests for the volume's limits. A million means that one request is waiting on average.
    pub throttled_microseconds_per_second: u64,
    /// The same for waits in the fair queues.
    pub queued_microseconds_per_second: u64,
}

impl std::iter::Sum for Traffic {
    fn sum<I: Iterator<Item = Traffic>>(all: I) -> Traffic {
        let (mut sum, mut time) = (Traffic::default(), 0u64);
        for one in all {
            let add = |rate: fn(&Traffic) -> u64| rate(&sum).saturating_add(rate(&one));
            sum = Traffic {
                read_bytes_per_second: add(|of| of.read_bytes_per_second),
                written_bytes_per_second: add(|of| of.written_bytes_per_second),
                operations_per_second: add(|of| of.operations_per_second),
                latency_microseconds: 0,
                cache_hit_bytes_per_second: add(|of| of.cache_hit_bytes_per_second),
                cache_miss_bytes_per_second: add(|of| of.cache_miss_bytes_per_second),
                throttled_microseconds_per_second: add(|of| of.throttled_microseconds_per_second),
                queued_microseconds_per_second: add(|of| of.queued_microseconds_per_second),
            };
            time = time.saturating_add(one.latency_microseconds.saturating_mul(one.operations_per_second));
        }
        Traffic { latency_microseconds: time.checked_div(sum.operations_per_second).unwrap_or(0), ..sum }
    }
}
