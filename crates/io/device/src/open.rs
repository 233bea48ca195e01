//! Opens, locks, creates and grows the files and block devices that serve as disks.

use crate::file_disk::{Backend, FileDisk};
use crate::room::{is_full, reserve, reserved_end};
use rustix::fs::{FileType, FlockOperation, IFlags, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::{BLOCK, ByteSize};

/// How to open a disk.
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// How operations reach the kernel.
    pub backend: Backend,
    /// Whether to try O_DIRECT. If the filesystem rejects it, I/O uses the page cache, with the same flushes.
    pub direct: bool,
    /// The minimum disk size in bytes. A smaller disk is rejected.
    pub min_bytes: u64,
}

impl Default for OpenOptions {
    fn default() -> OpenOptions {
        OpenOptions { backend: Backend::Auto, direct: true, min_bytes: BLOCK }
    }
}

/// Why a disk was not opened or grown.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// There is nothing at the path.
    #[error("{} does not exist", .path.display())]
    Missing {
        /// The path.
        path: PathBuf,
    },
    /// The disk is already open, in this process or another.
    #[error("{} is in use by another process", .path.display())]
    Held {
        /// The path.
        path: PathBuf,
    },
    /// The path is a directory, pipe, socket or character device.
    #[error("{} is neither a file nor a block device", .path.display())]
    NotADisk {
        /// The path.
        path: PathBuf,
    },
    /// The process lacks permission to read and write the disk.
    #[error("this user has no permission to read and write {}", .path.display())]
    Permission {
        /// The path.
        path: PathBuf,
    },
    /// The disk is a read-only device, or a file on a read-only filesystem.
    #[error("{} is read-only", .path.display())]
    ReadOnly {
        /// The path.
        path: PathBuf,
    },
    /// The disk is smaller than [`OpenOptions::min_bytes`].
    #[error("{} is too small: its size is {bytes}, but a disk needs at least {needed}", .path.display())]
    TooSmall {
        /// The path.
        path: PathBuf,
        /// The disk's actual size.
        bytes: ByteSize,
        /// The minimum size.
        needed: ByteSize,
    },
    /// The path referred to a different file when it was opened for I/O than when it was locked.
    #[error("{} was replaced while it was being opened", .path.display())]
    Replaced {
        /// The path.
        path: PathBuf,
    },
    /// The filesystem has no room to grow the file.
    #[error("cannot grow {} by {needed}: not enough space on its filesystem", .path.display())]
    NoSpace {
        /// The path.
        path: PathBuf,
        /// The additional space that was requested from the filesystem.
        needed: ByteSize,
    },
    /// The requested I/O backend is unavailable, because of seccomp, `kernel.io_uring_disabled` or resource
    /// limits.
    #[error("{}: cannot set up the I/O queue", .path.display())]
    Backend {
        /// The path.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// Another system call failed.
    #[error("{}: cannot {doing}", .path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The action that failed.
        doing: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl OpenError {
    fn new(path: &Path, doing: &'static str, errno: Errno) -> OpenError {
        let path = path.to_path_buf();
        match errno {
            Errno::NOENT | Errno::NOTDIR => OpenError::Missing { path },
            Errno::BUSY | Errno::AGAIN => OpenError::Held { path },
            Errno::ISDIR => OpenError::NotADisk { path },
            Errno::ACCESS | Errno::PERM => OpenError::Permission { path },
            Errno::ROFS => OpenError::ReadOnly { path },
            errno => OpenError::Io { path, doing, source: errno.into() },
        }
    }
}

/// Why a disk file was not created. No partial file is left behind.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The path already exists, and was not modified.
    #[error("{} already exists", .path.display())]
    Exists {
        /// The path.
        path: PathBuf,
    },
    /// The filesystem has too little free space for the file.
    #[error("not enough space to create {}: the disk needs {needed}, but only {free} is free", .path.display())]
    NoSpace {
        /// The path.
        path: PathBuf,
        /// The requested size.
        needed: ByteSize,
        /// The free space that the filesystem reports.
        free: ByteSize,
    },
    /// Another system call failed.
    #[error("{}: cannot {doing}", .path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The action that failed.
        doing: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// Opens the file or block device at `path`, and locks it exclusively until the disk is dropped.
///
/// A file's size is rounded down to whole blocks. This function blocks the calling thread.
pub fn open_disk(path: &Path, options: OpenOptions) -> Result<FileDisk, OpenError> {
    let (claim, bytes) = claim(path)?;
    if bytes < options.min_bytes.max(BLOCK) {
        return Err(OpenError::TooSmall {
            path: path.to_path_buf(),
            bytes: ByteSize(bytes),
            needed: ByteSize(options.min_bytes.max(BLOCK)),
        });
    }
    let (file, direct) = open_for_io(path, options.direct)?;
    if !same_file(&claim, &file).map_err(|errno| OpenError::new(path, "stat", errno))? {
        return Err(OpenError::Replaced { path: path.to_path_buf() });
    }
    FileDisk::start(file, claim, bytes, direct, options.backend)
        .map_err(|source| OpenError::Backend { path: path.to_path_buf(), source })
}

/// Creates a zeroed, fully preallocated file of `bytes`, rounded down to whole blocks. The file is durable on
/// return. Its mode is 0600, because it will hold users' file data regardless of their permissions.
pub fn create_disk_file(path: &Path, bytes: u64) -> Result<(), CreateError> {
    create(path, bytes, |file, bytes| reserve(file, 0..bytes))
}

/// Like [`create_disk_file`], but creates a sparse file. Space is preallocated on demand before each range is
/// written.
pub fn create_growing_disk_file(path: &Path, bytes: u64) -> Result<(), CreateError> {
    create(path, bytes, File::set_len)
}

fn create(
    path: &Path,
    bytes: u64,
    fill: impl FnOnce(&File, u64) -> std::io::Result<()>,
) -> Result<(), CreateError> {
    let bytes = bytes - bytes % BLOCK;
    let fail = |doing| move |source| CreateError::Io { path: path.to_path_buf(), doing, source };
    let file = match File::options().read(true).write(true).create_new(true).mode(0o600).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
            return Err(CreateError::Exists { path: path.to_path_buf() });
        }
        Err(error) => return Err(fail("create")(error)),
    };
    overwrite_in_place(&file);
    let created = fill(&file, bytes).and_then(|()| file.sync_all()).and_then(|()| sync_parent(path));
    created.map_err(|error| {
        // Remove the useless partial file. If that fails too, still report the original error.
        let _ = std::fs::remove_file(path);
        if is_full(&error) {
            let (needed, free) = (ByteSize(bytes), ByteSize(free_near(path)));
            return CreateError::NoSpace { path: path.to_path_buf(), needed, free };
        }
        fail("preallocate space")(error)
    })
}

/// Grows the disk file at `path` to `bytes`, rounded down to whole blocks. The disk must not be open. On
/// return the whole file is preallocated, and the new part is zeroed and durable. The current size is
/// accepted; a smaller one fails with [`OpenError::TooSmall`].
pub fn grow_disk_file(path: &Path, bytes: u64) -> Result<(), OpenError> {
    let bytes = bytes - bytes % BLOCK;
    let (file, before) = claim(path)?;
    if bytes < before {
        return Err(OpenError::TooSmall {
            path: path.to_path_buf(),
            bytes: ByteSize(bytes),
            needed: ByteSize(before),
        });
    }
    // Skip the range that is already preallocated: some filesystems would need free space for it again.
    let reserved = reserved_end(&file, &(0..before));
    let reserved = reserved.map_err(|source| OpenError::Io {
        path: path.to_path_buf(),
        doing: "find the allocated ranges",
        source,
    })?;
    reserve(&file, reserved..bytes).and_then(|()| file.sync_all()).map_err(|source| {
        if is_full(&source) {
            // Restore the old length, because writes to an extension without allocated blocks could fail
            // later.
            let _ = file.set_len(before);
            return OpenError::NoSpace { path: path.to_path_buf(), needed: ByteSize(bytes - reserved) };
        }
        OpenError::Io { path: path.to_path_buf(), doing: "grow", source }
    })
}

/// How long to retry a locked disk. The kernel closes a dead process's files one at a time, so its lock can
/// briefly outlive it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(2);

/// Opens and locks the disk. Returns the descriptor and the size in bytes, rounded down to whole blocks.
fn claim(path: &Path) -> Result<(File, u64), OpenError> {
    let end = Instant::now() + LOCK_TIMEOUT;
    loop {
        match claim_now(path) {
            Err(OpenError::Held { .. }) if Instant::now() < end => std::thread::sleep(RETRY),
            claimed => return claimed,
        }
    }
}

fn claim_now(path: &Path) -> Result<(File, u64), OpenError> {
    let fail = |doing| move |errno| OpenError::new(path, doing, errno);
    let kind = FileType::from_raw_mode(rustix::fs::stat(path).map_err(fail("stat"))?.st_mode);
    let exclusive = match kind {
        FileType::RegularFile => OFlags::empty(),
        // O_EXCL fails with EBUSY if the device is mounted, part of another device, or already opened
        // exclusively.
        FileType::BlockDevice => OFlags::EXCL,
        _ => return Err(OpenError::NotADisk { path: path.to_path_buf() }),
    };
    let flags = OFlags::RDWR | OFlags::CLOEXEC | exclusive;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty()).map_err(fail("open"))?);
    if kind == FileType::RegularFile {
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(fail("lock"))?;
    }
    let bytes = file.seek(SeekFrom::End(0)).map_err(|source| OpenError::Io {
        path: path.to_path_buf(),
        doing: "get the size",
        source,
    })?;
    Ok((file, bytes - bytes % BLOCK))
}

/// Opens the descriptor for I/O, with O_DIRECT if that is requested and works. Also returns whether it does.
fn open_for_io(path: &Path, direct: bool) -> Result<(File, bool), OpenError> {
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    if direct {
        match rustix::fs::open(path, flags | OFlags::DIRECT, Mode::empty()) {
            Ok(file) => {
                let file = File::from(file);
                // Test O_DIRECT with a read. Some filesystems accept the flag but reject the I/O, and a
                // device's sectors may be larger than a block.
                if file.read_at(&mut crate::IoBuf::zeroed(BLOCK as usize), 0).is_ok() {
                    return Ok((file, true));
                }
            }
            Err(Errno::INVAL) => {}
            Err(errno) => return Err(OpenError::new(path, "open", errno)),
        }
    }
    let file = rustix::fs::open(path, flags, Mode::empty()).map_err(|e| OpenError::new(path, "open", e))?;
    Ok((File::from(file), false))
}

fn same_file(one: &File, other: &File) -> Result<bool, Errno> {
    let (one, other) = (rustix::fs::fstat(one)?, rustix::fs::fstat(other)?);
    Ok((one.st_dev, one.st_ino, one.st_rdev) == (other.st_dev, other.st_ino, other.st_rdev))
}

/// Disables copy-on-write for a file. On btrfs, preallocation covers only the first write to a block, so an
/// overwrite could fail with `ENOSPC`. The flag can be set only while the file is empty.
fn overwrite_in_place(file: &File) {
    let flagged = rustix::fs::ioctl_getflags(file)
        .and_then(|flags| rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW));
    // Ignore failure: other filesystems do not support the flag, and overwrite in place anyway.
    tracing::debug!(?flagged, "requested in-place overwrites for a disk file");
}

fn sync_parent(path: &Path) -> std::io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        _ => File::open(".")?.sync_all(),
    }
}

fn free_near(path: &Path) -> u64 {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    rustix::fs::statvfs(parent).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
}
