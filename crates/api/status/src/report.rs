//! The status document that every server reports, and that `holdfast status --json` prints.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use budget::MemoryPlan;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::admin::PlacementReport;
use crate::certificate::CertificateReport;
use crate::problem::{self, Problem};

states! {
    /// The state of a running server.
    UpState {
        /// Everything works, though maybe with fewer copies than there should be.
        Ready = "ready",
        /// Nothing can be changed.
        ReadOnly = "read-only",
        /// Files cannot be read or written.
        Failed = "failed",
        /// It is not serving yet.
        Starting = "starting",
        /// It cannot reach the metadata service, so applications wait.
        Waiting = "waiting",
    }
    /// The state of a disk.
    DiskState {
        /// It has everything that it should.
        Ok = "ok",
        /// It lacks copies, and gets them.
        Filling = "filling",
        /// It is not here.
        Away = "away",
        /// A write or flush failed.
        Failed = "failed",
    }
    /// The state of a metadata replica.
    ReplicaState {
        /// It serves clients.
        Leads = "leads",
        /// It is a voting follower.
        Follows = "follows",
        /// It is a learner: it replicates the log, and becomes a voter together with a second learner.
        Learns = "learns",
        /// The leader does not hear it.
        Away = "away",
    }
    /// The state of a quota.
    QuotaState {
        /// It is enforced.
        Set = "set",
        /// Existing usage is being counted.
        Counting = "counting",
        /// It is being removed.
        Removing = "removing",
    }
}

/// The status of a running server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The release.
    pub version: String,
    /// The process that serves.
    pub pid: u32,
    /// Whether a holder would keep the mounts if this process died.
    pub held: bool,
    /// Since it was ready.
    pub uptime_seconds: u64,
    /// Whether it can be used.
    pub state: UpState,
    /// `problems` in one line. [`Report::with_problems`] keeps the two in step.
    pub why: Option<String>,
    /// Why it is not ready, or warnings if it is. Releases 0.1 and 0.2 report only `why`.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The cluster it carries.
    pub cluster: Uuid,
    /// How often the data directory was started.
    pub starts: u64,
    /// Its mounts.
    pub mounts: Vec<MountReport>,
    /// Its read cache, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_cache: Option<crate::activity::ReadCacheReport>,
    /// The volumes that it has mounted or cached, or whose requests it has queued, sorted by ID.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<crate::activity::VolumeActivity>,
    /// The copies of the files' data.
    pub data: DataReport,
    /// Its disks, those that are away among them.
    pub disks: Vec<DiskReport>,
    /// Its scrub; `None` where other nodes have the disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<ScrubReport>,
    /// Jobs, nodes and drains; `None` unless this process places the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementReport>,
    /// The bucket; `None` unless there is one and this process places the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<crate::bucket::BucketReport>,
    /// Other sites and the replications to them; `None` unless there are some and this process is the metadata leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<crate::replication::SitesReport>,
    /// Backup targets, plans and restores; `None` unless there are some and this process is the metadata leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_backups: Option<crate::volume_backup::VolumeBackupsReport>,
    /// Its metadata service, unless that is another process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<MetadataReport>,
    /// The bounds of its memory, of a process with mounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryReport>,
    /// Its threads and its memory budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sizing: Option<crate::sizing::SizingReport>,
    /// Its certificate, in a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateReport>,
    /// Its connections, in a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<crate::network::NetworkReport>,
    /// Connections, calls and requests of other nodes that were refused since the start, by reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: BTreeMap<String, u64>,
}

/// How the memory of a process is divided. What is small or grows with stored data alone is not in it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MemoryReport {
    /// The most bytes of all together, for up to 64 mounts.
    pub ceiling_bytes: u64,
    /// Of them: writes that were accepted and are not on disk yet.
    pub writes_bytes: u64,
    /// The metadata cache.
    pub rows_bytes: u64,
    /// The read-ahead cache.
    pub read_ahead_bytes: u64,
    /// Data that is being stored.
    pub seals_bytes: u64,
    /// Data on its way to the disks of this process.
    pub puts_bytes: u64,
    /// Buffers for requests of the kernel.
    pub requests_bytes: u64,
}

impl From<MemoryPlan> for MemoryReport {
    fn from(plan: MemoryPlan) -> MemoryReport {
        let MemoryPlan { ceiling, writes, rows, read_ahead, seals, puts, requests } = plan;
        MemoryReport {
            ceiling_bytes: ceiling,
            writes_bytes: writes,
            rows_bytes: rows,
            read_ahead_bytes: read_ahead,
            seals_bytes: seals,
            puts_bytes: puts,
            requests_bytes: requests,
        }
    }
}

/// A mount of a volume.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MountReport {
    /// The volume's name.
    pub volume: String,
    /// Where it is mounted.
    pub dir: PathBuf,
    /// It is a block volume.
    #[serde(default)]
    pub block: bool,
    /// Most bytes of file data.
    pub limit_bytes: u64,
    /// Bytes of file data.
    pub used_bytes: u64,
    /// Files, directories and the like.
    pub inodes: u64,
    /// The most inodes that the volume may have; 0 if unknown.
    #[serde(default)]
    pub limit_inodes: u64,
    /// Bytes charged for extended attributes, symlink targets and hard links.
    #[serde(default)]
    pub attribute_bytes: u64,
    /// The limit on those bytes; 0 if unknown.
    #[serde(default)]
    pub limit_attribute_bytes: u64,
    /// The quotas of its directories, at most 10,000.
    pub quotas: Vec<QuotaReport>,
    /// The quotas of its users and groups, at most 8,192.
    #[serde(default)]
    pub owner_quotas: Vec<crate::quota::OwnerReport>,
    /// Bytes accepted by write(2) and not yet on disk.
    pub dirty_bytes: u64,
    /// Syncs since the mount that were served by the intent log.
    #[serde(default)]
    pub intents: u64,
    /// Bytes in the intent log that are not in extents yet.
    #[serde(default)]
    pub intent_bytes: u64,
    /// Changes of names and attributes that were answered and are not at the metadata service yet.
    pub pending_commands: u64,
    /// Owners of locks on files, where the volume has several mounts.
    #[serde(default)]
    pub locks: u64,
    /// Requests that wait for a lock.
    #[serde(default)]
    pub lock_waits: u64,
    /// Files that have a copy in the node's file cache.
    #[serde(default)]
    pub file_cache_files: u64,
    /// Their total size.
    #[serde(default)]
    pub file_cache_bytes: u64,
    /// Opens that the file cache has served since the engine started.
    #[serde(default)]
    pub file_cache_opens: u64,
    /// Memory that holds what was read from files that are open for writing on a shared mount.
    #[serde(default)]
    pub memory_cache_bytes: u64,
    /// Reads that this cache has served since the engine started.
    #[serde(default)]
    pub memory_cache_hits: u64,
    /// Reads that it could not serve entirely.
    #[serde(default)]
    pub memory_cache_misses: u64,
    /// Lookups of a file's map that waited for the metadata service, since the engine started.
    #[serde(default)]
    pub map_misses: u64,
    /// Bytes that read-ahead has fetched since the mount.
    #[serde(default)]
    pub read_ahead_bytes: u64,
    /// Those that were discarded without being read.
    #[serde(default)]
    pub read_ahead_unused_bytes: u64,
    /// Inodes that are remembered.
    pub nodes: u64,
    /// Flushes of a file that failed since the mount; their data waits for the next.
    pub flush_failures: u64,
    /// Files whose accepted data was lost since the mount.
    pub lost: u64,
    /// Walks of compaction over all files since the mount.
    pub compaction_walks: u64,
    /// Windows of files that compaction wrote anew since the mount.
    pub compacted_windows: u64,
    /// Their bytes.
    pub compacted_bytes: u64,
    /// Windows that compaction rewrote in vain: they were changed meanwhile.
    pub compaction_lost: u64,
    /// Windows that compaction could not read or write.
    pub compaction_failed: u64,
    /// Stored bytes that nothing names any more and that are not freed yet, of the first 10,000 extents.
    pub to_reclaim_bytes: u64,
    /// Bytes read since the engine started. Reads that the kernel serves from a cache are not counted.
    #[serde(default)]
    pub read_bytes: u64,
    /// Bytes written since the engine started.
    #[serde(default)]
    pub written_bytes: u64,
    /// Requests answered since the engine started.
    #[serde(default)]
    pub operations: u64,
    /// How long the oldest open request has been waiting. Waits for file locks and for limits are not counted.
    #[serde(default)]
    pub oldest_request_seconds: u64,
    /// The mount has lost its session and returns errors.
    #[serde(default)]
    pub session_lost: bool,
    /// A block device on the mount has lost writes, and fails all requests until it is attached again.
    #[serde(default)]
    pub device_failed: bool,
    /// How often the mount has resumed in a new session since the engine started.
    #[serde(default)]
    pub resumes: u64,
    /// How sync(2) waits for the mount: `request`, `device` or `close`. Empty before release 0.5.
    #[serde(default)]
    pub sync_method: String,
    /// With the method `close`: how many calls have waited for durability since the engine started.
    #[serde(default)]
    pub sync_waits: u64,
}

/// The scrub: every stored byte is read again in a period.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubReport {
    /// Passes that were finished.
    pub passes: u64,
    /// When the last one was, in seconds since 1970.
    pub last_pass: Option<u64>,
    /// Bad copies that the last pass, or the one that is under way, found.
    pub bad: u64,
    /// Fragments that the pass under way has read; 0 between two.
    pub fragments: u64,
    /// Their stored bytes.
    pub bytes: u64,
    /// Disks that the last pass, or the one that is under way, could not read to the end.
    #[serde(default)]
    pub skipped_disks: u64,
    /// Whether it was paused.
    #[serde(default)]
    pub paused: bool,
    /// The intended time between the ends of two passes; 0 if unknown.
    #[serde(default)]
    pub period_seconds: u64,
}

/// A quota of a directory, or the volume's own limits.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct QuotaReport {
    /// The directory's path in the volume.
    pub dir: String,
    /// Its inode number.
    pub ino: u64,
    /// Most bytes, if they are limited.
    pub limit_bytes: Option<u64>,
    /// Most inodes, if they are limited.
    pub limit_inodes: Option<u64>,
    /// Bytes of file data below it.
    pub used_bytes: u64,
    /// Inodes below it, itself included.
    pub inodes: u64,
    /// Whether it is enforced yet.
    pub state: QuotaState,
}

/// How safe the files' data is.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct DataReport {
    /// The copies that the files of `copies_now` should have. If none is missing: the fewest of any volume with data, or mounted here.
    pub copies: u64,
    /// The highest redundancy of any volume; on a client, of any mounted volume. Releases 0.1 and 0.2 do not report it.
    #[serde(default)]
    pub copies_max: u64,
    /// How many every file has at least.
    pub copies_now: u64,
    /// Some files have too few copies, or two on one node, which only the leader knows. Meaningless if `groups` is 0, as on an agent.
    pub at_risk: bool,
    /// The metadata partitions whose volumes cannot be read. Their safety is unknown, so `at_risk` is set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread_partitions: Vec<u8>,
    /// Placement groups.
    pub groups: u64,
    /// Of these, those that should have several copies and have exactly one. Only the metadata leader reports it.
    #[serde(default)]
    pub groups_on_last_copy: u64,
    /// Slots of groups whose disk is away.
    pub slots_absent: u64,
    /// Of these, those that no other disk can take over, because there are too few nodes.
    #[serde(default)]
    pub slots_stuck: u64,
    /// Slots of groups that are being filled.
    pub slots_filling: u64,
    /// Bytes copied so far to all slots that are being rebuilt.
    pub fill_done_bytes: u64,
    /// Bytes that these slots lacked when their rebuilds began.
    pub fill_total_bytes: u64,
    /// Bytes that slots were filled with since the start.
    pub filled_bytes: u64,
    /// Unrepaired copies with bad blocks, or that a rebuild skipped. They count in `copies_now` and `at_risk`. Only from the leader.
    #[serde(default)]
    pub damaged_copies: u64,
    /// Extents of which no good copy could be reached when a slot was filled, since the start.
    #[serde(default)]
    pub unfillable: u64,
    /// Copies that were found bad since the start.
    pub bad_copies: u64,
    /// Of these, those that were replaced by a good one.
    pub repaired: u64,
    /// The latest of the bad copies, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent_bad_copies: Vec<BadCopyReport>,
    /// Extents that nothing names any more and whose bytes were freed since the start.
    pub reclaimed: u64,
    /// Bytes that repacking has copied since the start, before redundancy.
    #[serde(default)]
    pub repacked_bytes: u64,
    /// The nodes whose clients are too old for repacking, and keep it from beginning in further volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repacking_waits_for: Vec<String>,
    /// What cannot be read. Only the process that places the data reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readability: Option<crate::damage::Readability>,
}

/// A copy that a read or the scrub has found bad.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BadCopyReport {
    /// When, in seconds since 1970.
    pub at: u64,
    /// The ID of the volume that wrote the data.
    pub volume: u32,
    /// The disk.
    pub disk: Uuid,
    /// Whether it was replaced by a good copy.
    pub repaired: bool,
}

/// A disk.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DiskReport {
    /// Its identity.
    pub uuid: Uuid,
    /// The node that has it, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Where it is on this machine, or was last; empty if that is not known. Commands accept it in place of the ID.
    pub path: PathBuf,
    /// Where its agent last had it. It is not in `path`, because many nodes have a `/dev/sdb`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// Its device class: `nvme`, `ssd` or `hdd`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// What it lacks.
    pub state: DiskState,
    /// It is away because it does not finish its operations, or recently did not. It may return by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hung: bool,
    /// Bytes that fragments may take.
    pub data_bytes: u64,
    /// Of these, bytes that are free. While the disk is away, 0 means that this is not known.
    pub free_bytes: u64,
    /// Of these, bytes withheld from use because corruption was found there.
    pub withheld_bytes: u64,
    /// Bytes beyond `data_bytes` that a growing disk file leaves to other programs for now. Only the metadata leader reports them.
    #[serde(default)]
    pub ceded_bytes: u64,
    /// Fragments on it.
    pub fragments: u64,
    /// Checkpoints of its index since the start.
    pub checkpoints: u64,
}

/// The metadata service.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct MetadataReport {
    /// How many copies there are: replicas with a vote.
    pub copies: u64,
    /// How long ago the last backup was made here; `None` if there is none.
    pub backup_age_seconds: Option<u64>,
    /// Log index of the last entry in that backup.
    pub backup_entry: Option<u64>,
    /// The time between two scheduled backups; `None` without a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_interval_seconds: Option<u64>,
    /// Scheduled backups that have failed since this process started.
    #[serde(default)]
    pub backup_failures: u64,
    /// Why the last scheduled backup failed; `None` if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_error: Option<String>,
    /// The protected backups, and the space that they hold. Only the leader knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_protection: Option<crate::backup::BackupProtection>,
    /// The copies on the data disks, if the metadata needs any. Only the leader knows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_copies: Option<crate::disk_copies::DiskCopies>,
    /// Log index of the last entry in the rows.
    pub applied: u64,
    /// Log index up to which the rows are durable by themselves.
    pub synced: u64,
    /// Bytes of the log that hold entries still needed.
    pub log_used_bytes: u64,
    /// Bytes of the log.
    pub log_bytes: u64,
    /// How often the log was purged since the start.
    pub purges: u64,
    /// Bytes of purged entries that the leader keeps for replicas that lag.
    #[serde(default)]
    pub backlog_bytes: u64,
    /// Rows that were looked up or scanned since the start.
    #[serde(default)]
    pub rows_read: u64,
    /// The counters of each partition of which this process has a replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<crate::partitions::ReplicaCounters>,
    /// The load of each partition whose leader has run for a minute; only the leader knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loads: Vec<crate::partitions::LeaderLoad>,
    /// The disk of this process's logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<crate::metadata_disk::MetadataDisk>,
    /// Its replicas, if it has a group of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaReport>,
    /// Volumes that there are, mounted or not.
    #[serde(default)]
    pub volumes: u64,
    /// Volumes that were deleted and whose space is not all free yet.
    #[serde(default)]
    pub volumes_deleted: u64,
    /// Sessions that were ended because their nodes were gone, or by `holdfast session evict`, since this process leads.
    #[serde(default)]
    pub fenced_sessions: u64,
    /// The limits of nodes to their volumes, if there are any; only the leader knows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_access: Option<Box<crate::node_access::NodeAccessReport>>,
    /// The leases of shared mounts; only the leader knows them.
    #[serde(default)]
    pub leases: crate::LeaseReport,
    /// Snapshots, clones and the trash; only the leader knows them.
    #[serde(default)]
    pub snapshots: crate::snapshot::SnapshotSummary,
    /// The data of all volumes; only the leader measures it.
    #[serde(default)]
    pub data_size: Option<crate::volume::DataSize>,
    /// The committed feature level.
    #[serde(default)]
    pub feature_level: u32,
    /// The highest feature level that this process supports.
    #[serde(default)]
    pub supported_level: u32,
    /// What keeps the feature level below the supported one, in a sentence each. Only a cluster's leader knows it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub level_blockers: Vec<String>,
    /// The time until the feature level is raised, if only the rollback window holds it back. In a cluster, only the leader knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_seconds: Option<u64>,
    /// The partitions, if there is more than one; only the leader knows them. The log figures above are those of partition 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<crate::partitions::PartitionsReport>,
}

/// A replica of the metadata.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// Its number, in hexadecimal digits.
    pub id: String,
    /// Where others reach it.
    pub address: String,
    /// The node on which it runs, or last ran. Only the leader knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What it does.
    pub state: ReplicaState,
    /// Entries of the log that it lacks. Only the leader knows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// Set while it responds but stays behind, in any partition. Only the leader knows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<crate::lag::ReplicaLag>,
    /// Its filesystem is nearly full. Only the leader knows that of others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub short_of_space: bool,
    /// Its disk. Only the leader knows those of others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<crate::metadata_disk::MetadataDisk>,
}

impl Report {
    /// Whether the process does its work. The metadata leader of a cluster does so even if volumes with one copy are unavailable:
    /// their owners have accepted that, and a leader that is not ready would hold up every update and drain. The same holds if only
    /// other partitions than its own are read-only.
    pub fn is_serving(&self) -> bool {
        let leads_cluster = self.placement.as_ref().is_some_and(|placement| !placement.nodes.is_empty());
        let lacks_only_single_copies = (self.data.copies_now, self.data.copies) == (0, 1);
        self.state == UpState::Ready
            || (self.state == UpState::ReadOnly && !self.is_read_only(0))
            || (self.state == UpState::Failed && leads_cluster && lacks_only_single_copies)
    }

    /// Appends problems, to both `problems` and `why`.
    pub fn with_problems(mut self, more: impl IntoIterator<Item = Problem>) -> Report {
        self.problems.extend(more);
        Report { why: problem::why(&self.problems), ..self }
    }

    /// Of this process, which serves since then and has nothing more to tell.
    pub fn of_process(cluster: Uuid, starts: u64, since: Instant) -> Report {
        Report {
            version: env!("CARGO_PKG_VERSION").to_string(),
            pid: std::process::id(),
            held: true,
            uptime_seconds: since.elapsed().as_secs(),
            state: UpState::Ready,
            why: None,
            problems: Vec::new(),
            cluster,
            starts,
            mounts: Vec::new(),
            read_cache: None,
            volumes: Vec::new(),
            data: DataReport::default(),
            disks: Vec::new(),
            scrub: None,
            placement: None,
            bucket: None,
            replication: None,
            volume_backups: None,
            metadata: None,
            memory: None,
            sizing: None,
            certificate: None,
            network: None,
            refused: BTreeMap::new(),
        }
    }
}
