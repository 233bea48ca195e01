//! Converts the flags and modes of system calls, as FUSE requests carry them, to vfs types.

use namespace::{FallocateMode, NewKind, XattrMode};
use types::Errno;
use vfs::{OpenFlags, ReadFlags, RenameFlags, SeekTo, WriteFlags};

/// The type of file that mknod(2) creates. `rdev` keeps the kernel's 32-bit encoding, which replies use too.
pub(crate) fn new_kind(mode: u32, rdev: u32) -> Result<NewKind, Errno> {
    match mode & libc::S_IFMT {
        0 | libc::S_IFREG => Ok(NewKind::File),
        libc::S_IFIFO => Ok(NewKind::Fifo),
        libc::S_IFSOCK => Ok(NewKind::Socket),
        libc::S_IFCHR => Ok(NewKind::CharDevice(rdev)),
        libc::S_IFBLK => Ok(NewKind::BlockDevice(rdev)),
        _ => Err(Errno::EINVAL),
    }
}

/// Converts the flags of open(2). Access mode 3 makes the kernel check both permissions, so it counts as read and
/// write.
pub(crate) fn open_flags(flags: i32) -> OpenFlags {
    let access = flags & libc::O_ACCMODE;
    OpenFlags {
        read: access != libc::O_WRONLY,
        write: access != libc::O_RDONLY,
        append: flags & libc::O_APPEND != 0,
        truncate: flags & libc::O_TRUNC != 0,
        exclusive: flags & libc::O_EXCL != 0,
        direct: is_direct(flags),
        sync: flags & libc::O_DSYNC != 0, // O_SYNC contains this bit
        keeps_atime: keeps_atime(flags),
    }
}

/// Whether the open file's flags make I/O bypass the page cache.
fn is_direct(flags: i32) -> bool {
    flags & libc::O_DIRECT != 0
}

fn keeps_atime(flags: i32) -> bool {
    flags & libc::O_NOATIME != 0
}

/// Converts the open file's flags for one read. `fills_pages` says that the read fills the page cache instead of
/// serving a process directly.
pub(crate) fn read_flags(flags: i32, fills_pages: bool) -> ReadFlags {
    ReadFlags {
        direct: is_direct(flags),
        keeps_atime: keeps_atime(flags),
        fills_pages,
        vectored: true,
        bypasses_cache: false,
        uses_memory_cache: false,
    }
}

/// Converts the flags for one write. `flags` combines those of the open file with per-call flags from pwritev2(2) or
/// io_submit(2).
pub(crate) fn write_flags(kill_priv: bool, write_back: bool, flags: i32) -> WriteFlags {
    WriteFlags {
        kill_priv,
        write_back,
        sync: flags & libc::O_DSYNC != 0,
        direct: is_direct(flags),
        append: flags & libc::O_APPEND != 0,
    }
}

/// The flags of renameat2(2).
pub(crate) fn rename_flags(flags: u32) -> Result<RenameFlags, Errno> {
    if flags & !(libc::RENAME_NOREPLACE | libc::RENAME_EXCHANGE | libc::RENAME_WHITEOUT) != 0 {
        return Err(Errno::EINVAL);
    }
    Ok(RenameFlags {
        no_replace: flags & libc::RENAME_NOREPLACE != 0,
        exchange: flags & libc::RENAME_EXCHANGE != 0,
        whiteout: flags & libc::RENAME_WHITEOUT != 0,
    })
}

/// Converts the mode of fallocate(2). Collapse, insert, unshare and unknown modes fail with `EOPNOTSUPP`.
pub(crate) fn fallocate_mode(mode: i32) -> Result<FallocateMode, Errno> {
    const KEEP: i32 = libc::FALLOC_FL_KEEP_SIZE;
    const PUNCH_KEEP: i32 = libc::FALLOC_FL_PUNCH_HOLE | KEEP;
    const ZERO: i32 = libc::FALLOC_FL_ZERO_RANGE;
    const ZERO_KEEP: i32 = ZERO | KEEP;
    match mode {
        0 => Ok(FallocateMode::Allocate),
        KEEP => Ok(FallocateMode::AllocateKeepSize),
        PUNCH_KEEP => Ok(FallocateMode::PunchHole),
        ZERO => Ok(FallocateMode::Zero),
        ZERO_KEEP => Ok(FallocateMode::ZeroKeepSize),
        _ => Err(Errno::EOPNOTSUPP),
    }
}

/// Converts the arguments of lseek(2) for `SEEK_DATA` and `SEEK_HOLE`. A negative offset fails with `ENXIO`.
pub(crate) fn seek(offset: i64, whence: i32) -> Result<(u64, SeekTo), Errno> {
    let to = match whence {
        libc::SEEK_DATA => SeekTo::Data,
        libc::SEEK_HOLE => SeekTo::Hole,
        _ => return Err(Errno::EINVAL),
    };
    Ok((u64::try_from(offset).map_err(|_| Errno::ENXIO)?, to))
}

/// The flags of setxattr(2).
pub(crate) fn xattr_mode(flags: i32) -> Result<XattrMode, Errno> {
    match flags {
        0 => Ok(XattrMode::Set),
        libc::XATTR_CREATE => Ok(XattrMode::Create),
        libc::XATTR_REPLACE => Ok(XattrMode::Replace),
        _ => Err(Errno::EINVAL),
    }
}

#[cfg(test)]
mod tests {
    use super::{fallocate_mode, open_flags, rename_flags, seek, xattr_mode};
    use types::Errno;

    #[test]
    fn flags_that_are_not_known_are_refused() {
        assert_eq!(fallocate_mode(libc::FALLOC_FL_COLLAPSE_RANGE), Err(Errno::EOPNOTSUPP));
        assert_eq!(fallocate_mode(libc::FALLOC_FL_INSERT_RANGE), Err(Errno::EOPNOTSUPP));
        assert_eq!(fallocate_mode(libc::FALLOC_FL_PUNCH_HOLE), Err(Errno::EOPNOTSUPP));
        assert_eq!(fallocate_mode(0x4000), Err(Errno::EOPNOTSUPP));
        assert_eq!(xattr_mode(4), Err(Errno::EINVAL));
        assert_eq!(seek(0, libc::SEEK_END), Err(Errno::EINVAL));
        assert_eq!(seek(-1, libc::SEEK_DATA), Err(Errno::ENXIO));
        assert_eq!(rename_flags(8), Err(Errno::EINVAL));
    }

    #[test]
    fn o_sync_and_o_dsync_are_both_synchronous() {
        assert!(open_flags(libc::O_SYNC).sync && open_flags(libc::O_DSYNC).sync);
        assert!(!open_flags(libc::O_RDWR | libc::O_DIRECT).sync);
    }
}
