//! One random system call of the differential test, which can be made in any folder.

use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use random::{Random, content};
use rustix::fs::{
    Access, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, RenameFlags, SeekFrom, Timespec,
    Timestamps, UTIME_NOW, UTIME_OMIT, Uid, XattrFlags,
};
use rustix::io::Errno;

use crate::system::kernels::features;

/// The ordinary users and their groups of the same number; both are in [`SHARED`] too.
pub const USERS: [u32; 2] = [61001, 61002];
/// A group.
pub const SHARED: u32 = 61000;

/// So few names that calls meet.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const ATTRIBUTES: [&str; 4] = ["user.one", "user.two", "trusted.one", "user."];
/// Modes that mean something to some call, set-id bits above all.
const MODES: [u32; 14] =
    [0o777, 0o777, 0o755, 0o666, 0o700, 0o070, 0o000, 0o1777, 0o2777, 0o2755, 0o2645, 0o4755, 0o6777, 0o6711];
/// Where writes begin and how long they are, at most.
const REACH: u64 = 20_000;

/// A call. Names are relative to the folder.
#[derive(Clone, Debug)]
pub enum Call {
    Open { path: String, flags: OFlags, mode: u32, then: Then },
    MakeFolder { path: String, mode: u32 },
    RemoveFolder { path: String },
    Unlink { path: String },
    Rename { from: String, to: String, flags: RenameFlags },
    Link { from: String, to: String, flags: AtFlags },
    Symlink { target: String, path: String },
    ReadLink { path: String },
    MakeNode { path: String, kind: FileType, mode: u32 },
    Chmod { path: String, mode: u32 },
    Chown { path: String, owner: Option<u32>, group: Option<u32>, flags: AtFlags },
    Access { path: String, access: Access, flags: AtFlags },
    SetTimes { path: String, seconds: [i64; 2], flags: AtFlags },
    SetAttribute { path: String, name: &'static str, len: usize, flags: XattrFlags },
    GetAttribute { path: String, name: &'static str },
    ListAttributes { path: String },
    RemoveAttribute { path: String, name: &'static str },
    Stat { path: String, flags: AtFlags },
    List { path: String },
}

/// What is done with a file that was opened.
#[derive(Clone, Copy, Debug)]
pub enum Then {
    Close,
    Write { at: u64, len: usize, seed: u64 },
    Read { at: u64, len: usize },
    Truncate { len: u64 },
    Allocate { mode: FallocateFlags, at: u64, len: u64 },
    Chmod { mode: u32 },
    Chown { owner: Option<u32>, group: Option<u32> },
    Seek { at: u64 },
}

/// What `stat` tells that has to be the same: all but times, numbers of inodes and devices, and sizes of directories.
pub type Told = (u32, u32, u32, u64, u64, u64);

/// Describes what is at a path, without following a link.
pub fn told(dir: BorrowedFd<'_>, path: &str, flags: AtFlags) -> Result<Told, Errno> {
    let stat = rustix::fs::statat(dir, path, flags)?;
    let size = if is_folder(stat.st_mode) { 0 } else { stat.st_size as u64 };
    Ok((stat.st_mode, stat.st_uid, stat.st_gid, stat.st_nlink as u64, size, stat.st_rdev))
}

/// Whether a mode is that of a directory.
pub fn is_folder(mode: u32) -> bool {
    FileType::from_raw_mode(mode) == FileType::Directory
}

impl Call {
    /// The next call of a sequence.
    pub fn choose(random: &mut Random) -> Call {
        let path = path(random);
        match random.below(100) {
            0..30 => {
                Call::Open { path, flags: open_flags(random), mode: mode(random), then: Then::choose(random) }
            }
            30..38 => Call::MakeFolder { path, mode: mode(random) },
            38..42 => Call::RemoveFolder { path },
            42..48 => Call::Unlink { path },
            48..56 => {
                let flags = [RenameFlags::empty(), RenameFlags::NOREPLACE, RenameFlags::EXCHANGE];
                Call::Rename { from: path, to: self::path(random), flags: pick(random, &flags) }
            }
            56..60 => {
                let flags = pick(random, &[AtFlags::empty(), AtFlags::SYMLINK_FOLLOW]);
                Call::Link { from: path, to: self::path(random), flags }
            }
            60..63 => Call::Symlink { target: self::path(random), path },
            63..64 => Call::ReadLink { path },
            64..67 => {
                let kinds =
                    [FileType::RegularFile, FileType::Fifo, FileType::Socket, FileType::CharacterDevice];
                Call::MakeNode { path, kind: pick(random, &kinds), mode: mode(random) }
            }
            67..76 => Call::Chmod { path, mode: mode(random) },
            76..84 => Call::Chown { path, owner: owner(random), group: owner(random), flags: follow(random) },
            84..87 => {
                let access = Access::from_bits_retain(random.below(8) as u32);
                Call::Access { path, access, flags: pick(random, &[AtFlags::empty(), AtFlags::EACCESS]) }
            }
            87..90 => {
                let times = [0, 1_000_000_000, UTIME_NOW, UTIME_OMIT];
                let seconds = [pick(random, &times), pick(random, &times)];
                Call::SetTimes { path, seconds, flags: follow(random) }
            }
            90..93 => {
                let flags = pick(random, &[XattrFlags::empty(), XattrFlags::CREATE, XattrFlags::REPLACE]);
                Call::SetAttribute {
                    path,
                    name: pick(random, &ATTRIBUTES),
                    len: random.below(300) as usize,
                    flags,
                }
            }
            93..94 => Call::GetAttribute { path, name: pick(random, &ATTRIBUTES) },
            94..95 => Call::ListAttributes { path },
            95..96 => Call::RemoveAttribute { path, name: pick(random, &ATTRIBUTES) },
            96..98 => Call::Stat { path, flags: follow(random) },
            _ => Call::List { path },
        }
    }

    /// The names that it may change.
    pub fn paths(&self) -> Vec<&str> {
        match self {
            Call::Rename { from, to, .. } | Call::Link { from, to, .. } => vec![from, to],
            Call::Open { path, .. }
            | Call::MakeFolder { path, .. }
            | Call::RemoveFolder { path }
            | Call::Unlink { path }
            | Call::Symlink { path, .. }
            | Call::ReadLink { path }
            | Call::MakeNode { path, .. }
            | Call::Chmod { path, .. }
            | Call::Chown { path, .. }
            | Call::Access { path, .. }
            | Call::SetTimes { path, .. }
            | Call::SetAttribute { path, .. }
            | Call::GetAttribute { path, .. }
            | Call::ListAttributes { path }
            | Call::RemoveAttribute { path, .. }
            | Call::Stat { path, .. }
            | Call::List { path } => vec![path],
        }
    }

    /// Makes the call in a folder, as the calling thread's user; tells what it returned.
    pub fn make(&self, dir: BorrowedFd<'_>) -> Result<String, Errno> {
        // Calls without a folder's descriptor reach it by this one, even if the user may not search the folders above.
        let full = |path: &str| format!("/proc/self/fd/{}/{path}", dir.as_raw_fd());
        let mode_of = |mode: &u32| Mode::from_raw_mode(*mode);
        let mut buffer = [0; 4096];
        match self {
            Call::Open { path, flags, mode, then } => {
                let file = rustix::fs::openat(dir, path, *flags, mode_of(mode))?;
                return then.make(&file);
            }
            Call::MakeFolder { path, mode } => rustix::fs::mkdirat(dir, path, mode_of(mode))?,
            Call::RemoveFolder { path } => rustix::fs::unlinkat(dir, path, AtFlags::REMOVEDIR)?,
            Call::Unlink { path } => rustix::fs::unlinkat(dir, path, AtFlags::empty())?,
            Call::Rename { from, to, flags } => rustix::fs::renameat_with(dir, from, dir, to, *flags)?,
            Call::Link { from, to, flags } => rustix::fs::linkat(dir, from, dir, to, *flags)?,
            Call::Symlink { target, path } => rustix::fs::symlinkat(target, dir, path)?,
            Call::ReadLink { path } => return rustix::fs::readlinkat(dir, path, Vec::new()).map(text),
            Call::MakeNode { path, kind, mode } => {
                let is_device = *kind == FileType::CharacterDevice;
                let device = if is_device { rustix::fs::makedev(1, 3) } else { 0 };
                rustix::fs::mknodat(dir, path, *kind, mode_of(mode), device)?;
            }
            Call::Chmod { path, mode } => rustix::fs::chmodat(dir, path, mode_of(mode), AtFlags::empty())?,
            Call::Chown { path, owner, group, flags } => {
                rustix::fs::chownat(dir, path, owner.map(Uid::from_raw), group.map(Gid::from_raw), *flags)?;
            }
            Call::Access { path, access, flags } => rustix::fs::accessat(dir, path, *access, *flags)?,
            Call::SetTimes { path, seconds, flags } => {
                let time = |time: i64| match time {
                    UTIME_NOW | UTIME_OMIT => Timespec { tv_sec: 0, tv_nsec: time },
                    seconds => Timespec { tv_sec: seconds, tv_nsec: 5 },
                };
                let times = Timestamps { last_access: time(seconds[0]), last_modification: time(seconds[1]) };
                rustix::fs::utimensat(dir, path, &times, *flags)?;
            }
            Call::SetAttribute { path, name, len, flags } => {
                rustix::fs::lsetxattr(full(path), *name, &content(*len as u64, *len), *flags)?;
            }
            Call::GetAttribute { path, name } => {
                let len = rustix::fs::lgetxattr(full(path), *name, &mut buffer[..])?;
                return Ok(format!("{:?}", &buffer[..len]));
            }
            Call::ListAttributes { path } => {
                return attributes(&full(path)).map(|names| format!("{names:?}"));
            }
            Call::RemoveAttribute { path, name } => rustix::fs::lremovexattr(full(path), *name)?,
            Call::Stat { path, flags } => return told(dir, path, *flags).map(|told| format!("{told:?}")),
            Call::List { path } => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
                return names(rustix::fs::openat(dir, path, flags, Mode::empty())?)
                    .map(|names| format!("{names:?}"));
            }
        }
        Ok(String::new())
    }
}

/// The names of a folder and what they are, sorted.
pub fn names(folder: OwnedFd) -> Result<Vec<(CString, FileType)>, Errno> {
    let mut names = Vec::new();
    for entry in rustix::fs::Dir::new(folder)? {
        let entry = entry?;
        names.push((entry.file_name().to_owned(), entry.file_type()));
    }
    names.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(names)
}

/// The names of attributes that a user gives, sorted.
pub fn attributes(path: &str) -> Result<Vec<String>, Errno> {
    let mut buffer = [0; 4096];
    let len = rustix::fs::llistxattr(path, &mut buffer[..])?;
    let names = buffer[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let mut names: Vec<String> = names.map(|name| String::from_utf8_lossy(name).into_owned()).collect();
    names.retain(|name| name.starts_with("user.") || name.starts_with("trusted."));
    names.sort();
    Ok(names)
}

fn text(name: CString) -> String {
    name.to_string_lossy().into_owned()
}

impl Then {
    fn choose(random: &mut Random) -> Then {
        let (at, len) = (random.below(REACH), random.below(REACH));
        match random.below(20) {
            0..4 => Then::Close,
            4..10 => Then::Write { at, len: len as usize, seed: random.draw() },
            10..13 => Then::Read { at, len: len as usize },
            13..15 => Then::Truncate { len },
            15..16 => {
                let keep = FallocateFlags::KEEP_SIZE;
                let modes = [
                    FallocateFlags::empty(),
                    keep,
                    keep | FallocateFlags::PUNCH_HOLE,
                    FallocateFlags::ZERO_RANGE,
                ];
                let supported = modes.len() - usize::from(features::running() < features::ZERO_RANGE_SINCE);
                Then::Allocate { mode: pick(random, &modes[..supported]), at, len }
            }
            16..17 => Then::Chmod { mode: mode(random) },
            17..19 => Then::Chown { owner: owner(random), group: owner(random) },
            _ => Then::Seek { at },
        }
    }

    fn make(self, file: &OwnedFd) -> Result<String, Errno> {
        match self {
            Then::Close => {}
            Then::Write { at, len, seed } => {
                return rustix::io::pwrite(file, &content(seed, len), at).map(|written| written.to_string());
            }
            Then::Read { at, len } => {
                let mut bytes = vec![0; len];
                let read = rustix::io::pread(file, &mut bytes[..], at)?;
                let sum = bytes[..read]
                    .iter()
                    .fold(0_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()));
                return Ok(format!("{read} bytes, {sum:x}"));
            }
            Then::Truncate { len } => rustix::fs::ftruncate(file, len)?,
            Then::Allocate { mode, at, len } => rustix::fs::fallocate(file, mode, at, len)?,
            Then::Chmod { mode } => rustix::fs::fchmod(file, Mode::from_raw_mode(mode))?,
            Then::Chown { owner, group } => {
                rustix::fs::fchown(file.as_fd(), owner.map(Uid::from_raw), group.map(Gid::from_raw))?;
            }
            // The end of a directory is each filesystem's own.
            Then::Seek { .. } if is_folder(rustix::fs::fstat(file)?.st_mode) => {}
            Then::Seek { at } => {
                return rustix::fs::seek(file, SeekFrom::End(-(at as i64))).map(|at| at.to_string());
            }
        }
        Ok(String::new())
    }
}

fn pick<T: Clone>(random: &mut Random, of: &[T]) -> T {
    of[random.below(of.len() as u64) as usize].clone()
}

fn path(random: &mut Random) -> String {
    let depth = [1, 1, 1, 1, 1, 2, 2, 3][random.below(8) as usize];
    let mut path = (0..depth).map(|_| pick(random, &NAMES)).collect::<Vec<_>>().join("/");
    if random.percent(2) {
        path.push('/');
    }
    path
}

fn mode(random: &mut Random) -> u32 {
    if random.percent(20) { random.below(0o10000) as u32 } else { pick(random, &MODES) }
}

fn owner(random: &mut Random) -> Option<u32> {
    pick(random, &[None, None, Some(0), Some(USERS[0]), Some(USERS[1]), Some(SHARED)])
}

fn follow(random: &mut Random) -> AtFlags {
    pick(random, &[AtFlags::empty(), AtFlags::SYMLINK_NOFOLLOW])
}

fn open_flags(random: &mut Random) -> OFlags {
    let mut flags = pick(random, &[OFlags::RDONLY, OFlags::WRONLY, OFlags::RDWR, OFlags::RDWR]);
    for (percent, flag) in [
        (60, OFlags::CREATE),
        (10, OFlags::EXCL),
        (15, OFlags::TRUNC),
        (10, OFlags::APPEND),
        (10, OFlags::NOFOLLOW),
        (5, OFlags::DIRECTORY),
        (5, OFlags::DSYNC),
        (5, OFlags::NOATIME),
    ] {
        if random.percent(percent) {
            flags |= flag;
        }
    }
    // A pipe has no other end here.
    flags | OFlags::NONBLOCK | OFlags::CLOEXEC
}
