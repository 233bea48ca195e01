//! Parameters of commands on names, attributes and space.

use alloc::vec::Vec;
use types::Nanos;

/// What a new name shall stand for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NewKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link to the given path, 1 to 4,095 bytes.
    Symlink(Vec<u8>),
    /// A FIFO.
    Fifo,
    /// A socket.
    Socket,
    /// A character device with its number.
    CharDevice(u32),
    /// A block device with its number.
    BlockDevice(u32),
}

/// How a rename treats the new name, as renameat2(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RenameMode {
    /// What is there is replaced.
    Replace,
    /// What is there is `EEXIST`.
    NoReplace,
    /// Both names change places.
    Exchange,
    /// As `Replace`, and the old name becomes a whiteout: a character device 0:0.
    Whiteout,
    /// As `NoReplace`, and the old name becomes a whiteout.
    NoReplaceWhiteout,
}

/// A time that setattr sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetTime {
    /// The time of the entry.
    Now,
    /// The given one.
    To(Nanos),
}

/// Attributes to change; `None` leaves one as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SetAttr {
    /// Permission bits with set-id and sticky, 0o7777.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Size in bytes: truncates, or extends by a hole.
    pub size: Option<u64>,
    /// Last access.
    pub atime: Option<SetTime>,
    /// Last change of data.
    pub mtime: Option<SetTime>,
}

/// How setxattr(2) treats an existing name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum XattrMode {
    /// Sets it either way.
    Set,
    /// `XATTR_CREATE`: `EEXIST` if it is there.
    Create,
    /// `XATTR_REPLACE`: `ENODATA` if it is not.
    Replace,
}

/// What fallocate(2) shall do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FallocateMode {
    /// Space for the range; the size grows over it.
    Allocate,
    /// Space for the range; the size stays (`FALLOC_FL_KEEP_SIZE`).
    AllocateKeepSize,
    /// A hole; the size stays (`FALLOC_FL_PUNCH_HOLE`).
    PunchHole,
    /// Unwritten space that reads as zeros; the size grows (`FALLOC_FL_ZERO_RANGE`).
    Zero,
    /// Unwritten space that reads as zeros; the size stays.
    ZeroKeepSize,
}
