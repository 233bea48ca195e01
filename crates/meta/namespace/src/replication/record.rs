//! The records of the stream. They describe files and not rows, so the receiver computes every count itself.

use alloc::vec::Vec;
use core::ops::Range;
use types::{Ino, Nanos};

use crate::wire::{wire_enum, wire_struct};
use crate::{IntentCipher, LoggedWrite, NewKind, Owner, OwnerLimits};

/// One change of a volume. Only `Inode` changes timestamps.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // each variant explains its fields
pub enum Record {
    /// Removes a directory entry. If it was the inode's last link, the inode is parked until a `Link` or a `Remove`.
    Unlink { dir: Ino, name: Vec<u8> },
    /// Deletes an inode that has lost all its names.
    Remove { ino: Ino },
    /// Sets an inode's attributes; a smaller size truncates it. A new inode is created, and parked until a `Link`.
    Inode { ino: Ino, attributes: Attributes },
    /// Adds a name.
    Link { dir: Ino, name: Vec<u8>, ino: Ino },
    /// Sets or removes an extended attribute.
    Xattr { ino: Ino, name: Vec<u8>, value: Option<Vec<u8>> },
    /// Replaces a file's first block by inline bytes. If `bytes` is empty, it removes the file's inline bytes.
    Inline { ino: Ino, bytes: Vec<u8> },
    /// Writes `len` bytes at `offset` in the file. They start at position `at` in the page's payload.
    Data { ino: Ino, offset: u64, len: u32, at: u32 },
    /// Makes a range a hole, or preallocates it.
    Zero { ino: Ino, offset: u64, len: u64, is_allocated: bool },
    /// Empties a file's intent log.
    DropIntents { ino: Ino },
    /// Appends synced writes to a file's intent log. The receiver assigns new sequence numbers.
    Intent { ino: Ino, writes: Vec<LoggedWrite> },
    /// Sets or removes a directory's limits on bytes and inodes.
    Quota { dir: Ino, limits: Option<(u64, u64)> },
    /// Sets or removes the quota of a user or group.
    OwnerQuota { owner: Owner, limits: Option<OwnerLimits> },
    /// As `Intent`, for an encrypted volume, between a replicator and its own site's service. The first `repeated`
    /// writes were in earlier records too; an export cannot omit them, because the authentication tag covers them.
    EncryptedIntent { ino: Ino, writes: Vec<LoggedWrite>, cipher: IntentCipher, repeated: u32 },
    /// An `EncryptedIntent` as it travels between the sites' replicators, decrypted. It is never sent to a metadata
    /// service.
    DecryptedIntent { ino: Ino, writes: Vec<LoggedWrite> },
    /// A `Data` record on the link whose bytes the primary cannot read. The secondary's service gets `Data` in a placeholder.
    Unreadable(Gap),
}
wire_enum!(Record {
    1 => Unlink { dir, name },
    2 => Remove { ino },
    3 => Inode { ino, attributes },
    4 => Link { dir, name, ino },
    5 => Xattr { ino, name, value },
    6 => Inline { ino, bytes },
    7 => Data { ino, offset, len, at },
    8 => Zero { ino, offset, len, is_allocated },
    9 => DropIntents { ino },
    10 => Intent { ino, writes },
    11 => Quota { dir, limits },
    12 => OwnerQuota { owner, limits },
    13 => EncryptedIntent { ino, writes, cipher, repeated },
    14 => DecryptedIntent { ino, writes },
    15 => Unreadable(gap),
});

/// A range of a file that the primary could not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gap {
    /// The file.
    pub ino: Ino,
    /// The first byte.
    pub offset: u64,
    /// At most 1 MiB.
    pub len: u32,
}
wire_struct!(Gap { ino, offset, len });

impl Gap {
    pub(super) fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.len.into())
    }
}

/// The attributes of an inode that are equal at both sites.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // as in statx(2)
pub struct Attributes {
    pub kind: NewKind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The size, which is ignored unless the inode is a regular file.
    pub size: u64,
    pub atime: Nanos,
    pub mtime: Nanos,
    pub ctime: Nanos,
    pub btime: Nanos,
}
wire_struct!(Attributes { kind, mode, uid, gid, size, atime, mtime, ctime, btime });
