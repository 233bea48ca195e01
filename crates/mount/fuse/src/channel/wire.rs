//! The constants of the FUSE protocol from linux/fuse.h, and helpers to read and write message fields in native byte
//! order.

/// The opcodes of FUSE requests.
pub(super) mod opcode {
    pub const LOOKUP: u32 = 1;
    pub const FORGET: u32 = 2;
    pub const GETATTR: u32 = 3;
    pub const SETATTR: u32 = 4;
    pub const READLINK: u32 = 5;
    pub const SYMLINK: u32 = 6;
    pub const MKNOD: u32 = 8;
    pub const MKDIR: u32 = 9;
    pub const UNLINK: u32 = 10;
    pub const RMDIR: u32 = 11;
    pub const RENAME: u32 = 12;
    pub const LINK: u32 = 13;
    pub const OPEN: u32 = 14;
    pub const READ: u32 = 15;
    pub const WRITE: u32 = 16;
    pub const STATFS: u32 = 17;
    pub const RELEASE: u32 = 18;
    pub const FSYNC: u32 = 20;
    pub const SETXATTR: u32 = 21;
    pub const GETXATTR: u32 = 22;
    pub const LISTXATTR: u32 = 23;
    pub const REMOVEXATTR: u32 = 24;
    pub const FLUSH: u32 = 25;
    pub const OPENDIR: u32 = 27;
    pub const READDIR: u32 = 28;
    pub const RELEASEDIR: u32 = 29;
    pub const FSYNCDIR: u32 = 30;
    pub const GETLK: u32 = 31;
    pub const SETLK: u32 = 32;
    pub const SETLKW: u32 = 33;
    pub const CREATE: u32 = 35;
    pub const INTERRUPT: u32 = 36;
    pub const DESTROY: u32 = 38;
    pub const IOCTL: u32 = 39;
    pub const NOTIFY_REPLY: u32 = 41;
    pub const BATCH_FORGET: u32 = 42;
    pub const FALLOCATE: u32 = 43;
    pub const READDIRPLUS: u32 = 44;
    pub const RENAME2: u32 = 45;
    pub const LSEEK: u32 = 46;
    pub const COPY_FILE_RANGE: u32 = 47;
    pub const SYNCFS: u32 = 50;
    pub const TMPFILE: u32 = 51;
    pub const STATX: u32 = 52;
    pub const COPY_FILE_RANGE_64: u32 = 53;
}

/// The bits that say which attributes a SETATTR request sets.
pub(super) mod fattr {
    pub const MODE: u32 = 1 << 0;
    pub const UID: u32 = 1 << 1;
    pub const GID: u32 = 1 << 2;
    pub const SIZE: u32 = 1 << 3;
    pub const ATIME: u32 = 1 << 4;
    pub const MTIME: u32 = 1 << 5;
    pub const ATIME_NOW: u32 = 1 << 7;
    pub const MTIME_NOW: u32 = 1 << 8;
    pub const KILL_SUIDGID: u32 = 1 << 11;
}

/// The flags in the reply to OPEN, OPENDIR and CREATE, which control how the kernel treats the open file.
pub(super) mod fopen {
    /// Reads and writes bypass the page cache.
    pub const DIRECT_IO: u32 = 1 << 0;
    /// The file's cached pages stay valid across this open.
    pub const KEEP_CACHE: u32 = 1 << 1;
    /// The kernel may cache the directory's listing until the directory changes.
    pub const CACHE_DIR: u32 = 1 << 3;
    /// A close sends no FLUSH (Linux 5.16).
    pub const NOFLUSH: u32 = 1 << 5;
    /// With `DIRECT_IO`: writes within the file's size take the inode's lock in shared mode, unless the file is also
    /// mapped or open without `DIRECT_IO`.
    pub const PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
    /// Reads and mappings go to a backing file (Linux 6.9).
    pub const PASSTHROUGH: u32 = 1 << 7;
}

/// A READ flag: the read is made directly for a process. Reads that fill the page cache lack it.
pub(super) const READ_LOCKOWNER: u32 = 1 << 1;
/// A WRITE flag: the request writes back dirty pages.
pub(super) const WRITE_CACHE: u32 = 1 << 0;
/// A WRITE flag: the write is made directly for a process. Writes through the page cache lack it.
pub(super) const WRITE_LOCKOWNER: u32 = 1 << 1;

/// A WRITE flag: the write must clear the file's set-ID bits.
pub(super) const WRITE_KILL_SUIDGID: u32 = 1 << 2;

/// A SETXATTR flag: clear the set-group-ID bit, because the caller that sets an ACL is not in the file's group.
pub(super) const SETXATTR_ACL_KILL_SGID: u32 = 1 << 0;

/// The lock types `F_RDLCK`, `F_WRLCK` and `F_UNLCK`.
pub(super) const LOCK_SHARED: u32 = 0;
pub(super) const LOCK_EXCLUSIVE: u32 = 1;
pub(super) const LOCK_NONE: u32 = 2;

/// A SETLK and SETLKW flag: the request comes from flock(2).
pub(super) const LK_FLOCK: u32 = 1 << 0;

/// An FSYNC and FSYNCDIR flag: the request comes from fdatasync(2).
pub(super) const FSYNC_FDATASYNC: u32 = 1 << 0;

/// The size of a request's header (`fuse_in_header`).
pub(super) const HEADER_LEN: usize = 40;

/// The size of the fields between the header of a WRITE and its data (`fuse_write_in`).
pub(super) const WRITE_LEN: usize = 40;

/// An error in decoding a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Malformed {
    /// The request ends in the middle of a field.
    #[error("the request is truncated")]
    Short,
    /// A name lacks its terminating NUL byte.
    #[error("a name in the request is not terminated")]
    Endless,
    /// A name is empty.
    #[error("a name in the request is empty")]
    Nameless,
    /// A length field does not match the amount of data.
    #[error("the request declares {said} bytes but contains {came}")]
    Length {
        /// The declared length.
        said: u64,
        /// The actual length.
        came: u64,
    },
}

/// A cursor that reads the fields of a message in order.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (first, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(*first)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_ne_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_ne_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_ne_bytes)
    }

    /// Skips `N` bytes of unused fields.
    pub(super) fn skip<const N: usize>(&mut self) -> Result<(), Malformed> {
        self.array::<N>().map(|_| ())
    }

    /// Reads a NUL-terminated name, and returns it without the terminator.
    pub(super) fn name(&mut self) -> Result<Vec<u8>, Malformed> {
        let end = self.0.iter().position(|byte| *byte == 0).ok_or(Malformed::Endless)?;
        if end == 0 {
            return Err(Malformed::Nameless);
        }
        let name = self.0[..end].to_vec();
        self.0 = &self.0[end + 1..];
        Ok(name)
    }

    /// The next `len` bytes.
    pub(super) fn bytes(&mut self, len: u32) -> Result<&'a [u8], Malformed> {
        let came = self.0.len() as u64;
        let (bytes, rest) =
            self.0.split_at_checked(len as usize).ok_or(Malformed::Length { said: u64::from(len), came })?;
        self.0 = rest;
        Ok(bytes)
    }
}

/// A message that is being encoded field by field.
#[derive(Default, Debug)]
pub(super) struct Message(pub(super) Vec<u8>);

impl Message {
    pub(super) fn with_room(bytes: usize) -> Message {
        Message(Vec::with_capacity(bytes))
    }

    pub(super) fn u16(&mut self, value: u16) -> &mut Message {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    pub(super) fn u32(&mut self, value: u32) -> &mut Message {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    pub(super) fn u64(&mut self, value: u64) -> &mut Message {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    /// Appends `count` zero bytes, for padding and reserved fields.
    pub(super) fn zeros(&mut self, count: usize) -> &mut Message {
        self.0.resize(self.0.len() + count, 0);
        self
    }
}
