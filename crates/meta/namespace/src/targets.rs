//! The inodes and names that commands and queries concern, which determine the leases that they conflict with.

use alloc::vec;
use alloc::vec::Vec;
use planted_bugs::Bug;
use types::{Ino, VolumeId};

use crate::command::{Command, Reply};
use crate::lease::{WHOLE_VOLUME, lock_lease};
use crate::placement::PlacementQuery;
use crate::query::{Answer, Query};
use crate::snapshots::keys::{is_versioned, local};
use crate::two_way::{self, TwoWayChange};

/// A name that a command creates, replaces or removes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TargetName<'a> {
    /// Its directory.
    pub parent: Ino,
    /// The name.
    pub name: &'a [u8],
    /// Whether the command unlinks an inode that has this name, and so changes that inode too.
    pub is_unlinked: bool,
}

/// The inodes and names that a command affects, as far as they are known before it runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Targets<'a> {
    /// The inodes that it changes; [`WHOLE_VOLUME`] if it can change any. A [`lock_lease`] stands for the locks of a file.
    pub changed: Vec<Ino>,
    /// An inode that it only reads.
    pub read: Option<Ino>,
    /// The names that it changes.
    pub names: Vec<TargetName<'a>>,
}

impl Command {
    /// What the command concerns. A journal has no targets, because its mount holds the leases for all of its commands.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn targets(&self) -> Targets<'_> {
        let named = |parent: &Ino, name, is_unlinked| TargetName { parent: *parent, name, is_unlinked };
        let (changed, read, names) = match self {
            Command::ForRequest { command, .. } => return command.0.targets(),
            Command::TwoWay(_, TwoWayChange::Transaction(steps)) => return two_way::change::targets(steps),
            Command::Create { parent, name, .. } => (vec![*parent], None, vec![named(parent, name, false)]),
            Command::CreateNameless { parent, .. } => (vec![], Some(*parent), vec![]),
            Command::Link { ino, parent, name } => {
                (vec![*ino, *parent], None, vec![named(parent, name, false)])
            }
            Command::Publish(crate::Publish { ino, parent, name, .. }) => {
                (vec![*ino, *parent], None, vec![named(parent, name, true)])
            }
            Command::Unlink { parent, name, .. } | Command::Rmdir { parent, name, .. } => {
                (vec![*parent], None, vec![named(parent, name, true)])
            }
            Command::Rename { parent, name, new_parent, new_name, .. } => (
                vec![*parent, *new_parent],
                None,
                vec![named(parent, name, true), named(new_parent, new_name, true)],
            ),
            Command::SetAttr { ino, .. }
            | Command::SetXattr { ino, .. }
            | Command::RemoveXattr { ino, .. }
            | Command::GrantWrite { ino }
            | Command::Fallocate { ino, .. }
            | Command::Touch { ino, .. }
            | Command::Write { ino, .. }
            | Command::Rewrite { ino, .. } => (vec![*ino], None, vec![]),
            Command::Commit(commit) => (vec![commit.ino], None, vec![]),
            Command::CopyRange { from, to, .. } => (vec![*to], Some(*from), vec![]),
            // These commands can change the project label of any inode below a directory.
            Command::SetQuota { .. } | Command::RemoveQuota { .. } | Command::CountQuota { .. } => {
                (vec![WHOLE_VOLUME], None, vec![])
            }
            // Recall all leases, so that other mounts flush and then read the new limits.
            Command::OwnerQuota(..) => (vec![WHOLE_VOLUME], None, vec![]),
            Command::Lock { .. } if planted_bugs::is(Bug::LockNotRecalled) => return Targets::default(),
            Command::Lock { ino, .. } => (vec![lock_lease(*ino)], None, vec![]),
            Command::ResumeFrom { locks, .. } => {
                (locks.iter().map(|(ino, _)| lock_lease(*ino)).collect(), None, vec![])
            }
            Command::RestoreUnsent { locks, .. } => {
                (locks.iter().map(|lock| lock_lease(lock.ino)).collect(), None, vec![])
            }
            // The sender holds the leases, or the file is blocked.
            Command::Journal { .. } | Command::Intent(..) | Command::Replay(..) => return Targets::default(),
            // No lease covers what these change. A session that has a lock on a file keeps all others from using its lock lease.
            Command::Unpin { .. }
            | Command::UnpinAll { .. }
            | Command::Unlock { .. }
            | Command::TouchAll { .. }
            | Command::ReserveInodes
            | Command::SetSessionKind(..) => return Targets::default(),
            // These are about the cluster, sessions or whole volumes, and change no file that is mounted.
            Command::TwoWay(
                _,
                TwoWayChange::Snapshot(..) | TwoWayChange::DeleteSnapshot(_) | TwoWayChange::ReserveInodes(_),
            )
            | Command::RegisterNode { .. }
            | Command::AddDisk { .. }
            | Command::CreateVolume { .. }
            | Command::SetLimit { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::Settle { .. }
            | Command::Reclaim { .. }
            | Command::DropExtents { .. }
            | Command::Restored { .. }
            | Command::OpenShared { .. }
            | Command::Reopen { .. }
            | Command::DeleteVolume { .. }
            | Command::CreateWithOptions { .. }
            | Command::OpenNumbered { .. }
            | Command::AddGroup { .. }
            | Command::DiskAbsent { .. }
            | Command::DiskBack { .. }
            | Command::SlotFilled { .. }
            | Command::ReplaceSlot { .. }
            | Command::RetireDisk { .. }
            | Command::SlotAbsent { .. }
            | Command::TakeSlot { .. }
            | Command::Placement(..)
            | Command::OpenAdopting { .. }
            | Command::RecordLeases { .. }
            | Command::Snapshot(..)
            | Command::Policy(..)
            | Command::JoinShared { .. }
            | Command::FenceSession { .. }
            | Command::ReopenBeside { .. }
            | Command::RecordScope { .. } => return Targets::default(),
        };
        Targets { changed, read, names }
    }
}

impl Reply {
    /// The inodes that the command unlinked or renamed.
    pub fn unlinked(&self) -> Vec<Ino> {
        match self {
            Reply::Removed(attr) => vec![attr.ino],
            Reply::Renamed { moved, other } => other.iter().chain([moved]).map(|attr| attr.ino).collect(),
            _ => Vec::new(),
        }
    }
}

impl Query {
    /// The volume whose files the query reads.
    pub(crate) fn volume_of_files(&self) -> Option<VolumeId> {
        let of_key = |key: &Vec<u8>| crate::keys::volume_of_range(key, key);
        match self {
            Query::Path { volume, .. }
            | Query::PathEnd { volume, .. }
            | Query::Quotas { volume, .. }
            | Query::QuotasOf { volume, .. }
            | Query::Scattered { volume, .. }
            | Query::Pinned { volume, .. }
            | Query::TestLock { volume, .. }
            | Query::Locks { volume, .. }
            | Query::LockRows { volume, .. }
            | Query::Volume { volume }
            | Query::Placement(PlacementQuery::Parts { volume, .. }) => Some(*volume),
            Query::Rows { from, .. } => of_key(from),
            Query::RowsAt { keys } => keys.iter().filter(|key| is_versioned(local(key))).find_map(of_key),
            query => query.target().map(|(volume, _)| volume),
        }
    }

    /// Whether the query follows references between the rows of files, and so needs them to be consistent.
    pub(crate) fn reads_tree(&self) -> bool {
        self.target().is_some()
            || matches!(
                self,
                Query::Path { .. } | Query::PathEnd { .. } | Query::Quotas { .. } | Query::QuotasOf { .. }
            )
    }

    /// The inode that the query is about, if it shows an inode's state to applications.
    pub fn target(&self) -> Option<(VolumeId, Ino)> {
        match self {
            Query::Lookup { volume, parent: ino, .. }
            | Query::LookupMany { volume, parent: ino, .. }
            | Query::GetAttr { volume, ino }
            | Query::Parent { volume, ino }
            | Query::ReadDir { volume, ino, .. }
            | Query::ReadLink { volume, ino }
            | Query::GetXattr { volume, ino, .. }
            | Query::ListXattr { volume, ino }
            | Query::Map { volume, ino, .. } => Some((*volume, *ino)),
            _ => None,
        }
    }
}

impl Answer {
    /// The inodes whose attributes the answer to a lookup or a listing contains.
    pub fn inodes(&self) -> Vec<Ino> {
        match self {
            Answer::Attr(attr) => vec![attr.ino],
            Answer::Found(found) => found.iter().flatten().map(|(attr, _)| attr.ino).collect(),
            Answer::Entries(entries) => {
                entries.iter().filter(|entry| entry.attr.is_some()).map(|entry| entry.ino).collect()
            }
            _ => Vec::new(),
        }
    }
}
