//! The commands that the service still accepts while it is read-only for lack of space.

use types::block::SECTOR;

use crate::command::{Command, FallocateMode};
use crate::snapshots::SnapshotChange;

impl Command {
    /// Whether a command of a mount removes, truncates or discards something.
    pub fn deletes(&self) -> bool {
        match self {
            Command::ForRequest { command, .. } => command.0.deletes(),
            Command::SetAttr { set, .. } => set.size.is_some(),
            // A hole can split a map row, but there are only so many sectors.
            Command::Fallocate { mode: FallocateMode::PunchHole, offset, len, .. } => {
                offset.is_multiple_of(SECTOR) && len.is_multiple_of(SECTOR)
            }
            Command::Unlink { .. }
            | Command::Rmdir { .. }
            | Command::RemoveXattr { .. }
            | Command::Unpin { .. }
            | Command::UnpinAll { .. } => true,
            _ => false,
        }
    }

    /// Whether the command may use the space reserve: it frees space, is needed to mount a volume in order to free
    /// space, or keeps stored data safe. No such command lets an application add rows without bound.
    pub fn is_essential(&self) -> bool {
        match self {
            Command::Journal { commands } => commands.iter().all(|item| item.command.deletes()),
            Command::DeleteVolume { .. }
            | Command::Reclaim { .. }
            | Command::DropExtents { .. }
            | Command::RegisterNode { .. }
            | Command::OpenSession { .. }
            | Command::OpenNumbered { .. }
            | Command::OpenAdopting { .. }
            | Command::OpenShared { .. }
            | Command::JoinShared { .. }
            | Command::Reopen { .. }
            | Command::ReopenBeside { .. }
            | Command::FenceSession { .. }
            | Command::ResumeFrom { .. }
            | Command::RestoreUnsent { .. }
            | Command::RecordLeases { .. }
            | Command::RecordScope { .. }
            | Command::SetSessionKind(_)
            | Command::Policy(_, _, crate::PolicyChange::SetKey { .. })
            | Command::CloseSession { .. }
            | Command::AddDisk { .. }
            | Command::AddGroup { .. }
            | Command::DiskAbsent { .. }
            | Command::DiskBack { .. }
            | Command::SlotFilled { .. }
            | Command::ReplaceSlot { .. }
            | Command::SlotAbsent { .. }
            | Command::TakeSlot { .. }
            | Command::RetireDisk { .. }
            | Command::Snapshot(
                SnapshotChange::Delete(_)
                | SnapshotChange::Trash { .. }
                | SnapshotChange::AgeTrash { .. }
                | SnapshotChange::Purge(_),
            )
            | Command::Placement(_) => true,
            Command::Snapshot(SnapshotChange::Replication(change)) => change.is_essential(),
            Command::Snapshot(SnapshotChange::BackupPlan(change)) => change.is_essential(),
            command => command.deletes(),
        }
    }
}
