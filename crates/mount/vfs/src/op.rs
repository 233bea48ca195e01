//! The operations that a protocol adapter passes to a mount, and their outcomes.
//!
//! `vfs::Vfs::handle(op, ctx)` returns `Result<Outcome, Errno>`. The comment on each variant of [`Op`] names
//! the [`Outcome`] that it returns.

use std::time::Duration;

use namespace::{
    Attr, Cred, DirEntry, FallocateMode, Lock, LockOwner, LockRange, NewKind, SetAttr, XattrMode,
};
use types::{Ino, Nanos};

use crate::read::Chunks;

/// The identity of a request and of its caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ctx {
    /// The caller's credentials.
    pub cred: Cred,
    /// The caller's process, 0 if it is not visible from here.
    pub pid: u32,
    /// The kernel's request ID, without its resend bit. 0 for work that belongs to no request.
    pub unique: u64,
    /// A previous engine had read this request, and may have run it.
    pub resent: bool,
}

/// A file handle. It refers to no state in this process; its bits are `mode 4 | error sample 28 | serial 32`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Handle(pub u64);

/// How a file is opened: the bits of open(2) that an open file keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OpenFlags {
    /// `O_RDONLY` or `O_RDWR`.
    pub read: bool,
    /// `O_WRONLY` or `O_RDWR`.
    pub write: bool,
    /// `O_APPEND`.
    pub append: bool,
    /// `O_TRUNC`.
    pub truncate: bool,
    /// `O_EXCL`: with `O_CREAT`, fail if the name exists.
    pub exclusive: bool,
    /// `O_DIRECT`.
    pub direct: bool,
    /// `O_SYNC` or `O_DSYNC`: each write is durable before it returns.
    pub sync: bool,
    /// `O_NOATIME`: reading leaves the atime as it is.
    pub keeps_atime: bool,
}

/// Flags of a single read, in addition to those of its open file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadFlags {
    /// `O_DIRECT`: the read bypasses the page cache.
    pub direct: bool,
    /// `O_NOATIME`: the atime stays as it is.
    pub keeps_atime: bool,
    /// The kernel is filling its page cache, for a cached read, a mapping or sendfile(2).
    pub fills_pages: bool,
    /// The caller accepts [`Outcome::Chunks`], which saves a copy.
    pub vectored: bool,
    /// The caller keeps a copy of its own, so the read adds nothing to the read cache, and starts no read-ahead.
    pub bypasses_cache: bool,
    /// The page cache cannot keep the bytes for the caller, so the mount may keep them in its own memory.
    pub uses_memory_cache: bool,
}

/// Flags of a single write, in addition to those of its open file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteFlags {
    /// The write must clear the file's set-id bits and capabilities.
    pub kill_priv: bool,
    /// `RWF_DSYNC` or `RWF_SYNC`: the write is durable before it returns, however the file was opened.
    pub sync: bool,
    /// `O_DIRECT`: the write bypasses the page cache.
    pub direct: bool,
    /// `O_APPEND`: write at the real end of the file, even if the kernel's cached size differs.
    pub append: bool,
    /// The kernel is writing back dirty pages of a shared mapping.
    pub write_back: bool,
}

/// The flags of renameat2(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RenameFlags {
    /// `RENAME_NOREPLACE`.
    pub no_replace: bool,
    /// `RENAME_EXCHANGE`.
    pub exchange: bool,
    /// `RENAME_WHITEOUT`.
    pub whiteout: bool,
}

/// What lseek(2) looks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeekTo {
    /// `SEEK_DATA`.
    Data,
    /// `SEEK_HOLE`.
    Hole,
}

/// How long the kernel may cache the parts of a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeToLive {
    /// For the mapping from the name to its inode, or for the name's absence.
    pub entry: Duration,
    /// For the attributes.
    pub attr: Duration,
}

/// A directory entry, and how long the kernel may cache it.
#[derive(Clone, PartialEq, Debug)]
#[allow(missing_docs)]
pub struct Listed {
    pub entry: DirEntry,
    pub ttl: TimeToLive,
}

/// The result of statfs(2), in blocks of 4,096 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatFs {
    /// Total blocks.
    pub blocks: u64,
    /// Free blocks.
    pub free: u64,
    /// Total inodes.
    pub files: u64,
    /// Free inodes.
    pub files_free: u64,
}

/// The result of a warm-up request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Warmed {
    /// The stored bytes that were not cached yet.
    pub fetched: u64,
}

/// An operation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // the fields are those of the system call that the variant names
pub enum Op {
    /// Looks up a name, which may be `.` or `..`: `Entry`, or `NoEntry` if it does not exist. Each returned
    /// entry counts one reference for `Forget`.
    Lookup { parent: Ino, name: Vec<u8> },
    /// The kernel drops references that it got from `Lookup`, `Create`, `CreateNameless`, `Link` or `ReadDir`
    /// with attributes, usually all at once: `Done`.
    Forget { ino: Ino, count: u64 },
    /// Drops one reference whose reply never reached the kernel: `Done`.
    UndoLookup { ino: Ino },
    /// stat(2): `Attr`.
    GetAttr { ino: Ino },
    /// chmod(2), chown(2), truncate(2), utimensat(2): `Attr`.
    SetAttr { ino: Ino, set: SetAttr, kill_priv: bool },
    /// readlink(2): `Bytes`.
    ReadLink { ino: Ino },
    /// mknod(2), mkdir(2), symlink(2): `Entry`. open(2) with `O_CREAT`, `open` given: `Created`.
    Create { parent: Ino, name: Vec<u8>, kind: NewKind, mode: u32, umask: u32, open: Option<OpenFlags> },
    /// open(2) with `O_TMPFILE`: `Created`. The last close deletes the file, unless a `Link` has given it a
    /// name.
    CreateNameless { parent: Ino, mode: u32, umask: u32, open: OpenFlags },
    /// unlink(2): `Done`.
    Unlink { parent: Ino, name: Vec<u8> },
    /// rmdir(2): `Done`.
    Rmdir { parent: Ino, name: Vec<u8> },
    /// renameat2(2): `Done`.
    Rename { parent: Ino, name: Vec<u8>, new_parent: Ino, new_name: Vec<u8>, flags: RenameFlags },
    /// link(2): `Entry`. An open `O_TMPFILE` file may get a name this way; the kernel refuses that for an
    /// unlinked file.
    Link { ino: Ino, parent: Ino, name: Vec<u8> },
    /// open(2): `Opened`, or `Passthrough`.
    Open { ino: Ino, flags: OpenFlags },
    /// pread(2): `Bytes`, or `Chunks` if the flags allow it; shorter only at the end of the file.
    Read { ino: Ino, handle: Handle, offset: u64, len: u32, flags: ReadFlags },
    /// pwritev2(2): `Written`.
    Write { ino: Ino, handle: Handle, offset: u64, data: Vec<u8>, flags: WriteFlags },
    /// close(2) of one descriptor: `Done`, or the write-back error of an earlier write. `owner` is the
    /// kernel's ID of the lock owner whose record locks on the file are released.
    Flush { ino: Ino, handle: Handle, owner: u64 },
    /// The last descriptor of the handle is closed: `Done`.
    Release { ino: Ino, handle: Handle },
    /// fcntl(2) with `F_GETLK`: `Lock`, with a lock that conflicts with the owner's range.
    GetLock { ino: Ino, owner: LockOwner, range: LockRange },
    /// fcntl(2) with `F_SETLK`, flock(2): `Done`. If another owner holds a conflicting lock, it fails with
    /// `EAGAIN` unless `waits` is set. An interrupted wait fails with `EINTR`.
    SetLock { ino: Ino, lock: Lock, waits: bool },
    /// fcntl(2) with `F_UNLCK`, flock(2) with `LOCK_UN`: `Done`.
    Unlock { ino: Ino, owner: LockOwner, start: u64, last: u64 },
    /// fsync(2), fdatasync(2): `Done`.
    Fsync { ino: Ino, handle: Handle, data_only: bool },
    /// opendir(3): `Opened`.
    OpenDir { ino: Ino },
    /// readdir(3): `Entries`, with at most `max` entries after the cookie `after` (0 to start; `.` has cookie
    /// 1 and `..` has cookie 2). With `plus` the entries include attributes, and each that does counts a
    /// reference for `Forget`.
    ReadDir { ino: Ino, handle: Handle, after: u64, max: u32, plus: bool },
    /// closedir(3): `Done`.
    ReleaseDir { ino: Ino, handle: Handle },
    /// fsync(2) of a directory: `Done`.
    FsyncDir { ino: Ino, handle: Handle, data_only: bool },
    /// Makes all earlier writes and changes durable: `Done`.
    SyncFs,
    /// As `SyncFs`, for a sync in which the kernel has already written its dirty pages. It leaves the page cache alone, and
    /// needs no other process if only access times have changed.
    SyncAccepted,
    /// Makes the earlier writes to one inode durable, and all earlier changes of names and attributes: `Done`. Unlike `Fsync`,
    /// it leaves write-back errors for the application's own calls.
    Persist { ino: Ino },
    /// statfs(2): `StatFs`, for the innermost directory quota that contains the inode, or else for the
    /// volume.
    StatFs {
        /// Any inode.
        ino: Ino,
    },
    /// setxattr(2): `Done`. `in_group` says, if known, whether the caller is in the file's group or has an
    /// equivalent privilege. If not, setting an ACL clears set-group-id.
    SetXattr { ino: Ino, name: Vec<u8>, value: Vec<u8>, mode: XattrMode, in_group: Option<bool> },
    /// getxattr(2): `Bytes`, with the whole value.
    GetXattr { ino: Ino, name: Vec<u8> },
    /// listxattr(2): `Names`.
    ListXattr { ino: Ino },
    /// removexattr(2): `Done`.
    RemoveXattr { ino: Ino, name: Vec<u8> },
    /// lseek(2) with `SEEK_DATA` or `SEEK_HOLE`: `Offset`. `ENXIO` at or beyond the end of the file, and for
    /// `SEEK_DATA` if only a hole follows.
    Seek { ino: Ino, handle: Handle, offset: u64, to: SeekTo },
    /// copy_file_range(2): `Written`, maybe less than was asked for; 0 only at the end of the source.
    CopyRange { ino: Ino, handle: Handle, offset: u64, to: Ino, to_handle: Handle, to_offset: u64, len: u64 },
    /// fallocate(2): `Done`.
    Fallocate { ino: Ino, handle: Handle, mode: FallocateMode, offset: u64, len: u64 },
    /// Fetches up to 64 MiB of a file into the read cache: `Warmed`. The volume's cached data that was last used
    /// before `began` may make way. With `len` 0 it only checks that there is a cache, for any inode.
    ///
    /// Fails with `ENODEV` without a cache, `EOPNOTSUPP` if the volume is kept out of it, `EFBIG` if the data
    /// does not fit, and `EBUSY` if the cache's disk fails.
    Warm { ino: Ino, handle: Handle, offset: u64, len: u64, began: Nanos },
}

impl Op {
    /// For `Forget` and `UndoLookup`: the inode, and how many kernel references are dropped.
    pub fn drops_references(&self) -> Option<(Ino, u64)> {
        match self {
            Op::Forget { ino, count } => Some((*ino, *count)),
            Op::UndoLookup { ino } => Some((*ino, 1)),
            _ => None,
        }
    }

    /// Whether running the operation twice would change something twice. The evidence that such an operation
    /// has run is kept until [`Vfs::answered`](crate::Vfs::answered).
    pub fn is_non_idempotent(&self) -> bool {
        match self {
            Op::SetAttr { .. }
            | Op::Create { .. }
            | Op::CreateNameless { .. }
            | Op::Unlink { .. }
            | Op::Rmdir { .. }
            | Op::Rename { .. }
            | Op::Link { .. }
            | Op::Write { .. }
            | Op::SetXattr { .. }
            | Op::RemoveXattr { .. }
            | Op::CopyRange { .. }
            | Op::Fallocate { .. } => true,
            Op::Open { flags, .. } => flags.truncate,
            _ => false,
        }
    }
}

/// The result of a successful operation.
#[derive(Clone, PartialEq, Debug)]
#[allow(missing_docs)]
pub enum Outcome {
    Done,
    /// A directory entry. `nodeid` is the ID that the kernel uses for the inode: its number, or on a shared
    /// mount an alias.
    Entry {
        nodeid: Ino,
        attr: Attr,
        ttl: TimeToLive,
    },
    /// The name does not exist, and the kernel may cache that for `ttl` (in FUSE, an entry with node ID 0).
    NoEntry {
        ttl: Duration,
    },
    Attr {
        attr: Attr,
        ttl: Duration,
    },
    Created {
        nodeid: Ino,
        attr: Attr,
        ttl: TimeToLive,
        handle: Handle,
        keep_cache: bool,
        direct: bool,
    },
    /// An open file or directory. With `keep_cache`, the kernel's cached pages or listing are still valid.
    /// With `direct`, it must bypass them.
    Opened {
        handle: Handle,
        keep_cache: bool,
        direct: bool,
    },
    /// An open file that the kernel reads from the backing file with this ID. With `direct`, the kernel uses
    /// the backing file only for mmap(2), and still sends reads.
    Passthrough {
        handle: Handle,
        backing: u32,
        direct: bool,
    },
    Bytes(Vec<u8>),
    Chunks(Chunks),
    Written(u32),
    Offset(u64),
    Warmed(Warmed),
    Entries(Vec<Listed>),
    StatFs(StatFs),
    Names(Vec<Vec<u8>>),
    /// A conflicting lock and the ID of the process that holds it (0 if that is on another node). `None` if
    /// the range is free.
    Lock(Option<(LockRange, u32)>),
}

impl Outcome {
    /// How many bytes a read has returned, in either form.
    pub fn bytes_read(&self) -> Option<usize> {
        match self {
            Outcome::Bytes(bytes) => Some(bytes.len()),
            Outcome::Chunks(chunks) => Some(chunks.len()),
            _ => None,
        }
    }
}
