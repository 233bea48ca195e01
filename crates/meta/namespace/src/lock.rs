//! The types of advisory file locks, for requests and for listings.

use types::{Ino, SessionId};

/// The two kinds of locks. As on Linux, locks of different kinds never conflict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum LockKind {
    /// An fcntl(2) lock on a byte range. It belongs to a process or, with `F_OFD_SETLK`, to an open file description.
    Record = 1,
    /// A flock(2) lock on the whole file. It belongs to an open file description.
    Flock = 2,
}

/// The owner of locks on a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LockOwner {
    /// The kind of its locks.
    pub kind: LockKind,
    /// The kernel's ID for the owner, which is unique among the mount's current owners.
    pub id: u64,
}

/// A byte range of a file, with its lock mode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LockRange {
    /// The offset of the first byte.
    pub start: u64,
    /// The offset of the last byte, inclusive.
    pub last: u64,
    /// Whether it is an exclusive lock (`F_WRLCK`, `LOCK_EX`) instead of a shared one.
    pub exclusive: bool,
}

impl LockRange {
    /// The highest file offset, at which an open-ended range ends.
    pub const LAST: u64 = i64::MAX as u64;

    /// The whole file.
    pub const fn whole(exclusive: bool) -> LockRange {
        LockRange { start: 0, last: LockRange::LAST, exclusive }
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.start == 0 && self.last >= LockRange::LAST
    }

    /// Whether the two ranges conflict: they overlap, and at least one is exclusive.
    pub fn excludes(&self, other: &LockRange) -> bool {
        self.start <= other.last && other.start <= self.last && (self.exclusive || other.exclusive)
    }
}

/// A lock request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Lock {
    /// The owner that will hold the lock.
    pub owner: LockOwner,
    /// The file handle of the request. Closing it releases the remaining locks of its open file description.
    pub handle: u64,
    /// The requesting process, or 0 if unknown.
    pub pid: u32,
    /// The range and the lock mode.
    pub range: LockRange,
}

impl Lock {
    /// Whether its range is not empty, and is the whole file for flock(2).
    pub(crate) fn is_valid(&self) -> bool {
        self.range.start <= self.range.last && (self.owner.kind == LockKind::Record || self.range.is_whole())
    }
}

/// A held lock or a queued request, as queries report it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockInfo {
    /// The file.
    pub ino: Ino,
    /// The kind of lock.
    pub kind: LockKind,
    /// The owner's session.
    pub session: SessionId,
    /// The node of that session.
    pub node: u64,
    /// The PID of the requesting process on that node, or 0 if unknown.
    pub pid: u32,
    /// The range and the lock mode.
    pub range: LockRange,
    /// Whether this is a queued request that still waits for a conflicting lock.
    pub waits: bool,
}
