//! Deliberate bugs that prove the tests can catch them.
//!
//! A test suite that has never failed proves little. With the `enabled` feature, a run selects one bug with [`plant`].
//! Without the feature, [`is`] is the constant `false` and the bugs are compiled out.
#![no_std]

/// A mistake that one place in the code makes while it is planted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Bug {
    /// A flush that is asked for never reaches the disk.
    NoFlush = 1,
    /// A put is acknowledged when it is written, not when it is flushed.
    AckBeforeFlush = 2,
    /// Blocks of a deleted fragment are handed out before the delete's record is flushed.
    ReuseBeforeDeleteFlush = 3,
    /// The Raft log is purged past what the row store has synced.
    PurgePastSynced = 4,
    /// A read error in a log is taken for its end.
    EioIsEndOfLog = 5,
    /// Checksums are not compared.
    NoCrc = 6,
    /// A leader answers reads without asking whether it still leads.
    ReadUnconfirmed = 7,
    /// A leader relies on a lease that is longer than the election timeout.
    LongLease = 8,
    /// An entry of the Raft log is acknowledged before it is durable.
    EntryNotDurable = 9,
    /// A vote is given before it is durable.
    VoteNotDurable = 10,
    /// A follower applies entries that are not committed.
    ApplyUncommitted = 11,
    /// A truncation of the Raft log takes one entry more than it should.
    TruncateTooMuch = 12,
    /// A snapshot is installed without its membership.
    SnapshotWithoutMembers = 13,
    /// The command slots of sessions are missing in a snapshot.
    SnapshotWithoutSlots = 14,
    /// A replica that has lost its data keeps its replica ID.
    SameReplicaId = 15,
    /// The sweep deletes copies under the open layout, which a relocation may still commit.
    SweepOpenLayout = 16,
    /// A slot moves to another disk without a fence against writers with an old map.
    MoveWithoutFence = 17,
    /// The old copies of an extent are deleted although it was not relocated.
    DeleteUnrelocated = 18,
    /// A node's drain counts copies on other drained nodes as safe.
    DrainIgnoresDrainedNodes = 19,
    /// A disk is given up without the check that other disks have its data.
    SalvageUnchecked = 20,
    /// A slot is taken over by a disk on a node that has another slot of the group.
    TakeoverIgnoresNodes = 21,
    /// A disk is not checked for missing copies after its agent has restarted.
    NoAuditAfterRestart = 22,
    /// An intent is stored although a commit has already included its writes.
    IntentAfterItsCommit = 23,
    /// A file's mtime is set without committing its logged writes first, so that a replay undoes it.
    TimesOvertakeIntents = 24,
    /// A sync does not log the writes that a background flush is storing.
    SyncTrustsFlush = 25,
    /// A lease is granted while a change of its inode is being committed.
    GrantDuringChange = 26,
    /// A mount accepts a grant that a recall has overtaken.
    GrantAfterRecall = 27,
    /// A new leader does not wait for the leases that its predecessor granted.
    LeaderForgetsLeases = 28,
    /// A mount counts its leases from when a poll was answered, not from when it was sent.
    LeaseFromResponse = 29,
    /// The write lease of a silent mount is dropped without fencing its session.
    WriterNotFenced = 30,
    /// A deleted snapshot is removed although a clone reads it.
    CloneHoldsNothing = 31,
    /// The copy of an inherited row in a clone's history does not count as a reference to its extent.
    InheritedVersionUncounted = 32,
    /// Deleting a snapshot drops versions that an older one sees too.
    PruneIgnoresOlderSnapshots = 33,
    /// Reclaim frees an extent that a recovery point has not uploaded yet.
    CutSparesNothing = 34,
    /// Garbage collection deletes an object that an older recovery point still references.
    CollectIgnoresRoots = 35,
    /// A recovery point is published before its extents are uploaded.
    RootBeforeUploads = 36,
    /// A rebuilt cluster forgets the objects that were written after its recovery point.
    RebuildLeaks = 37,
    /// A two-way merge deletes a file that this site has changed, without keeping it.
    MergeDropsLoser = 38,
    /// A two-way merge overwrites a file without checking that it is still as it was compared.
    MergeWithoutGuard = 39,
    /// The peer is not told of the changes that a two-way merge has rejected.
    RejectionNotSent = 40,
    /// The peer's winning ranges are written over the losing file, not over the common version.
    MergeMixesBytes = 41,
    /// A mount keeps the cached map of a file when it loses the file's lease.
    MapOutlivesLease = 42,
    /// The files that a fenced mount has logged are served before their replay.
    IntentsNotBlocked = 43,
    /// A new engine assumes that the callers of its predecessor have woken up soon after their replies.
    EarlierCallersUnwatched = 44,
    /// A holder that polls is awaited for as long as it takes to return a lease.
    RecallWithoutDeadline = 45,
    /// A new leader keeps every file of the volume waiting for a holder that cannot flush.
    HolderBlocksVolume = 46,
    /// A silent writer is fenced as soon as a request needs its lease, although all mounts were away.
    FenceWithoutGrace = 47,
    /// A mount that resumes after a fence does not report the writes that it has lost.
    LostWriteUnreported = 48,
    /// A mount assumes that a caller has woken up, and started the lifetime of a name, soon after the reply.
    WakeUpAssumed = 49,
    /// The bucket has only one copy of each recovery point and of each metadata object.
    OneCopyOfMetadata = 50,
    /// The leader does not verify the objects that its recovery points reference.
    RootsUnverified = 51,
    /// A leader accepts any owner of its cluster and generation, so a copy of the cluster writes beside it.
    OwnerIgnoresWriter = 52,
    /// A restored cluster continues in a generation that an earlier restore has used.
    RestoreSharesGeneration = 53,
    /// The later removal of a directory wins against what the other site has put into it.
    RemovalTakesUnseen = 54,
    /// A directory that survives its removal, because the other site has moved it, returns without its files.
    SurvivorLosesSubtree = 55,
    /// A directory that loses its name to another file moves to the conflicts with all that it contains.
    DirectoryLeavesTree = 56,
    /// A two-way merge combines directories, moves and permissions without regard to who gains access.
    MergeWidensAccess = 57,
    /// A later link or change of attributes wins against a deletion, and makes an earlier write count as later.
    MetadataUndoesContent = 58,
    /// A change of the mtime alone conflicts with a deletion.
    TouchConflicts = 59,
    /// If both sites resolve a conflict differently, the deletions of both apply.
    ResolutionsDestroyVersion = 60,
    /// A restored loser brings back the permissions that it had at the time of the conflict.
    ResolutionWidensAccess = 61,
    /// A mount that cannot store the writes of a recalled file discards them.
    StalledWritesDiscarded = 62,
    /// A mount does not tell a new leader of its stalled files.
    MarksNotRepeated = 63,
    /// The pages that only old versions of map rows use are not counted.
    HistoryUsesUncounted = 64,
    /// An extent moves into a carrier although a page that was left out has come into use again.
    RepackIgnoresRevivedPages = 65,
    /// Repacking frees an extent that a protected backup names.
    RepackTakesNoHold = 66,
    /// A lock request does not recall the lease under which another mount grants the locks of the file.
    LockNotRecalled = 67,
    /// A journal batch that has overtaken its predecessor is applied.
    BatchOvertakes = 68,
    /// A leader reports a voter as removed while the membership is still joint.
    RosterBeforeCommit = 69,
    /// A move makes a learner a voter although it has not caught up.
    SwapUnreadyLearner = 70,
    /// A move adds the target's learners to the voters, instead of swapping them.
    MoveEnlargesGroup = 71,
    /// A replica is deleted by a roster from before it joined.
    StaleRosterDeletes = 72,
    /// The old copy of a moved extent is deleted because it has a bad block, although the new one lacks blocks that it may have.
    DamagedStrayDeleted = 73,
    /// A mount answers a fill at the end of a truncated file while the kernel may still have the old size.
    KernelSizeUnchecked = 74,
}

impl Bug {
    /// Every bug that can be planted.
    pub const ALL: [Bug; 74] = [
        Bug::NoFlush,
        Bug::AckBeforeFlush,
        Bug::ReuseBeforeDeleteFlush,
        Bug::PurgePastSynced,
        Bug::EioIsEndOfLog,
        Bug::NoCrc,
        Bug::ReadUnconfirmed,
        Bug::LongLease,
        Bug::EntryNotDurable,
        Bug::VoteNotDurable,
        Bug::ApplyUncommitted,
        Bug::TruncateTooMuch,
        Bug::SnapshotWithoutMembers,
        Bug::SnapshotWithoutSlots,
        Bug::SameReplicaId,
        Bug::SweepOpenLayout,
        Bug::MoveWithoutFence,
        Bug::DeleteUnrelocated,
        Bug::DrainIgnoresDrainedNodes,
        Bug::SalvageUnchecked,
        Bug::TakeoverIgnoresNodes,
        Bug::NoAuditAfterRestart,
        Bug::IntentAfterItsCommit,
        Bug::TimesOvertakeIntents,
        Bug::SyncTrustsFlush,
        Bug::GrantDuringChange,
        Bug::GrantAfterRecall,
        Bug::LeaderForgetsLeases,
        Bug::LeaseFromResponse,
        Bug::WriterNotFenced,
        Bug::CloneHoldsNothing,
        Bug::InheritedVersionUncounted,
        Bug::PruneIgnoresOlderSnapshots,
        Bug::CutSparesNothing,
        Bug::CollectIgnoresRoots,
        Bug::RootBeforeUploads,
        Bug::RebuildLeaks,
        Bug::MergeDropsLoser,
        Bug::MergeWithoutGuard,
        Bug::RejectionNotSent,
        Bug::MergeMixesBytes,
        Bug::MapOutlivesLease,
        Bug::IntentsNotBlocked,
        Bug::EarlierCallersUnwatched,
        Bug::RecallWithoutDeadline,
        Bug::HolderBlocksVolume,
        Bug::FenceWithoutGrace,
        Bug::LostWriteUnreported,
        Bug::WakeUpAssumed,
        Bug::OneCopyOfMetadata,
        Bug::RootsUnverified,
        Bug::OwnerIgnoresWriter,
        Bug::RestoreSharesGeneration,
        Bug::RemovalTakesUnseen,
        Bug::SurvivorLosesSubtree,
        Bug::DirectoryLeavesTree,
        Bug::MergeWidensAccess,
        Bug::MetadataUndoesContent,
        Bug::TouchConflicts,
        Bug::ResolutionsDestroyVersion,
        Bug::ResolutionWidensAccess,
        Bug::StalledWritesDiscarded,
        Bug::MarksNotRepeated,
        Bug::HistoryUsesUncounted,
        Bug::RepackIgnoresRevivedPages,
        Bug::RepackTakesNoHold,
        Bug::LockNotRecalled,
        Bug::BatchOvertakes,
        Bug::RosterBeforeCommit,
        Bug::SwapUnreadyLearner,
        Bug::MoveEnlargesGroup,
        Bug::StaleRosterDeletes,
        Bug::DamagedStrayDeleted,
        Bug::KernelSizeUnchecked,
    ];

    /// Whether the bug shows only with several Raft replicas.
    pub fn needs_replicas(self) -> bool {
        (Bug::ReadUnconfirmed as u8..=Bug::SameReplicaId as u8).contains(&(self as u8))
    }

    /// Whether the bug shows only while a partition moves to other servers.
    pub fn is_in_moves(self) -> bool {
        (Bug::RosterBeforeCommit as u8..=Bug::StaleRosterDeletes as u8).contains(&(self as u8))
    }

    /// Whether the bug is in the placement driver, and shows only in a cluster of storage nodes.
    pub fn is_in_placement(self) -> bool {
        (Bug::SweepOpenLayout as u8..=Bug::NoAuditAfterRestart as u8).contains(&(self as u8))
            || self == Bug::DamagedStrayDeleted
    }

    /// Whether the bug is in the intent log or the journal, and shows only with a mount.
    pub fn is_in_intent_log(self) -> bool {
        (Bug::IntentAfterItsCommit as u8..=Bug::SyncTrustsFlush as u8).contains(&(self as u8))
            || self == Bug::BatchOvertakes
    }

    /// Whether the bug shows only with several shared mounts.
    pub fn is_in_leases(self) -> bool {
        self.is_in_lease_protocol()
            || (Bug::MapOutlivesLease as u8..=Bug::WakeUpAssumed as u8).contains(&(self as u8))
            || matches!(self, Bug::StalledWritesDiscarded | Bug::MarksNotRepeated | Bug::LockNotRecalled)
            || self == Bug::KernelSizeUnchecked
    }

    /// Whether the bug is in the lease protocol itself. The crate `protocol-models` also catches these bugs.
    pub fn is_in_lease_protocol(self) -> bool {
        (Bug::GrantDuringChange as u8..=Bug::WriterNotFenced as u8).contains(&(self as u8))
    }

    /// Whether the bug is in snapshots, clones or repacking. The crate `snapshot-model` catches these bugs.
    pub fn is_in_snapshots(self) -> bool {
        (Bug::CloneHoldsNothing as u8..=Bug::PruneIgnoresOlderSnapshots as u8).contains(&(self as u8))
            || (Bug::HistoryUsesUncounted as u8..=Bug::RepackTakesNoHold as u8).contains(&(self as u8))
    }

    /// Whether the bug is in the bucket sync. The crate `bucket-model` catches these bugs.
    pub fn is_in_bucket(self) -> bool {
        (Bug::CutSparesNothing as u8..=Bug::RebuildLeaks as u8).contains(&(self as u8))
            || (Bug::OneCopyOfMetadata as u8..=Bug::RestoreSharesGeneration as u8).contains(&(self as u8))
    }

    /// Whether the bug is in two-way replication. The crate `two-way-model` catches these bugs.
    pub fn is_in_two_way(self) -> bool {
        (Bug::MergeDropsLoser as u8..=Bug::MergeMixesBytes as u8).contains(&(self as u8))
            || (Bug::RemovalTakesUnseen as u8..=Bug::ResolutionWidensAccess as u8).contains(&(self as u8))
    }
}

#[cfg(feature = "enabled")]
static PLANTED: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

/// Plants `bug` for the rest of the process, or until another call; `None` removes it.
#[cfg(feature = "enabled")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u8), core::sync::atomic::Ordering::Relaxed);
}

/// Whether `bug` is planted.
#[cfg(feature = "enabled")]
pub fn is(bug: Bug) -> bool {
    PLANTED.load(core::sync::atomic::Ordering::Relaxed) == bug as u8
}

/// Whether `bug` is planted: never, in this build.
#[cfg(not(feature = "enabled"))]
#[inline(always)]
pub const fn is(_bug: Bug) -> bool {
    false
}
