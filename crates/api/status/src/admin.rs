//! Administrative requests that move data or change its placement, and their answers.
//!
//! The same JSON documents travel over the admin socket and from the operator to the metadata leader. Every request is
//! idempotent.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::{AccessRequest, RefusedNode};
pub use crate::options::Policy;
use crate::problem::Code;
use crate::scrub::{ScrubRequest, ScrubStatus};
use crate::snapshot::{ChangedFile, SnapshotReport, SnapshotRequest};
use crate::volume::{VolumeReport, VolumeRequest};

/// A request together with its author, who is recorded in the history of jobs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AdminCall {
    /// The user or program that sends the request.
    pub by: String,
    /// What to do.
    pub request: AdminRequest,
}

/// An administrative request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum AdminRequest {
    /// Lists active and recent jobs, oldest first: [`AdminAnswer::Jobs`].
    Jobs,
    /// Pauses a job: [`AdminAnswer::Job`].
    PauseJob {
        /// The job.
        id: u64,
    },
    /// Resumes a paused job: [`AdminAnswer::Job`].
    ResumeJob {
        /// The job.
        id: u64,
    },
    /// Cancels a job: [`AdminAnswer::Job`]. Data that has moved stays where it is.
    CancelJob {
        /// The job.
        id: u64,
        /// The request is refused if the job does something else.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expected: Option<ExpectedJob>,
    },
    /// Limits the rate of all jobs together: [`AdminAnswer::Done`]. Rebuilds are not limited.
    SetRateLimit {
        /// The limit, or `None` to remove it.
        bytes_per_second: Option<u64>,
    },
    /// Moves all data off a disk and keeps it empty: [`AdminAnswer::Job`], or [`AdminAnswer::Done`] if it is drained.
    DrainDisk {
        /// The disk.
        disk: Uuid,
    },
    /// Lets a draining or drained disk store data again: [`AdminAnswer::Done`].
    UndrainDisk {
        /// The disk.
        disk: Uuid,
    },
    /// Drains a disk and then retires it: [`AdminAnswer::Job`], or [`AdminAnswer::Done`] if it is retired.
    RemoveDisk {
        /// The disk.
        disk: Uuid,
    },
    /// Retires a disk at once: [`AdminAnswer::Done`]. If it holds the last complete copy of a placement group, a job
    /// first searches all other disks for that data: [`AdminAnswer::Job`].
    FailDisk {
        /// The disk.
        disk: Uuid,
        /// Retire the disk even if some data exists nowhere else. Otherwise the job fails in that case.
        accept_data_loss: bool,
    },
    /// Overrides the class that a disk's agent reports: [`AdminAnswer::Done`].
    SetDiskClass {
        /// The disk.
        disk: Uuid,
        /// `nvme`, `ssd` or `hdd`; or `auto`, which removes the override.
        class: String,
    },
    /// Evens out the usage of the disks: [`AdminAnswer::Job`].
    Rebalance,
    /// Changes options of a volume or its size: [`AdminAnswer::Job`] if data is converted, or else [`AdminAnswer::Done`]. It replaces
    /// `SetRedundancy`, `SetReduction`, `SetTier` and `SetPathPolicy`. Send it with [`crate::modify::send`].
    ModifyVolume(crate::modify::ModifyVolume),
    /// Says whether the cluster may add copies to a volume: [`AdminAnswer::Done`].
    SetGrowth(crate::growth::SetGrowth),
    /// Changes the redundancy of a volume: [`AdminAnswer::Job`], or [`AdminAnswer::Done`] if it has it.
    SetRedundancy {
        /// The volume's name.
        volume: String,
        /// `replica:N` or `ec:K+M`.
        redundancy: String,
    },
    /// Changes how a volume's new data is reduced: [`AdminAnswer::Done`]. What is `None` stays.
    SetReduction {
        /// The volume's name.
        volume: String,
        /// `none`, `lz4` or `zstd`.
        compression: Option<String>,
        /// Whether it is deduplicated.
        dedupe: Option<bool>,
    },
    /// Changes where a volume's data lives: [`AdminAnswer::Done`]. The data follows in the background. What is `None` stays.
    SetTier {
        /// The volume's name.
        volume: String,
        /// `local`, `tier`, `mirror` or `s3-only`.
        tier: Option<String>,
        /// The redundancy of cold data on the disks, or `none`.
        cold_redundancy: Option<String>,
    },
    /// Sums up the next extents of a volume: [`AdminAnswer::Heat`].
    Heat {
        /// The volume's name.
        volume: String,
        /// `next` of the previous page, or `None` to start.
        cursor: Option<[u8; 16]>,
    },
    /// Lists the directories and files with a policy of their own: [`AdminAnswer::PathPolicies`].
    PathPolicies {
        /// The volume's name.
        volume: String,
    },
    /// Sets the options that the rule names, or removes the path's policy if it names none: [`AdminAnswer::Job`] if data may
    /// have to move, or else [`AdminAnswer::Done`].
    SetPathPolicy {
        /// The volume's name.
        volume: String,
        /// The path and the options.
        rule: PathRule,
    },
    /// Updates storage nodes and lists all of them: [`AdminAnswer::Nodes`]. Names without a disk are ignored.
    UpdateNodes {
        /// The changes; empty to only list the nodes.
        nodes: Vec<NodeUpdate>,
    },
    /// Replaces the marks of all nodes, with or without disks: [`AdminAnswer::Done`].
    MarkNodes {
        /// By the name of the node.
        marks: std::collections::BTreeMap<String, crate::marks::NodeMark>,
    },
    /// Checks that the next files have their copies: [`AdminAnswer::Checked`]. Changes nothing.
    Check {
        /// [`CheckPage::next`] of the previous page, or `None` to start.
        cursor: Option<String>,
        /// The caller knows [`FaultyFile::snapshots`] and [`CheckPage::skipped`]. Otherwise the file of a snapshot has the volume
        /// `VOLUME@SNAPSHOT`, and a page that would skip something is refused.
        #[serde(default)]
        extended: bool,
        /// Answer as if this disk had been retired, unless it works.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        without_disk: Option<Uuid>,
    },
    /// Names the first few files that the leader's background check cannot read: [`AdminAnswer::Checked`], with only its files.
    DamagedFiles,
    /// Shows the storage policy of a volume: [`AdminAnswer::Policy`].
    Policy {
        /// The volume's name.
        volume: String,
    },
    /// Lists or changes the nodes that the cluster refuses: [`AdminAnswer::RefusedNodes`].
    Access(AccessRequest),
    /// Creates, lists or revokes join tokens: [`AdminAnswer::Tokens`]. Repeating a creation yields another token.
    Token(crate::token::TokenRequest),
    /// Shows or rotates the CA: [`AdminAnswer::Ca`].
    Ca(crate::ca::CaRequest),
    /// Shows or controls the scrub: [`AdminAnswer::Scrub`].
    Scrub(ScrubRequest),
    /// Lists volumes ([`AdminAnswer::Volumes`]), creates or resizes one ([`AdminAnswer::Volume`]), or deletes one
    /// ([`AdminAnswer::Done`]).
    Volume(VolumeRequest),
    /// Lists, takes, compares or deletes snapshots.
    Snapshot(SnapshotRequest),
    /// Shows or changes other sites and the replications to them: [`AdminAnswer::Sites`].
    Replication(crate::replication::ReplicationRequest),
    /// Lists or resolves conflicts of two-way replication: [`AdminAnswer::Conflicts`].
    Conflict(crate::conflict::ConflictRequest),
    /// Lists, restores or deletes earlier keys of an encrypted volume: [`AdminAnswer::Keys`].
    Keys(crate::keys::KeyRequest),
    /// The operator reads or stores keys that a KMS wraps: [`AdminAnswer::WrappedKeys`].
    WrappedKeys(crate::keys::WrappedKeyRequest),
    /// Lists or changes the protected metadata backups: [`AdminAnswer::Backups`].
    Backups(crate::backup::BackupRequest),
    /// Shows or changes volume backups, their targets and their plans: [`AdminAnswer::VolumeBackup`].
    VolumeBackup(crate::volume_backup::VolumeBackupRequest),
    /// Lists the partitions of the metadata, or begins to add some: [`AdminAnswer::Partitions`].
    Partitions {
        /// The number of partitions to grow to, or `None` to only list them.
        count: Option<u8>,
    },
    /// Changes the sets of metadata servers, or the moves of partitions between them: [`AdminAnswer::Partitions`].
    Servers {
        /// The addresses of the servers of each set from 1 on. Sets beyond these are emptied and removed.
        sets: Option<Vec<Vec<String>>>,
        /// Whether no new move may begin.
        paused: Option<bool>,
        /// Reverses the running move, and pauses.
        #[serde(default)]
        cancel_move: bool,
    },
    /// Shows or changes stretch mode: [`AdminAnswer::Stretch`].
    Stretch {
        /// The change, or `None` to only show it.
        change: Option<crate::stretch::StretchChange>,
    },
    /// Empties the read caches of clients and gateways: [`AdminAnswer::CacheDropped`].
    DropCache(crate::cache::DropRequest),
    /// Lets a leader use the bucket that it has refused: [`AdminAnswer::Done`]. The status shows the result a few seconds later.
    Bucket {
        /// What the administrator allows.
        order: BucketOrder,
    },
}

/// A decision about the bucket that only an administrator can make.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BucketOrder {
    /// Take the prefix from a copy, a restore or a rebuild of this cluster.
    TakeOver,
    /// Write new recovery points with the recovery key that the leader was started with.
    ChangeKey,
}

/// The answer to an [`AdminRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum AdminAnswer {
    /// The request has taken effect.
    Done,
    /// The job that carries out the request.
    Job(JobReport),
    /// Jobs.
    Jobs {
        /// Oldest first.
        jobs: Vec<JobReport>,
        /// The limit on the rate of all jobs together.
        bytes_per_second: Option<u64>,
    },
    /// Storage nodes.
    Nodes {
        /// Sorted by name.
        nodes: Vec<NodeReport>,
    },
    /// The nodes that the cluster refuses.
    RefusedNodes {
        /// Sorted by name.
        nodes: Vec<RefusedNode>,
    },
    /// Join tokens.
    Tokens {
        /// The new token, the revoked one, or all of them.
        tokens: Vec<crate::token::TokenReport>,
    },
    /// The CA, after the request has taken effect.
    Ca(crate::ca::CaReport),
    /// The sites and replications, after the request has taken effect.
    Sites(crate::replication::SitesReport),
    /// Conflicts of two-way replication.
    Conflicts(crate::conflict::ConflictPage),
    /// The keys of a volume.
    Keys(crate::keys::KeysReport),
    /// Wrapped keys, for the operator.
    WrappedKeys {
        /// In the order of their volumes' IDs.
        keys: Vec<crate::keys::WrappedKey>,
    },
    /// Protected metadata backups.
    Backups(crate::backup::ProtectedBackups),
    /// Volume backups, their targets or their plans.
    VolumeBackup(crate::volume_backup::VolumeBackupAnswer),
    /// The partitions of the metadata.
    Partitions(crate::partitions::PartitionsReport),
    /// Stretch mode, after the request has taken effect.
    Stretch {
        /// `None` if it is off.
        report: Option<Box<crate::stretch::StretchReport>>,
    },
    /// What was deleted from read caches.
    CacheDropped {
        /// The processes that have a cache, sorted by node.
        nodes: Vec<crate::cache::Dropped>,
    },
    /// A page of a check.
    Checked(CheckPage),
    /// The storage policy of a volume.
    Policy(Box<Policy>),
    /// The temperature of some extents.
    Heat(crate::bucket::HeatPage),
    /// The policies of directories and files.
    PathPolicies {
        /// Sorted by path.
        rules: Vec<PathRule>,
    },
    /// The scrub, after the request has taken effect.
    Scrub(ScrubStatus),
    /// All volumes.
    Volumes {
        /// Sorted by name.
        volumes: Vec<VolumeReport>,
    },
    /// A volume, after the request has taken effect.
    Volume(VolumeReport),
    /// Snapshots.
    Snapshots {
        /// By volume, oldest first.
        snapshots: Vec<SnapshotReport>,
    },
    /// One page of a diff.
    Changes {
        /// The files, in no particular order.
        files: Vec<ChangedFile>,
        /// The cursor of the next page, if there is one.
        next: Option<Vec<u8>>,
    },
    /// Nothing was changed.
    Refused {
        /// What is wrong and what to do.
        why: String,
        /// Whether the same request may succeed later, for example after an upgrade has finished.
        temporary: bool,
        /// What kind of refusal it is.
        #[serde(default)]
        code: Code,
    },
}

impl AdminAnswer {
    /// A refusal that repeating the request will not change.
    pub fn refused(why: impl Into<String>) -> AdminAnswer {
        AdminAnswer::coded(Code::Refused, why)
    }

    /// A refusal of a request that may succeed later.
    pub fn later(why: impl Into<String>) -> AdminAnswer {
        AdminAnswer::coded(Code::Unavailable, why)
    }

    /// A refusal with any code. Only [`Code::Unavailable`] is temporary.
    pub fn coded(code: Code, why: impl Into<String>) -> AdminAnswer {
        AdminAnswer::Refused { why: why.into(), temporary: code == Code::Unavailable, code }
    }
}

states! {
    /// What a job does.
    JobKind {
        /// Moves all data off a disk.
        Drain = "drain",
        /// Drains a disk and retires it.
        Remove = "remove",
        /// Searches all disks for the data of a failed disk, and retires it.
        Fail = "fail",
        /// Evens out disk usage, restores the spread over nodes and zones, and merges surplus groups.
        Rebalance = "rebalance",
        /// Changes the redundancy of a volume.
        Redundancy = "redundancy",
        /// Moves a volume's data to the class, the node and the groups that its options ask for.
        Placement = "placement",
        /// Changes the compression or the deduplication of a volume's new data.
        Reduction = "reduction",
        /// Changes where a volume's data lives. The data follows in the background.
        Tier = "tier",
        /// Changes other options of a volume.
        Options = "options",
        /// Finds data that has moved since the restored backup was taken.
        Restore = "restore",
    }
    /// The state of a job.
    JobState {
        /// It works, or waits for the reason in its message.
        Running = "running",
        /// It was paused.
        Paused = "paused",
        /// It has finished.
        Done = "done",
        /// It has ended without reaching its goal.
        Failed = "failed",
        /// It was canceled.
        Canceled = "canceled",
    }
    /// The state of a storage node.
    NodeState {
        /// It is in normal use.
        Active = "active",
        /// It is about to stop, but the data would not yet survive its loss.
        Draining = "draining",
        /// The data survives its loss, so it may be rebooted or removed.
        Drained = "drained",
        /// It will not return, and its data is being rebuilt.
        Removed = "removed",
    }
    /// Why a file cannot be read in full.
    FileFault {
        /// No disk has some of its data, and nothing is left to search. Reads of that part fail with `EIO`.
        Lost = "lost",
        /// Reads of some of its data fail with `EIO`, but the data may return; [`CheckPage::may_return`] says why.
        Missing = "missing",
        /// Some of its data is only on unavailable disks. Reads of that part wait.
        Unavailable = "unavailable",
    }
}

impl JobState {
    /// Whether the job has not ended.
    pub fn is_active(self) -> bool {
        matches!(self, JobState::Running | JobState::Paused)
    }
}

/// A job.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct JobReport {
    /// Its number. Only a restore from a backup makes numbers repeat.
    pub id: u64,
    /// What it does.
    pub kind: JobKind,
    /// The disk's ID or the volume's name; empty for the whole cluster.
    pub target: String,
    /// Its state.
    pub state: JobState,
    /// Bytes moved so far.
    pub done_bytes: u64,
    /// The estimated total, including `done_bytes`.
    pub total_bytes: u64,
    /// The estimated time until it ends, while it makes progress.
    pub remaining_seconds: Option<u64>,
    /// What it is waiting for, or its result.
    pub message: Option<String>,
    /// Its audit trail, oldest first.
    pub history: Vec<JobEvent>,
}

/// What a caller takes a job to do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExpectedJob {
    /// Its [`JobReport::kind`].
    pub kind: JobKind,
    /// Its [`JobReport::target`].
    pub target: String,
}

/// An entry in a job's audit trail.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobEvent {
    /// Seconds since 1970.
    pub at: u64,
    /// The author of the request, or `holdfast` for the cluster's own actions.
    pub by: String,
    /// What happened, such as `started: replica:2 to replica:3` or `paused`.
    pub action: String,
}

/// What is planned for a storage node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeIntent {
    /// It stays in use.
    Stay,
    /// It is about to be rebooted or removed. Only the data that would not survive its loss is copied.
    Drain,
    /// It is gone. Its data is rebuilt without waiting for the timeout. Has no effect while its disks work.
    Remove,
}

/// A change of a storage node. `None` leaves a setting as it is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeUpdate {
    /// The node's name.
    pub name: String,
    /// Its zone; empty for none.
    pub zone: Option<String>,
    /// What is planned for it.
    pub intent: Option<NodeIntent>,
}

/// A storage node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// Its name.
    pub name: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// Its state.
    pub state: NodeState,
    /// Whether any of its disks works.
    pub online: bool,
    /// Its disks that are not retired.
    pub disks: Vec<Uuid>,
    /// Whether any placement group has a slot on it. During the search after a restore, every node may have data.
    pub has_data: bool,
    /// Whether it has the only complete copy of some data, not counting volumes with strict locality.
    #[serde(default)]
    pub has_only_copy: bool,
    /// What a draining node is waiting for, or the warning with which it was declared drained.
    pub message: Option<String>,
}

/// The result of checking a part of all files.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckPage {
    /// The extents that were checked.
    pub extents: u64,
    /// Of these, the ones that can be read but lack a copy.
    pub degraded: u64,
    /// The extents that cannot be read, including those that only a metadata backup needs.
    pub unreadable: u64,
    /// Files that cannot be read in full. A file can appear on several pages.
    pub files: Vec<FaultyFile>,
    /// The snapshots with such files. They can appear on several pages too.
    pub snapshots: Vec<crate::damage::DamagedSnapshot>,
    /// The protected metadata backups whose kept data cannot be read. They can appear on several pages too.
    pub backups: Vec<crate::damage::DamagedBackup>,
    /// The extents that only the bucket has. They were not read.
    pub offloaded: u64,
    /// The blobs that were looked for in the bucket.
    pub blobs: u64,
    /// Of these, the ones that are missing or damaged. Their data may still be on the disks.
    pub damaged_blobs: u64,
    /// Whether the search for all blobs has ended with this page.
    pub is_bucket_checked: bool,
    /// Why the data of files with the fault [`FileFault::Missing`] may return.
    pub may_return: Vec<String>,
    /// What could not be checked, and why.
    pub skipped: Vec<String>,
    /// The metadata was restored at some time, so it does not know a disk that was added after the backup and is still offline.
    pub may_have_unknown_disks: bool,
    /// Whether the server checks snapshots and knows when data may return. Release 0.2 does neither.
    pub is_extended: bool,
    /// The cursor of the next page, or `None` at the end.
    pub next: Option<String>,
}

/// A file that cannot be read in full.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FaultyFile {
    /// The volume's name.
    pub volume: String,
    /// The inode number.
    pub ino: u64,
    /// One of its paths, with bytes outside UTF-8 replaced; `None` if it is open but unlinked.
    pub path: Option<String>,
    /// What is wrong.
    pub fault: FileFault,
    /// The affected bytes; in snapshots, of all versions together.
    pub bytes: u64,
    /// The snapshots in which the file has this fault, or `None` for the present. The path is that in the last of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<crate::damage::SnapshotRange>,
}

/// The placement section of the status document.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PlacementReport {
    /// The jobs that have not ended.
    pub jobs: Vec<JobReport>,
    /// The storage nodes; empty on one machine.
    pub nodes: Vec<NodeReport>,
    /// The spot and tainted nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub marked_nodes: Vec<crate::marks::MarkedNode>,
    /// Disks that are being drained.
    pub draining_disks: Vec<Uuid>,
    /// Disks that are drained and kept empty.
    pub drained_disks: Vec<Uuid>,
    /// Groups that take no new data and are removed once they are empty.
    pub groups_closed: u64,
    /// Groups with two copies on one node.
    pub groups_colocated: u64,
    /// Whether every group keeps a copy if any one zone is lost; `None` with fewer than two zones. It ignores the metadata.
    pub survives_zone_loss: Option<bool>,
    /// The failures that all files survive, with their metadata; `None` while that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survival: Option<Box<crate::survival::Survival>>,
    /// The state of stretch mode, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stretch: Option<Box<crate::stretch::StretchReport>>,
}

/// The policy of a directory or a file, in the text forms of its options. What is `None` is inherited.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PathRule {
    /// From the volume's root.
    pub path: String,
    /// The redundancy of the data.
    pub redundancy: Option<String>,
    /// The compression that new data gets.
    pub compression: Option<String>,
    /// Whether new data is deduplicated.
    pub dedupe: Option<bool>,
    /// The class of the disks that store the data. Only [`AdminRequest::ModifyVolume`] sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_class: Option<String>,
}
