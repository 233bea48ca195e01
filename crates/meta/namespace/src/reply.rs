//! Replies to commands.

use alloc::vec::Vec;
use types::{Errno, Grant, GroupId, Ino, VolumeId};

use crate::journal::LeafReply;
use crate::query::{Attr, SessionInfo};

/// The answer to one command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The command succeeded, and has no result.
    Done,
    /// The command was refused, and changed nothing.
    Failed(Errno),
    /// The attributes of the inode after the command (`Create`, `CreateNameless`, `Link`, `SetAttr`, `Commit`,
    /// `Fallocate`, `Touch`, `Rewrite`).
    Attr(Attr),
    /// The result of `CopyRange`.
    Copied {
        /// The destination's attributes after the copy.
        attr: Attr,
        /// The number of bytes copied.
        bytes: u64,
    },
    /// The result of `Write`.
    Written {
        /// The file's attributes after the write.
        attr: Attr,
        /// The number of bytes written.
        bytes: u32,
    },
    /// The attributes of the inode after `Unlink` or `Rmdir`. Its `nlink` is 0 if the last link was removed.
    Removed(Attr),
    /// The attributes of the inodes that a `Rename` affected, after the rename.
    Renamed {
        /// The inode that has the new name now.
        moved: Attr,
        /// The inode that was replaced or exchanged, if the new name existed.
        other: Option<Attr>,
    },
    /// The ID of the volume from `CreateVolume` or a clone. From `Reclaim`, it means that work remains, and that the
    /// named volume now has work too.
    Volume(VolumeId),
    /// The ID of the placement group from `AddGroup`.
    Group(GroupId),
    /// The session is open (`OpenSession`, `OpenNumbered`).
    Session(SessionInfo),
    /// The volume cannot be opened, because this other session has it (`OpenNumbered`).
    Held(SessionInfo),
    /// The new write grant (`GrantWrite`).
    Granted(Grant),
    /// A lower bound on the remaining work, in items to reclaim or directories to count; 0 if it is done (`Reclaim`,
    /// `SetQuota`, `RemoveQuota`, `CountQuota`).
    Left(u32),
    /// A range of inode numbers that is reserved for the session (`ReserveInodes`).
    Reserved {
        /// The first number.
        first: Ino,
        /// The length of the range; 0 if the volume is near its inode limit.
        count: u64,
    },
    /// A sequence number of the slot was used for two different commands, or an earlier one is missing. This is a bug
    /// in the client, unless a journal batch has overtaken its predecessor.
    SlotMisuse,
    /// The command is a late duplicate, and its slot has been reused since. It was applied once, but its reply is no
    /// longer stored.
    ReplyGone,
    /// The session is closed or fenced.
    Fenced,
    /// Another owner holds a conflicting lock (`Lock`).
    Blocked,
    /// The volume was deleted before, and all of its space is free (`DeleteVolume`).
    Gone,
    /// The disks do not allow the placement of a new volume or clone. The leader replies so in place of the state machine.
    Unplaceable(Unplaceable),
    /// The result of a `Journal` batch.
    Journaled {
        /// The replies, in order, to the commands whose callers are still waiting.
        replies: Vec<LeafReply>,
        /// The index and the reply of the first command whose result differs from what the mount told its caller. That
        /// command and the later ones were not applied.
        differs: Option<(u32, LeafReply)>,
    },
}

/// Why the cluster cannot place a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unplaceable {
    /// A new leader has not heard from the disks that would decide it.
    Unsettled,
    /// The volume names a node, and the installation is one machine.
    NoNodes,
    /// Its node has no working disk, or none of a class that it asks for.
    NodeWithoutDisk,
    /// Its node is being drained.
    NodeLeaving,
    /// The disks of its node are nearly full.
    NodeFull,
    /// Its class is on too few nodes, or in too few zones.
    ClassTooSmall,
    /// The same for the class of its cold data.
    ColdClassTooSmall,
    /// It needs new groups, and the cluster has the most that it can have.
    TooManyGroups,
    /// Its redundancy cannot be divided between two data centers.
    NotStretchable,
}
