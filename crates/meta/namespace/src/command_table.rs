//! The feature level, the encoding version and the route of every command.
//!
//! No match here has a wildcard, so a new command does not compile until it has all three. `targets.rs` does the same
//! for the leases that it recalls.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use types::{Feature, VolumeId, VolumeOption};

use crate::encoding::options::short_form;
use crate::replication::Action;
use crate::two_way::TwoWayChange;
use crate::{BucketChange, Command, Journaled, PlacementChange, PolicyChange, SnapshotChange};

/// The encoding version of everything that the first release can read.
pub(crate) const VERSION: u8 = 1;

/// The versions of entries and envelopes that contain newer commands. An entry gets the lowest version that has all its
/// commands, so an earlier release rejects only the entries that it cannot apply.
const WITH_DELETE_VOLUME: u8 = 2;
const WITH_MANY_NODES: u8 = 3;
const WITH_SHARED_VOLUMES: u8 = 4;
const WITH_LOCKS: u8 = 5;
const WITH_EXTENDED_OPTIONS: u8 = 6;
const WITH_PLACEMENT: u8 = 7;
const WITH_INTENTS: u8 = 8;
const WITH_LEASES: u8 = 9;
const WITH_SNAPSHOTS: u8 = 10;
const WITH_POLICIES: u8 = 11;
const WITH_OWNER_QUOTAS: u8 = 12;
const WITH_EXTENDED_INTENTS: u8 = 13;

/// The highest encoding version that this release reads.
pub(crate) const NEWEST_VERSION: u8 = WITH_EXTENDED_INTENTS;

/// A command's line in the table.
pub(crate) struct Spec {
    level: u32,
    /// The lowest encoding version that has the command. Decoders check it, so it never changes after a release.
    pub(crate) version: u8,
    /// The volume whose partition gets the command. `None` if its slot names the volume, or it has no single one.
    pub(crate) volume: Option<VolumeId>,
}

impl Spec {
    /// For a command that needs no feature level.
    fn original(version: u8, volume: Option<VolumeId>) -> Spec {
        Spec { level: 0, version, volume }
    }

    fn of(feature: Feature, version: u8, volume: Option<VolumeId>) -> Spec {
        Spec { level: feature.level(), version, volume }
    }
}

impl Command {
    /// The feature level from which every replica understands the command. The leader does not log it below that.
    pub fn level(&self) -> u32 {
        self.spec().level
    }

    pub(crate) fn spec(&self) -> Spec {
        match self {
            Command::RegisterNode { .. }
            | Command::AddDisk { .. }
            | Command::CreateVolume { .. }
            | Command::DropExtents { .. }
            | Command::Restored { .. }
            | Command::AddGroup { .. }
            | Command::DiskAbsent { .. }
            | Command::DiskBack { .. }
            | Command::SlotFilled { .. }
            | Command::ReplaceSlot { .. }
            | Command::RetireDisk { .. }
            | Command::Create { .. }
            | Command::Link { .. }
            | Command::Unlink { .. }
            | Command::Rmdir { .. }
            | Command::Rename { .. }
            | Command::Unpin { .. }
            | Command::SetAttr { .. }
            | Command::SetXattr { .. }
            | Command::RemoveXattr { .. }
            | Command::GrantWrite { .. }
            | Command::Commit(..)
            | Command::Fallocate { .. }
            | Command::Touch { .. }
            | Command::CreateNameless { .. }
            | Command::CopyRange { .. }
            | Command::SetQuota { .. }
            | Command::RemoveQuota { .. }
            | Command::CountQuota { .. }
            | Command::Rewrite { .. } => Spec::original(VERSION, None),
            Command::SetLimit { volume, .. }
            | Command::OpenSession { volume, .. }
            | Command::CloseSession { volume, .. }
            | Command::Settle { volume, .. }
            | Command::Reclaim { volume, .. } => Spec::original(VERSION, Some(*volume)),
            Command::DeleteVolume { volume, .. } => Spec::original(WITH_DELETE_VOLUME, Some(*volume)),
            Command::SlotAbsent { .. } | Command::TakeSlot { .. } => Spec::original(WITH_MANY_NODES, None),
            Command::OpenNumbered { volume, .. } => Spec::original(WITH_MANY_NODES, Some(*volume)),
            Command::OpenShared { volume, .. } | Command::Reopen { volume, .. } => {
                Spec::original(WITH_SHARED_VOLUMES, Some(*volume))
            }
            Command::Write { .. } | Command::UnpinAll { .. } => Spec::original(WITH_SHARED_VOLUMES, None),
            Command::Lock { .. } | Command::Unlock { .. } => Spec::original(WITH_LOCKS, None),
            Command::OpenAdopting { volume, .. } => Spec::of(Feature::Intents, WITH_INTENTS, Some(*volume)),
            Command::RecordLeases { volume, .. } => Spec::of(Feature::Leases, WITH_LEASES, Some(*volume)),
            Command::ReserveInodes => Spec::of(Feature::Leases, WITH_LEASES, None),
            Command::Publish(..) | Command::SetSessionKind(..) => {
                Spec::of(Feature::Gateways, WITH_LEASES, None)
            }
            Command::OwnerQuota(..) => Spec::of(Feature::OwnerQuotas, WITH_OWNER_QUOTAS, None),
            Command::JoinShared { volume, .. } | Command::ReopenBeside { volume, .. } => {
                Spec::of(Feature::ExtendedIntents, WITH_EXTENDED_INTENTS, Some(*volume))
            }
            Command::Replay(..) => Spec::of(Feature::ExtendedIntents, WITH_EXTENDED_INTENTS, None),
            Command::FenceSession { volume, .. } => {
                Spec::of(Feature::FenceRecords, WITH_EXTENDED_INTENTS, Some(*volume))
            }
            Command::ResumeFrom { .. } => Spec::of(Feature::FenceRecords, WITH_EXTENDED_INTENTS, None),
            Command::RestoreUnsent { .. } => Spec::of(Feature::LockLeases, WITH_EXTENDED_INTENTS, None),
            Command::TouchAll { .. } => Spec::of(Feature::SharedAtimes, WITH_EXTENDED_INTENTS, None),
            Command::RecordScope { volume, .. } => {
                Spec::of(Feature::LeaseScopes, WITH_EXTENDED_INTENTS, Some(*volume))
            }
            Command::Intent(intent) => match intent.cipher {
                None => Spec::of(Feature::Intents, WITH_INTENTS, None),
                Some(_) => Spec::of(Feature::ExtendedIntents, WITH_EXTENDED_INTENTS, None),
            },
            Command::CreateWithOptions { options, .. } => {
                let version = short_form(options).map_or(WITH_EXTENDED_OPTIONS, |_| WITH_MANY_NODES);
                Spec { level: options.level(), version, volume: None }
            }
            Command::Placement(change) => of_placement(change),
            Command::Snapshot(change) => Spec {
                level: change.level(),
                version: WITH_SNAPSHOTS,
                volume: change.volumes().first().copied(),
            },
            Command::TwoWay(
                volume,
                TwoWayChange::Transaction(_)
                | TwoWayChange::Snapshot(..)
                | TwoWayChange::DeleteSnapshot(_)
                | TwoWayChange::ReserveInodes(_),
            ) => Spec::of(Feature::Replication, WITH_SNAPSHOTS, Some(*volume)),
            Command::Policy(
                volume,
                _,
                PolicyChange::SetKey { .. } | PolicyChange::Index(_) | PolicyChange::CheckOptions,
            ) => Spec::of(Feature::Policies, WITH_POLICIES, Some(*volume)),
            Command::Policy(volume, _, PolicyChange::ReviewPaths) => {
                Spec::of(Feature::ArrivalPolicies, WITH_POLICIES, Some(*volume))
            }
            Command::Policy(volume, _, PolicyChange::ConfirmKey(_)) => {
                Spec::of(Feature::KeyExpiry, WITH_POLICIES, Some(*volume))
            }
            Command::Journal { commands } => of_journal(commands),
            Command::ForRequest { command, .. } => {
                Spec { level: command.0.level(), version: WITH_SHARED_VOLUMES, volume: None }
            }
        }
    }
}

fn of_journal(commands: &[Journaled]) -> Spec {
    let mut all = Spec::original(VERSION, None);
    for Journaled { command, .. } in commands {
        let one = command.spec();
        all.level =
            all.level.max(if command.is_of_locks() { Feature::LockLeases.level() } else { one.level });
        // Released journals have the other commands in the first version; see docs/FORMATS/rows.md.
        if one.version >= WITH_OWNER_QUOTAS || matches!(command, Command::Intent(_)) {
            all.version = all.version.max(one.version);
        }
    }
    all
}

fn of_placement(change: &PlacementChange) -> Spec {
    let of = |feature, volume| Spec::of(feature, WITH_PLACEMENT, volume);
    match change {
        PlacementChange::RaiseLevel { .. } => Spec::original(WITH_PLACEMENT, None),
        PlacementChange::SetCopies { volume, .. }
        | PlacementChange::SetCode { volume, .. }
        | PlacementChange::SetReduction { volume, .. } => of(Feature::Policies, Some(*volume)),
        PlacementChange::AddCodedGroup { .. } | PlacementChange::Relabel { .. } => {
            of(Feature::Policies, None)
        }
        PlacementChange::Partitions(crate::PartitionChange::FollowRestore { .. }) => {
            of(Feature::MetadataServers, None)
        }
        PlacementChange::Partitions(..) => of(Feature::Partitions, None),
        PlacementChange::Target(..) => of(Feature::MetadataServers, None),
        PlacementChange::Backups(..) => of(Feature::BackupHolds, None),
        PlacementChange::Keys { volume, .. } => of(Feature::EarlierKeys, Some(*volume)),
        PlacementChange::Packing { volume, .. } => of(Feature::Repacking, Some(*volume)),
        PlacementChange::AddPinnedGroup { .. } => of(Feature::Locality, None),
        PlacementChange::PutRecord { .. }
        | PlacementChange::CloseGroup { .. }
        | PlacementChange::OpenGroup { .. }
        | PlacementChange::RemoveGroup { .. }
        | PlacementChange::CompleteMove { .. }
        | PlacementChange::Salvage { .. }
        | PlacementChange::ForgetDisk { .. }
        | PlacementChange::OpenLayout { .. }
        | PlacementChange::Relocate { .. } => of(Feature::Jobs, None),
        PlacementChange::SetPathPolicies { volume, policies } => {
            let has_class = policies.iter().any(|(_, policy)| policy.device_class.is_some());
            of(if has_class { Feature::DeviceClasses } else { Feature::Policies }, Some(*volume))
        }
        PlacementChange::SetOptions { volume, changes } => {
            let spec = of(Feature::SetOptions, Some(*volume));
            let options =
                changes.iter().filter_map(|(name, _)| VolumeOption::named(core::str::from_utf8(name).ok()?));
            Spec { level: options.map(|option| option.level).fold(spec.level, u32::max), ..spec }
        }
        PlacementChange::Bucket(change) => match change {
            BucketChange::SetTier { volume, .. } => of(Feature::Bucket, Some(*volume)),
            BucketChange::Follow { .. } => of(Feature::BucketEverywhere, None),
            BucketChange::Adopt { .. }
            | BucketChange::Bury { .. }
            | BucketChange::Begin { .. }
            | BucketChange::Attach { .. }
            | BucketChange::Abandon { .. }
            | BucketChange::Forget { .. }
            | BucketChange::Cut
            | BucketChange::Cover { .. }
            | BucketChange::Evict { .. }
            | BucketChange::Detach { .. }
            | BucketChange::Reattach { .. } => of(Feature::Bucket, None),
        },
    }
}

impl SnapshotChange {
    /// As [`Command::level`].
    pub fn level(&self) -> u32 {
        match self {
            SnapshotChange::BackupPlan(..) => Feature::VolumeBackups.level(),
            SnapshotChange::Create { .. }
            | SnapshotChange::Delete(..)
            | SnapshotChange::Flatten(..)
            | SnapshotChange::Rollback { .. }
            | SnapshotChange::SetRetention { .. }
            | SnapshotChange::Trash { .. }
            | SnapshotChange::AgeTrash { .. }
            | SnapshotChange::Untrash { .. }
            | SnapshotChange::Purge(..) => Feature::Snapshots.level(),
            SnapshotChange::Clone { options, .. } => options.level().max(Feature::Snapshots.level()),
            SnapshotChange::Replication(change) => match change.action {
                Action::Create(_) if change.is_of_restore() => Feature::VolumeBackups.level(),
                Action::Rename(..) => Feature::VolumeBackups.level(),
                Action::Create(..)
                | Action::Delete
                | Action::Demote
                | Action::Promote(..)
                | Action::Resync(..)
                | Action::Advance
                | Action::Snapshot { .. }
                | Action::Confirm { .. }
                | Action::Abandon(..)
                | Action::Pin(..)
                | Action::Begin(..)
                | Action::Attach { .. }
                | Action::Import(..)
                | Action::Finish(..) => Feature::Replication.level(),
            },
        }
    }
}
