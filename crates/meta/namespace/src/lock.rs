//! Advisory file locks: what is asked for, and what is told of them.

use types::{Ino, SessionId};

/// The two kinds of locks. As on Linux, one does not exclude the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum LockKind {
    /// fcntl(2): ranges of bytes, of a process or, with `F_OFD_SETLK`, of an open file description.
    Record = 1,
    /// flock(2): the whole file, of an open file description.
    Flock = 2,
}

/// The owner of locks on a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LockOwner {
    /// The kind of its locks.
    pub kind: LockKind,
    /// The kernel's number for it, which no other owner on the mount has at the time.
    pub id: u64,
}

/// A range of a file and how it is locked.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LockRange {
    /// First byte.
    pub start: u64,
    /// Last byte, which is in it.
    pub last: u64,
    /// `F_WRLCK`, `LOCK_EX`: no other owner has any lock there; otherwise others may have shared ones.
    pub exclusive: bool,
}

impl LockRange {
    /// The last offset of a file, to which a range without an end reaches.
    pub const LAST: u64 = i64::MAX as u64;

    /// The whole file.
    pub const fn whole(exclusive: bool) -> LockRange {
        LockRange { start: 0, last: LockRange::LAST, exclusive }
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.start == 0 && self.last >= LockRange::LAST
    }

    /// Whether two owners cannot have both.
    pub fn excludes(&self, other: &LockRange) -> bool {
        self.start <= other.last && other.start <= self.last && (self.exclusive || other.exclusive)
    }
}

/// A lock that is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Lock {
    /// Whose it becomes.
    pub owner: LockOwner,
    /// The open file through which it is asked for: what is left of an open file description's locks goes with it.
    pub handle: u64,
    /// The process that asks, 0 if it is not known.
    pub pid: u32,
    /// What.
    pub range: LockRange,
}

/// A lock that an owner has, or waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockInfo {
    /// Which file.
    pub ino: Ino,
    /// Which kind.
    pub kind: LockKind,
    /// The owner's mount.
    pub session: SessionId,
    /// The node of that mount.
    pub node: u64,
    /// The process that asked for it, as that node numbers it; 0 if it is not known.
    pub pid: u32,
    /// What.
    pub range: LockRange,
    /// Another owner's lock excludes it until now.
    pub waits: bool,
}
