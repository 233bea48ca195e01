//! Parameters of commands on names, attributes, data and space.

use alloc::vec::Vec;
use types::{Dseq, ExtentId, Grant, Ino, Nanos};

use crate::query::ExtentRow;

/// The type of a new inode, with the data that the type needs.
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
    /// An existing entry is replaced.
    Replace,
    /// An existing entry makes the rename fail with `EEXIST`.
    NoReplace,
    /// The two entries swap their inodes.
    Exchange,
    /// As `Replace`, and the old name becomes a whiteout: a character device 0:0.
    Whiteout,
    /// As `NoReplace`, and the old name becomes a whiteout.
    NoReplaceWhiteout,
}

/// A time that setattr sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetTime {
    /// The time at which the command is applied.
    Now,
    /// This time.
    To(Nanos),
}

/// Attributes to change; `None` leaves one as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SetAttr {
    /// Permission bits with set-id and sticky, 0o7777.
    pub mode: Option<u32>,
    /// The owner's UID.
    pub uid: Option<u32>,
    /// The group's GID.
    pub gid: Option<u32>,
    /// Size in bytes: truncates, or extends by a hole.
    pub size: Option<u64>,
    /// The new atime.
    pub atime: Option<SetTime>,
    /// The new mtime.
    pub mtime: Option<SetTime>,
}

/// How setxattr(2) treats an existing name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum XattrMode {
    /// Creates or replaces the attribute.
    Set,
    /// `XATTR_CREATE`: fails with `EEXIST` if the attribute exists.
    Create,
    /// `XATTR_REPLACE`: fails with `ENODATA` if the attribute does not exist.
    Replace,
}

/// The operation of fallocate(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FallocateMode {
    /// Preallocates the range, and extends the file if the range ends beyond it.
    Allocate,
    /// Preallocates the range without changing the size (`FALLOC_FL_KEEP_SIZE`).
    AllocateKeepSize,
    /// Makes the range a hole without changing the size (`FALLOC_FL_PUNCH_HOLE`).
    PunchHole,
    /// Replaces the range by preallocated zeros, and extends the file if needed (`FALLOC_FL_ZERO_RANGE`).
    Zero,
    /// Replaces the range by preallocated zeros without changing the size.
    ZeroKeepSize,
}

/// Maps a file range to a part of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// First byte in the file.
    pub start: u64,
    /// The length, from 1 byte to 1 MiB.
    pub len: u32,
    /// The extent: one of the command's new extents, or a live extent of this volume.
    pub extent: ExtentId,
    /// First byte in the extent's plaintext.
    pub offset: u32,
}

/// The content that a commit gives a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The whole content of the file: at most 4,096 bytes, and exactly the commit's size. It replaces all mapped data.
    /// Only preallocated space beyond the first 4,096 bytes remains.
    Inline(Vec<u8>),
    /// New data for some ranges, in ascending order without overlap. Inline bytes remain unless a segment touches the
    /// first 4,096 bytes. In that case the segments must cover all inline bytes and replace them, or the commit fails
    /// with `EINVAL`.
    Segments {
        /// The new extents, which have no rows yet.
        extents: Vec<ExtentRow>,
        /// The ranges.
        segments: Vec<Segment>,
    },
}

/// Adds data that a mount has written and stored to a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The file.
    pub ino: Ino,
    /// The write grant under which the data was accepted.
    pub grant: Grant,
    /// The sequence number of the last write that this commit includes. If the inode has reached it already, the commit
    /// is acknowledged without effect.
    pub applied: Dseq,
    /// The data.
    pub content: Content,
    /// The file size after the commit. `EINVAL` if it is below the current size; truncation uses `SetAttr`.
    pub size: u64,
    /// The time of the last write, which is clamped between the file's mtime and now. `None` keeps the file's times,
    /// because they were set after the write.
    pub mtime: Option<Nanos>,
    /// Whether to clear the file's set-ID bits and capabilities, because the writer is unprivileged.
    pub kill_priv: bool,
}
