//! The table of feature levels: what each release has added that older processes do not understand.
//!
//! During a rolling upgrade, an old replica would stop at a new command, or compute other rows by an old rule. So a
//! feature stays off until the cluster has committed its level. Code asks [`Feature::is_in`], and compares no numbers.

/// The highest feature level that this release supports. Release 0.1 has level 0, and each later one has added a level.
pub const FEATURE_LEVEL: u32 = 4;

/// Something that needs a feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// The placement driver's records, and the jobs that move data.
    Jobs,
    /// More placement groups than release 0.1 allows.
    ManyGroups,
    /// Agents report their usage by group, and replicas report to the leader.
    Reports,
    /// The leader answers the requests of the admin API.
    AdminApi,
    /// Snapshots, clones and the trash.
    Snapshots,
    /// Volume options other than the number of copies, and path policies.
    Policies,
    /// The bucket, for metadata partition 0.
    Bucket,
    /// Several metadata partitions.
    Partitions,
    /// The sessions of gateways, and their atomic replacement of files.
    Gateways,
    /// One-way and two-way replication.
    Replication,
    /// Quotas of users and groups.
    OwnerQuotas,
    /// A volume's limits on inodes and attribute bytes.
    MetadataLimits,
    /// Leases of shared mounts.
    Leases,
    /// The intent log of exclusive mounts without encryption.
    Intents,
    /// A mount commits to a file that it has created without asking for a grant.
    ImplicitGrants,
    /// Times follow a clock that was set back.
    ClockSteps,
    /// The intent log of encrypted volumes and shared mounts.
    ExtendedIntents,
    /// A fenced shared mount resumes, and the inode numbers of a lost exclusive one are skipped.
    FenceRecords,
    /// The inodes and deadlines of leases outlast a change of the leader.
    LeaseScopes,
    /// Agents queue disk I/O by class, so rebuilds need no pauses.
    IoClasses,
    /// The bucket, for all metadata partitions.
    BucketEverywhere,
    /// The protection of metadata backups.
    BackupHolds,
    /// The epochs of restored metadata follow the clock.
    RestoreEpochs,
    /// Backup plans and restores of volumes.
    VolumeBackups,
    /// One command changes any options of a volume.
    SetOptions,
    /// Locality, narrow volumes, pinned groups and the zones of clients.
    Locality,
    /// Device classes of disks, volumes and paths.
    DeviceClasses,
    /// Stretch mode.
    Stretch,
    /// Block volumes.
    BlockVolumes,
    /// The read cache of a node.
    ReadCache,
    /// Limits on a volume's throughput and operations.
    Limits,
    /// The leader tells clients and the operator the health of volumes.
    VolumeHealth,
    /// The names of clients and the devices of disks outlast a change of the leader.
    NodeRecords,
    /// Shared data gets the highest redundancy that any volume, snapshot or path asks for.
    SharedRedundancy,
    /// A snapshot cannot be deleted during a rollback to it.
    RollbackHolds,
    /// Replicated data shares extents, and follows the path policies of its new site.
    ArrivalPolicies,
    /// Replication continues past a file that cannot be transferred.
    ReplicationGaps,
    /// A volume keeps the wrapped keys that mounts have replaced.
    EarlierKeys,
    /// Scheduled metadata backups are compressed.
    CompressedBackups,
    /// Times and zones of backup plans, the end of their series, and the bandwidth of targets.
    BackupCalendars,
    /// Reclaim keeps its position in the map of every deleted file, not only in a clone.
    ReclaimCursors,
    /// The use of each page is counted, and the dead bytes of extents are freed by repacking.
    Repacking,
    /// A fence record has the replies to the last journal batch.
    FencedJournals,
    /// A join token limits its nodes to some volumes.
    LimitedTokens,
    /// Mounts in the mode `strict` put small writes into the intent log.
    LoggedWrites,
    /// A mount grants the locks of a file itself while no other mount uses them.
    LockLeases,
    /// A KMS wraps the keys of volumes, and only the operator stores such keys.
    KmsKeys,
    /// Further sets of metadata servers, and the moves of partitions between sets.
    MetadataServers,
    /// A commit that its mount has already acknowledged may name a placement group that was removed since.
    LateCommits,
    /// Repacking drops the bad blocks that no file uses.
    DamageRepacking,
    /// The operator erases what a metadata replica has left on its former node.
    ReplicaErasure,
    /// A volume deletes its earlier keys a week after a mount has opened the current one.
    KeyExpiry,
    /// A cluster that only audits node access by default begins to enforce it.
    DefaultEnforcement,
    /// A redundancy that nobody chose grows with the cluster.
    GrowingRedundancy,
    /// The metadata has copies without a vote, where there are too few nodes for more voters.
    MetadataCopies,
    /// A rollback keeps the limits of quotas.
    RollbackQuotas,
    /// Reads on shared mounts update the atime, and recall no lease for that.
    SharedAtimes,
    /// A volume's row says that somebody chose the tier `local`.
    ChosenLocalTier,
    /// New blobs in the bucket are encrypted.
    EncryptedBlobs,
    /// New encrypted volumes also encrypt their link targets and attribute values.
    EncryptedAttributes,
    /// New replications pair their volumes by name.
    NamedPairs,
}

impl Feature {
    /// The level that introduced it. That of a released feature never changes.
    pub const fn level(self) -> u32 {
        match self {
            Feature::Jobs
            | Feature::ManyGroups
            | Feature::Reports
            | Feature::AdminApi
            | Feature::Snapshots
            | Feature::Policies
            | Feature::Bucket
            | Feature::Partitions
            | Feature::Gateways
            | Feature::Replication
            | Feature::OwnerQuotas
            | Feature::MetadataLimits
            | Feature::Leases
            | Feature::Intents
            | Feature::ImplicitGrants
            | Feature::ClockSteps => 1,
            Feature::ExtendedIntents
            | Feature::FenceRecords
            | Feature::LeaseScopes
            | Feature::IoClasses
            | Feature::BucketEverywhere
            | Feature::BackupHolds
            | Feature::RestoreEpochs
            | Feature::VolumeBackups
            | Feature::SetOptions
            | Feature::Locality
            | Feature::DeviceClasses
            | Feature::Stretch
            | Feature::BlockVolumes
            | Feature::ReadCache
            | Feature::Limits
            | Feature::VolumeHealth
            | Feature::NodeRecords
            | Feature::SharedRedundancy
            | Feature::RollbackHolds
            | Feature::ArrivalPolicies
            | Feature::ReplicationGaps => 2,
            Feature::EarlierKeys
            | Feature::CompressedBackups
            | Feature::BackupCalendars
            | Feature::ReclaimCursors
            | Feature::Repacking
            | Feature::FencedJournals
            | Feature::LimitedTokens
            | Feature::KmsKeys
            | Feature::MetadataServers
            | Feature::LoggedWrites
            | Feature::LockLeases
            | Feature::LateCommits => 3,
            Feature::DamageRepacking
            | Feature::ReplicaErasure
            | Feature::KeyExpiry
            | Feature::DefaultEnforcement
            | Feature::GrowingRedundancy
            | Feature::MetadataCopies
            | Feature::ChosenLocalTier
            | Feature::EncryptedBlobs
            | Feature::RollbackQuotas
            | Feature::EncryptedAttributes
            | Feature::NamedPairs
            | Feature::SharedAtimes => 4,
        }
    }

    /// Whether `level` includes it: the level that a cluster has committed, or the highest that a process supports.
    pub const fn is_in(self, level: u32) -> bool {
        level >= self.level()
    }
}
