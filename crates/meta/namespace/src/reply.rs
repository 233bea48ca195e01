//! Replies to commands.

use alloc::vec::Vec;
use types::{Errno, Grant, GroupId, Ino, VolumeId};

use crate::journal::LeafReply;
use crate::query::{Attr, SessionInfo};

/// The answer to one command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Done; there is nothing to tell.
    Done,
    /// Refused, and nothing changed.
    Failed(Errno),
    /// The attributes of the inode after the command (`Create`, `CreateNameless`, `Link`, `SetAttr`, `Commit`,
    /// `Fallocate`, `Touch`, `Rewrite`).
    Attr(Attr),
    /// The destination's attributes after it, and how many bytes it now shares (`CopyRange`).
    Copied {
        /// The attributes.
        attr: Attr,
        /// The bytes.
        bytes: u64,
    },
    /// The file's attributes after it, and how many bytes were written (`Write`).
    Written {
        /// The attributes.
        attr: Attr,
        /// The bytes.
        bytes: u32,
    },
    /// A name went; the attributes of what it named, after it, `nlink` 0 if it is gone (`Unlink`, `Rmdir`).
    Removed(Attr),
    /// What was moved, and what stood at the new name before (`Rename`): its attributes after it.
    Renamed {
        /// What has the new name now.
        moved: Attr,
        /// What was replaced or exchanged.
        other: Option<Attr>,
    },
    /// The volume has this id (`CreateVolume`, a clone). From `Reclaim`: more is left, and that volume now has work too.
    Volume(VolumeId),
    /// The group has this id (`AddGroup`).
    Group(GroupId),
    /// The session is open (`OpenSession`, `OpenNumbered`).
    Session(SessionInfo),
    /// This one has the volume (`OpenNumbered`).
    Held(SessionInfo),
    /// The new grant (`GrantWrite`).
    Granted(Grant),
    /// How many rows are left to reclaim, or directories to count: at least this many, 0 if none (`Reclaim`, `SetQuota`,
    /// `RemoveQuota`, `CountQuota`).
    Left(u32),
    /// These inode numbers are the session's (`ReserveInodes`).
    Reserved {
        /// The first number.
        first: Ino,
        /// How many; 0 if the volume is near its limit.
        count: u64,
    },
    /// The slot was used twice for different commands, or out of order: a bug of the client.
    SlotMisuse,
    /// A repeat of a command whose answer has been replaced; it was applied once, and not again.
    ReplyGone,
    /// The session is closed or fenced.
    Fenced,
    /// Another owner has a lock that excludes this one (`Lock`).
    Blocked,
    /// The volume was deleted before, and all of its space is free (`DeleteVolume`).
    Gone,
    /// What came of a batch (`Journal`).
    Journaled {
        /// Replies of those commands that were not answered yet, in their order.
        replies: Vec<LeafReply>,
        /// The index of the first command that came to something else than was answered, and to what; it and what
        /// follows it was not applied.
        differs: Option<(u32, LeafReply)>,
    },
}
