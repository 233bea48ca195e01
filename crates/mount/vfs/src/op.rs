//! The operations of a mount, as an adapter hands them over, and their outcomes.
//!
//! `vfs::Vfs::handle(op, ctx)` answers `Result<Outcome, Errno>`; each variant of [`Op`] names its [`Outcome`].

use std::time::Duration;

use namespace::{
    Attr, Cred, DirEntry, FallocateMode, Lock, LockOwner, LockRange, NewKind, SetAttr, XattrMode,
};
use types::Ino;

use crate::read::Chunks;

/// The caller, and the number of its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ctx {
    /// The caller's credentials.
    pub cred: Cred,
    /// The caller's process, 0 if it is not visible from here.
    pub pid: u32,
    /// The kernel's number of the request, without its resend bit; 0 for what no request asks for.
    pub unique: u64,
    /// It was read by an earlier engine, which may have run it.
    pub resent: bool,
}

/// An open file. It carries no state of this process: `mode 4 | error sample 28 | serial 32` bits.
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
    /// `O_EXCL`: with `O_CREAT`, it fails if the name is there.
    pub exclusive: bool,
    /// `O_DIRECT`.
    pub direct: bool,
    /// `O_SYNC` or `O_DSYNC`: each write is durable before it returns.
    pub sync: bool,
    /// `O_NOATIME`: reading leaves the atime as it is.
    pub keeps_atime: bool,
}

/// How one read is done, beyond how its file is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadFlags {
    /// `O_DIRECT`: past the kernel's pages.
    pub direct: bool,
    /// `O_NOATIME`: the atime stays as it is.
    pub keeps_atime: bool,
    /// The kernel is filling its page cache, for a cached read, a mapping or sendfile(2).
    pub fills_pages: bool,
    /// The caller takes [`Outcome::Chunks`], which saves a copy.
    pub vectored: bool,
}

/// How one write is done, beyond how its file is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteFlags {
    /// The writer may not keep set-id bits and capabilities.
    pub kill_priv: bool,
    /// `RWF_DSYNC` or `RWF_SYNC`: it is durable before it returns, whatever the file was opened with.
    pub sync: bool,
    /// `O_DIRECT`: past the kernel's pages.
    pub direct: bool,
    /// `O_APPEND`: where the file ends, whatever the kernel takes for its end.
    pub append: bool,
    /// The kernel writes dirty pages of a shared mapping.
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

/// How long the kernel may use what it was told without asking again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeToLive {
    /// That the name stands for the inode (or for nothing).
    pub entry: Duration,
    /// The attributes.
    pub attr: Duration,
}

/// An entry of a directory, and how long the kernel may use it.
#[derive(Clone, PartialEq, Debug)]
#[allow(missing_docs)]
pub struct Listed {
    pub entry: DirEntry,
    pub ttl: TimeToLive,
}

/// What statfs(2) tells; block size 4,096.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatFs {
    /// Blocks in all.
    pub blocks: u64,
    /// Blocks free.
    pub free: u64,
    /// Inodes in all.
    pub files: u64,
    /// Inodes free.
    pub files_free: u64,
}

/// An operation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // the fields are those of the system call that the variant names
pub enum Op {
    /// A name is looked up; `.` and `..` too: `Entry`, or `NoEntry` if nothing has it. Each answered entry counts one reference for `Forget`.
    Lookup { parent: Ino, name: Vec<u8> },
    /// The kernel drops references that `Lookup`, `Create`, `CreateNameless`, `Link` or `ReadDir` with attributes gave
    /// it, as a rule all that it has: `Done`.
    Forget { ino: Ino, count: u64 },
    /// Such a reference was answered and did not reach the kernel: `Done`.
    UndoLookup { ino: Ino },
    /// stat(2): `Attr`.
    GetAttr { ino: Ino },
    /// chmod(2), chown(2), truncate(2), utimensat(2): `Attr`. `by_path`: a kernel sets the size without naming an open file, for
    /// truncate(2) or `O_TRUNC`.
    SetAttr { ino: Ino, set: SetAttr, kill_priv: bool, by_path: bool },
    /// readlink(2): `Bytes`.
    ReadLink { ino: Ino },
    /// mknod(2), mkdir(2), symlink(2): `Entry`. open(2) with `O_CREAT`, `open` given: `Created`.
    Create { parent: Ino, name: Vec<u8>, kind: NewKind, mode: u32, umask: u32, open: Option<OpenFlags> },
    /// open(2) with `O_TMPFILE`: `Created`. The last close is the file's end, unless a `Link` gave it a name.
    CreateNameless { parent: Ino, mode: u32, umask: u32, open: OpenFlags },
    /// unlink(2): `Done`.
    Unlink { parent: Ino, name: Vec<u8> },
    /// rmdir(2): `Done`.
    Rmdir { parent: Ino, name: Vec<u8> },
    /// renameat2(2): `Done`.
    Rename { parent: Ino, name: Vec<u8>, new_parent: Ino, new_name: Vec<u8>, flags: RenameFlags },
    /// link(2): `Entry`. A file without a name may get one while it is open; the kernel refuses that to one that was unlinked.
    Link { ino: Ino, parent: Ino, name: Vec<u8> },
    /// open(2): `Opened`, or `Passthrough`.
    Open { ino: Ino, flags: OpenFlags },
    /// pread(2): `Bytes`, or `Chunks` if the flags allow it; shorter only at the end of the file.
    Read { ino: Ino, handle: Handle, offset: u64, len: u32, flags: ReadFlags },
    /// pwritev2(2): `Written`.
    Write { ino: Ino, handle: Handle, offset: u64, data: Vec<u8>, flags: WriteFlags },
    /// close(2) of one descriptor: `Done`, or the late error of an earlier write. `owner`: whose record locks on the file go with it,
    /// by the kernel's number.
    Flush { ino: Ino, handle: Handle, owner: u64 },
    /// The last descriptor of the handle is closed: `Done`.
    Release { ino: Ino, handle: Handle },
    /// fcntl(2) with `F_GETLK`: `Lock`, what keeps the range from the owner.
    GetLock { ino: Ino, owner: LockOwner, range: LockRange },
    /// fcntl(2) with `F_SETLK`, flock(2): `Done`. While another owner has it: `EAGAIN`, or it `waits`, and is `EINTR` if its caller is
    /// interrupted.
    SetLock { ino: Ino, lock: Lock, waits: bool },
    /// The same with `F_UNLCK`, `LOCK_UN`: `Done`.
    Unlock { ino: Ino, owner: LockOwner, start: u64, last: u64 },
    /// fsync(2), fdatasync(2): `Done`.
    Fsync { ino: Ino, handle: Handle, data_only: bool },
    /// opendir(3): `Opened`.
    OpenDir { ino: Ino },
    /// readdir(3) behind `after` (0 to start; the first two are `.` with cookie 1 and `..` with cookie 2), at most
    /// `max` entries: `Entries`. `plus`: with attributes; each entry that has them counts a reference for `Forget`.
    ReadDir { ino: Ino, handle: Handle, after: u64, max: u32, plus: bool },
    /// closedir(3): `Done`.
    ReleaseDir { ino: Ino, handle: Handle },
    /// fsync(2) of a directory: `Done`.
    FsyncDir { ino: Ino, handle: Handle, data_only: bool },
    /// Everything that was written and changed before is made durable: `Done`.
    SyncFs,
    /// statfs(2): `StatFs`, of the innermost quota around the inode, or of the volume.
    StatFs {
        /// Any inode.
        ino: Ino,
    },
    /// setxattr(2): `Done`. `in_group`: whether the caller is in the file's group, or may act so, if that is known: else
    /// set-group-id goes with a new access control list.
    SetXattr { ino: Ino, name: Vec<u8>, value: Vec<u8>, mode: XattrMode, in_group: Option<bool> },
    /// getxattr(2): `Bytes`, whole.
    GetXattr { ino: Ino, name: Vec<u8> },
    /// listxattr(2): `Names`.
    ListXattr { ino: Ino },
    /// removexattr(2): `Done`.
    RemoveXattr { ino: Ino, name: Vec<u8> },
    /// lseek(2) with `SEEK_DATA` or `SEEK_HOLE`: `Offset`. `ENXIO` at and behind the end, and for data where only a
    /// hole follows.
    Seek { ino: Ino, handle: Handle, offset: u64, to: SeekTo },
    /// copy_file_range(2): `Written`, maybe less than was asked for; 0 only at the end of the source.
    CopyRange { ino: Ino, handle: Handle, offset: u64, to: Ino, to_handle: Handle, to_offset: u64, len: u64 },
    /// fallocate(2): `Done`.
    Fallocate { ino: Ino, handle: Handle, mode: FallocateMode, offset: u64, len: u64 },
}

impl Op {
    /// For `Forget` and `UndoLookup`: the inode, and how many references of the kernel go.
    pub fn drops_references(&self) -> Option<(Ino, u64)> {
        match self {
            Op::Forget { ino, count } => Some((*ino, *count)),
            Op::UndoLookup { ino } => Some((*ino, 1)),
            _ => None,
        }
    }

    /// Whether a repeat would change something again: what shows that it was run is kept until
    /// [`Vfs::answered`](crate::Vfs::answered).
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

/// What came of an operation.
#[derive(Clone, PartialEq, Debug)]
#[allow(missing_docs)]
pub enum Outcome {
    Done,
    /// `nodeid`: what the kernel calls the inode from now on: its number, or on a shared mount an alias.
    Entry {
        nodeid: Ino,
        attr: Attr,
        ttl: TimeToLive,
    },
    /// Nothing has the name, and the kernel may remember that for `ttl` (FUSE: an entry with node id 0).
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
    /// `keep_cache`: pages that the kernel has of the file, or names of the directory, are still right. `direct`: bypass them.
    Opened {
        handle: Handle,
        keep_cache: bool,
        direct: bool,
    },
    /// An open file that the kernel reads from the backing file with this ID. `direct`: it only maps that, and sends reads.
    Passthrough {
        handle: Handle,
        backing: u32,
        direct: bool,
    },
    Bytes(Vec<u8>),
    Chunks(Chunks),
    Written(u32),
    Offset(u64),
    Entries(Vec<Listed>),
    StatFs(StatFs),
    Names(Vec<Vec<u8>>),
    /// A lock, and the process that has it: 0 if it is not one of this node. `None`: the range is free.
    Lock(Option<(LockRange, u32)>),
}
