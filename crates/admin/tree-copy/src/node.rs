//! System calls on one inode. All are relative to an open directory, so paths may have any depth, and none follows a link.

use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::fs::{
    self, AtFlags, Dir, FileType, Gid, Mode, OFlags, StatxFlags, StatxTimestamp, Timespec, Timestamps, Uid,
    XattrFlags,
};
use rustix::io::{Errno, Result};

/// The largest extended attribute, and the longest list of them, that Linux handles.
const XATTR_MAX: usize = 64 << 10;

/// Seconds and nanoseconds since 1970.
pub type Time = (i64, u32);

/// The attributes of an inode.
#[derive(Clone, Copy, Debug)]
pub struct Stat {
    pub kind: FileType,
    /// The permissions, with the set-ID and sticky bits.
    pub mode: u32,
    pub owner: (u32, u32),
    pub size: u64,
    /// The bytes of file data, without holes as far as the filesystem reports them.
    pub data_bytes: u64,
    pub links: u32,
    pub device: u64,
    pub inode: u64,
    /// The device that a device node stands for.
    pub special: u64,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
}

/// An inode: open if it is a file or directory, and otherwise a name in a directory.
#[derive(Clone, Copy)]
pub enum Node<'a> {
    Open(&'a File),
    Named(&'a File, &'a CStr),
}

impl Node<'_> {
    pub fn stat(self) -> Result<Stat> {
        self.stat_with(AtFlags::empty())
    }

    /// Makes a network filesystem ask its server. Its cache may lack a change that another node has made.
    pub fn fresh_stat(self) -> Result<Stat> {
        self.stat_with(AtFlags::STATX_FORCE_SYNC)
    }

    fn stat_with(self, flags: AtFlags) -> Result<Stat> {
        let found = match self {
            Node::Open(file) => fs::statx(file, c"", flags | AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS),
            Node::Named(dir, name) => {
                fs::statx(dir, name, flags | AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS)
            }
        }?;
        let time = |time: StatxTimestamp| (time.tv_sec, time.tv_nsec);
        let kind = FileType::from_raw_mode(found.stx_mode.into());
        let allocated = found.stx_blocks.saturating_mul(512);
        Ok(Stat {
            kind,
            mode: u32::from(found.stx_mode) & 0o7777,
            owner: (found.stx_uid, found.stx_gid),
            size: found.stx_size,
            data_bytes: if kind == FileType::RegularFile { found.stx_size.min(allocated) } else { 0 },
            links: found.stx_nlink,
            device: fs::makedev(found.stx_dev_major, found.stx_dev_minor),
            inode: found.stx_ino,
            special: fs::makedev(found.stx_rdev_major, found.stx_rdev_minor),
            atime: time(found.stx_atime),
            mtime: time(found.stx_mtime),
            ctime: time(found.stx_ctime),
        })
    }

    /// Returns `None` if the name does not exist.
    pub fn find(self) -> Result<Option<Stat>> {
        match self.stat() {
            Err(Errno::NOENT) => Ok(None),
            found => found.map(Some),
        }
    }

    pub fn set_owner(self, (user, group): (u32, u32)) -> Result<()> {
        let (user, group) = (Some(Uid::from_raw(user)), Some(Gid::from_raw(group)));
        match self {
            Node::Open(file) => fs::fchown(file, user, group),
            Node::Named(dir, name) => fs::chownat(dir, name, user, group, AtFlags::SYMLINK_NOFOLLOW),
        }
    }

    /// The node must not be a symbolic link: this call would follow it.
    pub fn set_mode(self, mode: u32) -> Result<()> {
        match self {
            Node::Open(file) => fs::fchmod(file, Mode::from_raw_mode(mode)),
            Node::Named(dir, name) => fs::chmodat(dir, name, Mode::from_raw_mode(mode), AtFlags::empty()),
        }
    }

    pub fn set_times(self, atime: Time, mtime: Time) -> Result<()> {
        let time = |(tv_sec, nanoseconds): Time| Timespec { tv_sec, tv_nsec: nanoseconds.into() };
        let times = Timestamps { last_access: time(atime), last_modification: time(mtime) };
        match self {
            Node::Open(file) => fs::futimens(file, &times),
            Node::Named(dir, name) => fs::utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW),
        }
    }

    /// The names of the extended attributes, each followed by a zero byte.
    pub fn xattr_names(self) -> Result<Vec<u8>> {
        let names = read_xattr(|buffer| match self {
            Node::Open(file) => fs::flistxattr(file, buffer),
            Node::Named(dir, name) => fs::llistxattr(short_path(dir, name), buffer),
        });
        if names == Err(Errno::NOTSUP) { Ok(Vec::new()) } else { names }
    }

    pub fn xattr(self, key: &[u8]) -> Result<Vec<u8>> {
        read_xattr(|buffer| match self {
            Node::Open(file) => fs::fgetxattr(file, key, buffer),
            Node::Named(dir, name) => fs::lgetxattr(short_path(dir, name), key, buffer),
        })
    }

    pub fn set_xattr(self, key: &[u8], value: &[u8]) -> Result<()> {
        match self {
            Node::Open(file) => fs::fsetxattr(file, key, value, XattrFlags::empty()),
            Node::Named(dir, name) => fs::lsetxattr(short_path(dir, name), key, value, XattrFlags::empty()),
        }
    }

    pub fn remove_xattr(self, key: &[u8]) -> Result<()> {
        match self {
            Node::Open(file) => fs::fremovexattr(file, key),
            Node::Named(dir, name) => fs::lremovexattr(short_path(dir, name), key),
        }
    }
}

/// A path for the calls that take no directory.
fn short_path(dir: &File, name: &CStr) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(OsStr::from_bytes(name.to_bytes()))
}

/// Tries a small buffer first, because the kernel allocates one of the same size.
fn read_xattr(read: impl Fn(&mut [u8]) -> Result<usize>) -> Result<Vec<u8>> {
    let with = |size: usize| {
        let mut buffer = vec![0; size];
        let len = read(&mut buffer)?;
        buffer.truncate(len);
        Ok(buffer)
    };
    match with(512) {
        Err(Errno::RANGE) => with(XATTR_MAX),
        done => done,
    }
}

/// Opens a name without following a link and, where that is permitted, without changing its atime.
pub fn open(dir: impl AsFd, name: &CStr, flags: OFlags) -> Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    match fs::openat(&dir, name, flags | OFlags::NOATIME, mode) {
        Err(Errno::PERM) => fs::openat(&dir, name, flags, mode),
        opened => opened,
    }
    .map(File::from)
}

pub fn open_dir(dir: impl AsFd, name: &CStr) -> Result<File> {
    open(dir, name, OFlags::RDONLY | OFlags::DIRECTORY)
}

/// The next name in a directory, other than `.` and `..`.
pub fn next_name(listing: &mut Dir) -> Result<Option<CString>> {
    while let Some(entry) = listing.read().transpose()? {
        if entry.file_name() != c"." && entry.file_name() != c".." {
            return Ok(Some(entry.file_name().to_owned()));
        }
    }
    Ok(None)
}

pub fn count_names(dir: &File) -> Result<u64> {
    let (mut listing, mut count) = (Dir::read_from(dir)?, 0);
    while next_name(&mut listing)?.is_some() {
        count += 1;
    }
    Ok(count)
}

/// Whether an entry is or contains anything but directories. It is true if the search fails, or goes deeper than `levels`.
pub fn leads_to_file(dir: &File, name: &CStr, levels: usize) -> bool {
    let search = |below: File| has_name(&below, |name| leads_to_file(&below, name, levels - 1));
    levels == 0 || open_dir(dir, name).and_then(search) != Ok(false)
}

pub fn has_name(dir: &File, is_wanted: impl Fn(&CStr) -> bool) -> Result<bool> {
    let mut listing = Dir::read_from(dir)?;
    while let Some(name) = next_name(&mut listing)? {
        if is_wanted(&name) {
            return Ok(true);
        }
    }
    Ok(false)
}
