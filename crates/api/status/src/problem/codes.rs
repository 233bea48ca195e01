//! The table of problem codes.
//!
//! A code never changes its name or its meaning once it is released. To add one, add a row here and one to
//! docs/reference/problems.md.

use serde::{Deserialize, Serialize};

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident = $name:literal,)*) => {
        /// What kind of problem has occurred.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
        pub enum Code {
            $($(#[$doc])* #[serde(rename = $name)] $code,)*
            /// The sender is older and sends no code, or it is newer and sends one that this release lacks.
            #[default]
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl Code {
            /// Every code except [`Code::Unknown`].
            pub const ALL: &[Code] = &[$(Code::$code,)*];

            /// Its name in JSON and in the manual.
            pub fn name(self) -> &'static str {
                match self {
                    $(Code::$code => $name,)*
                    Code::Unknown => "unknown",
                }
            }
        }
    };
}

codes! {
    // Requests
    /// The request cannot be parsed, or is too large.
    Malformed = "malformed",
    /// The token is missing or invalid.
    Unauthenticated = "unauthenticated",
    /// The caller may not make this request.
    Forbidden = "forbidden",
    /// The route or the object does not exist.
    NotFound = "not-found",
    /// Another object has that name.
    Exists = "exists",
    /// The volume is mounted or otherwise in use.
    InUse = "in-use",
    /// A value in the request is not valid.
    Invalid = "invalid",
    /// There is no space for the request.
    Full = "full",
    /// The request was refused for a reason that has no code of its own.
    Refused = "refused",
    /// The request cannot be served now, and may succeed later.
    Unavailable = "unavailable",
    /// An operation failed for a reason that has no code of its own.
    Failed = "failed",

    // Processes and nodes
    /// The process is still starting.
    Starting = "starting",
    /// The replicator stands by while the one on the subject node is active.
    Standby = "standby",
    /// The process cannot reach the metadata service.
    MetadataUnreachable = "metadata-unreachable",
    /// Kubernetes reports a node as NotReady.
    NodeNotReady = "node-not-ready",
    /// The metadata leader does not hear from a node, or from one of its processes.
    NodeSilent = "node-silent",
    /// A node is being drained, and must not be turned off yet.
    NodeDraining = "node-draining",
    /// Data or metadata is on spot nodes.
    SpotNodes = "spot-nodes",
    /// One of three or more zones has a majority of the metadata replicas.
    ReplicasInOneZone = "replicas-in-one-zone",
    /// Processes of several releases are running, or the feature level has not been raised.
    UpgradeUnfinished = "upgrade-unfinished",
    /// A node's clock differs from the others.
    ClockSkew = "clock-skew",
    /// A node's kernel is too old.
    OldKernel = "old-kernel",
    /// A node's disks are slower than they could be, because io_uring is unavailable.
    NoIoUring = "no-io-uring",
    /// A pod uses far more memory than it requests.
    MemoryAboveRequest = "memory-above-request",
    /// File data of the subject node uses the primary network, because the storage network fails or is missing.
    StorageNetwork = "storage-network",
    /// The disk of a read cache fails or does not answer, so reads bypass the cache.
    ReadCacheFailed = "read-cache-failed",
    /// A read cache holds little or nothing, because its filesystem is nearly full.
    ReadCacheNoSpace = "read-cache-no-space",
    /// Data or metadata is stored in memory, so a reboot erases it.
    VolatileStorage = "volatile-storage",
    /// A disk file cannot grow, because it leaves the rest of its filesystem to other programs.
    DiskCannotGrow = "disk-cannot-grow",
    /// A default disk file is nearly full, although its filesystem has room. The field `size_gib` says for how much.
    DiskFileSmall = "disk-file-small",
    /// A data disk is busy with very few operations.
    DiskSlow = "disk-slow",

    // Metadata
    /// This replica follows the leader, whose address is the subject. This is no fault.
    Follower = "follower",
    /// This replica knows no leader.
    NoLeader = "no-leader",
    /// Fewer than a majority of the metadata replicas respond, or would after a requested change.
    NoQuorum = "no-quorum",
    /// A metadata replica does not respond.
    ReplicaAway = "replica-away",
    /// A metadata replica responds, but does not catch up with the leader.
    ReplicaStuck = "replica-stuck",
    /// This replica is empty, and waits for the others.
    ReplicaEmpty = "replica-empty",
    /// This replica was removed from its group.
    ReplicaRemoved = "replica-removed",
    /// The replica to be removed is the leader, and must transfer leadership first.
    ReplicaLeads = "replica-leads",
    /// The filesystem of a metadata replica is nearly full.
    ReplicaShortOfSpace = "replica-short-of-space",
    /// The disk of a metadata replica does not finish a write.
    MetadataDiskHung = "metadata-disk-hung",
    /// The disk of a metadata replica is slow.
    MetadataDiskSlow = "metadata-disk-slow",
    /// The metadata service accepts only reads and deletions.
    MetadataReadOnly = "metadata-read-only",
    /// The leader of a metadata partition is busy nearly all the time.
    MetadataBusy = "metadata-busy",
    /// A metadata partition lacks a replica, or cannot be added yet.
    PartitionDegraded = "partition-degraded",
    /// A metadata partition does not serve.
    PartitionUnavailable = "partition-unavailable",
    /// A copy of the metadata on the data disks is missing or behind.
    MetadataCopyBehind = "metadata-copy-behind",
    /// Metadata backups are missing, overdue, failing or unprotected.
    BackupAtRisk = "backup-at-risk",
    /// Data that a protected metadata backup needs cannot be read.
    BackupDamaged = "backup-damaged",
    /// Compaction is paused for the data that metadata backups need.
    CompactionPaused = "compaction-paused",

    // Data and disks
    /// Some data has fewer copies or shards than it should.
    DataAtRisk = "data-at-risk",
    /// Some data has no reachable copy.
    DataUnavailable = "data-unavailable",
    /// Some data of deleted volumes has no reachable copy. No volume in use needs it.
    TrashUnavailable = "trash-unavailable",
    /// The background check found files or snapshots that cannot be read.
    DataUnreadable = "data-unreadable",
    /// Some data is stored with a lower redundancy than its policy, or a volume cannot get the copies that new nodes allow.
    BelowPolicy = "below-policy",
    /// The key of an encrypted volume cannot be rotated until some of its earlier keys are deleted.
    TooManyKeys = "too-many-keys",
    /// A claim has a key Secret, but its volume is not encrypted.
    NotEncrypted = "not-encrypted",
    /// The operator cannot use the KMS, so new mounts of its volumes wait, or it cannot move or rotate a volume's key.
    KmsFailing = "kms-failing",
    /// Several copies of some data or of the metadata are on one node or in one zone.
    PoorSpread = "poor-spread",
    /// In stretch mode, a data center or the witness does not respond, or the link between the data centers is cut.
    ZoneDown = "zone-down",
    /// In stretch mode, a data center has no complete copy of some data.
    ZoneBehind = "zone-behind",
    /// In stretch mode, a data center could not continue without the other.
    ZoneDegraded = "zone-degraded",
    /// In stretch mode, the nodes, the metadata replicas or the copies are not divided as they should be.
    StretchLayout = "stretch-layout",
    /// Some data is not on the node or the device class that its volume asks for.
    Misplaced = "misplaced",
    /// Corrupt copies were found.
    Corruption = "corruption",
    /// The scrub is paused or overdue, or has skipped disks.
    ScrubIncomplete = "scrub-incomplete",
    /// A job is paused, or makes no progress.
    JobStalled = "job-stalled",
    /// A disk cannot be reached.
    DiskAway = "disk-away",
    /// A write or a flush of a disk has failed.
    DiskFailed = "disk-failed",
    /// A disk is receiving the copies that it lacks.
    DiskFilling = "disk-filling",
    /// The leader does not accept a disk of the subject node. The field `cause` says why.
    DiskRefused = "disk-refused",
    /// This agent has a disk or a device that is not used.
    DiskUnused = "disk-unused",
    /// The disks are nearly full.
    LowSpace = "low-space",
    /// The disks to which a volume is confined, by its device class or its node, are nearly full or gone.
    ClassFull = "class-full",
    /// One disk is nearly full while others are not.
    UnevenDisks = "uneven-disks",

    // Volumes and mounts
    /// A volume is nearly full, in bytes or in inodes.
    VolumeFull = "volume-full",
    /// A claim waits for its volume.
    ClaimPending = "claim-pending",
    /// A scheduled snapshot of the subject volume has failed. The field `cause` says why.
    SnapshotScheduleFailing = "snapshot-schedule-failing",
    /// A pod cannot mount its volume.
    MountFailed = "mount-failed",
    /// A mount was fenced or has lost its processes, and returns errors.
    MountLost = "mount-lost",
    /// A request to a mount has been waiting for long.
    MountStalled = "mount-stalled",
    /// A mount could not store writes that had not been synced.
    WritesLost = "writes-lost",
    /// A mount of a shared volume keeps others waiting.
    LateLeaseHolder = "late-lease-holder",
    /// Programs wait for many small writes to a volume in the mode `strict`, which the mode `cached` would buffer.
    ManySmallWrites = "many-small-writes",
    /// `sync` does not reach a mount, so each close of a written file and each change of a name waits until it is durable. It is only a hint.
    SlowSyncMethod = "slow-sync-method",

    // Certificates
    /// The certificate has expired or will soon, or its renewal keeps failing.
    CertificateExpiring = "certificate-expiring",
    /// The certificate is not valid yet, so a clock is wrong.
    CertificateNotYetValid = "certificate-not-yet-valid",
    /// The certificate was signed by a CA that `ca.crt` does not contain.
    CertificateForeign = "certificate-foreign",
    /// New certificate files cannot be used, so the previous certificate stays in use.
    CertificateUnusable = "certificate-unusable",
    /// The cluster's CA has expired or will soon.
    CaExpiring = "ca-expiring",
    /// The CA is being rotated.
    CaRotating = "ca-rotating",
    /// TLS handshakes have failed in the last minute.
    HandshakeFailures = "handshake-failures",

    // Node access
    /// A node has asked for a volume that it has no grant for.
    NoGrant = "no-grant",
    /// The operator does not send grants, so new pods may not get their volumes.
    GrantsStale = "grants-stale",
    /// Node access is only audited. It is only a hint.
    AccessNotEnforced = "access-not-enforced",

    // The bucket and other sites
    /// The subject volume needs a bucket, and none is configured.
    NoBucket = "no-bucket",
    /// The bucket is not kept up to date.
    BucketBehind = "bucket-behind",
    /// The bucket lacks the data of volumes for which nobody has chosen a tier.
    BucketIncomplete = "bucket-incomplete",
    /// Objects in the bucket are missing or damaged.
    BucketDamaged = "bucket-damaged",
    /// Objects that are no longer needed cannot be deleted.
    BucketGarbage = "bucket-garbage",
    /// A lifecycle rule moves objects to a storage class that may make them unreadable.
    BucketClassUnknown = "bucket-class-unknown",
    /// Another site is unreachable, or the link to it needs attention.
    SiteLink = "site-link",
    /// A replication is stalled, skips files, or misses its objective.
    ReplicationBehind = "replication-behind",
    /// The sites of a replication have diverged.
    SplitBrain = "split-brain",
    /// A two-way replication has unresolved conflicts.
    Conflicts = "conflicts",
    /// A failover would land on a smaller volume.
    SecondaryTooSmall = "secondary-too-small",

    // Volume backups
    /// No process runs volume backups: the replicator is stopped, or is too old.
    NoBackupWorker = "no-backup-worker",
    /// A plan has no complete backup from its last two intervals.
    VolumeBackupOverdue = "volume-backup-overdue",
    /// Volume backups are damaged or partial, or their locks are not renewed.
    VolumeBackupAtRisk = "volume-backup-at-risk",
    /// A backup target cannot be used, or a plan's last attempt has failed.
    VolumeBackupFailing = "volume-backup-failing",
    /// A backup target has no Object Lock, so stolen credentials can delete its backups.
    VolumeBackupUnlocked = "volume-backup-unlocked",
    /// No backup plan covers a volume.
    NoVolumeBackup = "no-volume-backup",
    /// The restore of a volume backup has failed.
    RestoreFailed = "restore-failed",

    // Kubernetes
    /// A node cannot open the FUSE device.
    NoFuse = "no-fuse",
    /// A node has no loop devices, which block volumes need.
    NoLoop = "no-loop",
    /// Something on a node keeps the device of a block volume open after its last pod has ended.
    DeviceHeld = "device-held",
    /// The chart value `kubeletDir` is not kubelet's directory.
    KubeletDir = "kubelet-dir",
    /// A Deployment of Holdfast has no pod.
    NoPod = "no-pod",
    /// A pod of Holdfast does not run.
    PodNotRunning = "pod-not-running",
    /// The namespace has no Cluster resource.
    NoCluster = "no-cluster",
    /// A Cluster, Gateway, Site or Replication resource is not ready.
    ResourceNotReady = "resource-not-ready",

    // Other
    /// `doctor` could not gather all facts.
    Incomplete = "incomplete",
    /// A check has more findings than `doctor` lists.
    MoreFindings = "more-findings",
}
