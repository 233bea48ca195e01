//! Parameters of commands on names, attributes, data and space.

use alloc::vec::Vec;
use types::{Dseq, ExtentId, Grant, Ino, Nanos};

use crate::query::ExtentRow;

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

/// A range of a file that now is a part of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// First byte in the file.
    pub start: u64,
    /// Bytes, 1 to 1 MiB.
    pub len: u32,
    /// Which extent: one of the commit's new ones, or one that a row of this volume names.
    pub extent: ExtentId,
    /// First byte in the extent's plaintext.
    pub offset: u32,
}

/// The content that a commit gives a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The whole file is these bytes, at most 4,096 and as many as the commit's size; what its map had goes, but for
    /// space set aside behind the first 4,096 bytes.
    Inline(Vec<u8>),
    /// These ranges change, in ascending order without overlap. Inline bytes stay as the file's prefix as long as no
    /// segment touches the first 4,096 bytes; the first that does must come with segments over all inline bytes, which
    /// replace them (else `EINVAL`).
    Segments {
        /// Extents that no row names yet.
        extents: Vec<ExtentRow>,
        /// The ranges.
        segments: Vec<Segment>,
    },
}

/// Written data becomes the file's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The file.
    pub ino: Ino,
    /// The write grant under which the data was accepted.
    pub grant: Grant,
    /// Every record of the grant up to here is in: at or below what the inode row has is answered, not applied.
    pub applied: Dseq,
    /// The data.
    pub content: Content,
    /// The size after it; smaller than the file's size is `EINVAL` (truncate is setattr).
    pub size: u64,
    /// When the last of it was written; clamped to between the file's mtime and now. `None`: the times were set after
    /// it was written, and stay.
    pub mtime: Option<Nanos>,
    /// Set-id bits and capabilities are cleared: the writer had no right to keep them.
    pub kill_priv: bool,
}
