//! The read and write sets of commands and queries: which rows each needs or changes.

use namespace::limits::UNPINNED_MAX;
use namespace::{Command, Content, FallocateMode, Query};
use types::{ExtentId, Ino};

/// The new extents that a command commits. `None` if only the service can run the command: it also refers to
/// existing extents, or it depends on the rows of removed quotas, which the service may delete in the
/// background at any time.
pub(super) fn fresh_extents(command: &Command) -> Option<Vec<ExtentId>> {
    let commit = match command {
        Command::Commit(commit) => commit,
        Command::Rewrite { .. }
        | Command::SetQuota { .. }
        | Command::RemoveQuota { .. }
        | Command::CountQuota { .. }
        | Command::OwnerQuota(..) => return None,
        _ => return Some(Vec::new()),
    };
    let Content::Segments { extents, segments } = &commit.content else { return Some(Vec::new()) };
    let fresh: Vec<ExtentId> = extents.iter().map(|extent| extent.id).collect();
    segments.iter().all(|segment| fresh.contains(&segment.extent)).then_some(fresh)
}

/// The inode whose file map a command edits. If that inode is not cached, it most likely has map
/// rows already, so only the service can run the command, and fetching the inode's row to find out would
/// waste a round trip.
pub(super) fn inode_with_map(command: &Command) -> Option<Ino> {
    match command {
        Command::Commit(commit) if matches!(commit.content, Content::Segments { .. }) => Some(commit.ino),
        Command::Fallocate { ino, mode: FallocateMode::PunchHole, .. } => Some(*ino),
        _ => None,
    }
}

/// The inodes whose rows the service may change when it runs an unpredicted command. `None` if it may change
/// any inode.
pub(super) fn inodes_of(command: &Command) -> Option<Vec<Ino>> {
    match command {
        Command::Commit(commit) => Some(vec![commit.ino]),
        Command::Replay(replay) => Some(vec![replay.commit.ino]),
        // The source file is not changed.
        Command::CopyRange { to, .. } => Some(vec![*to]),
        Command::SetAttr { ino, .. }
        | Command::Fallocate { ino, .. }
        | Command::SetXattr { ino, .. }
        | Command::RemoveXattr { ino, .. }
        | Command::GrantWrite { ino }
        | Command::Rewrite { ino, .. }
        | Command::Write { ino, .. }
        | Command::Touch { ino, .. } => Some(vec![*ino]),
        _ => None,
    }
}

/// The inodes that a command releases, if it does nothing else and cannot fail. The caller drops their cached
/// rows, which are no longer needed; that is cheaper than predicting the command.
pub(super) fn released(command: &Command) -> Vec<Ino> {
    match command {
        Command::UnpinAll { inos } if inos.len() <= UNPINNED_MAX => inos.clone(),
        _ => Vec::new(),
    }
}

/// The inode whose data, or size, a command may change.
pub(super) fn content_of(command: &Command) -> Option<Ino> {
    match command {
        Command::Commit(commit) => Some(commit.ino),
        Command::SetAttr { ino, set, .. } if set.size.is_some() => Some(*ino),
        Command::Fallocate { ino, .. } => Some(*ino),
        Command::Write { ino, .. } => Some(*ino),
        Command::CopyRange { to, .. } => Some(*to),
        _ => None,
    }
}

/// Whether a query reads state that the service itself maintains, so that the mount need not sync its journal
/// first.
pub(super) fn is_of_service(query: &Query) -> bool {
    matches!(
        query,
        Query::Volume { .. }
            | Query::VolumeByName { .. }
            | Query::Volumes
            | Query::VolumesAfter { .. }
            | Query::Groups
            | Query::Disks
            | Query::Scattered { .. }
            | Query::Sessions { .. }
            | Query::NextSession { .. }
            | Query::DeadExtents { .. }
            | Query::Garbage { .. }
            | Query::ExtentRows { .. }
            | Query::Placement(_)
            | Query::Time
    )
}
