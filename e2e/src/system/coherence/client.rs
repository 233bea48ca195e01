//! A client: the system calls themselves, on one of the mounts.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use random::content;
use rustix::fs::{
    self, AtFlags, CWD, FallocateFlags, FileType, Mode as Bits, OFlags, RawDir, RenameFlags, SeekFrom, Stat,
    XattrFlags,
};
use rustix::io::{self, Errno};

use super::call::{ATTRIBUTES, Aspect, Call, Mode, NAMES, On, Route, SLOTS};
use super::lock;
use super::outcome::{Kind, Outcome, Stamp};
use super::tree::NOWHERE;

/// How much is read at once.
const PIECE: usize = 128 << 10;

/// The most bytes of all names, and of one value, of extended attributes.
const XATTRS: usize = 64 << 10;

/// One of the mounts, with what is open there.
pub struct Client {
    dir: PathBuf,
    slots: [Option<OwnedFd>; SLOTS],
}

impl Client {
    /// Works in this folder.
    pub fn new(dir: PathBuf) -> Client {
        Client { dir, slots: Default::default() }
    }

    /// Its folder.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Does it. Of attributes it also tells what no model knows.
    pub fn run(&mut self, call: &Call) -> (Outcome, Option<Stamp>) {
        if let Call::Look { on, aspect: Aspect::Attributes } = call {
            return match self.stat(on) {
                Ok(stat) => (attributes(&stat), Some(stamp(&stat))),
                Err(errno) => (Outcome::Failed(errno), None),
            };
        }
        (self.outcome(call).unwrap_or_else(Outcome::Failed), None)
    }

    fn path(&self, route: &Route) -> PathBuf {
        self.dir.join(route.0.iter().map(|name| NAMES[usize::from(*name)]).collect::<PathBuf>())
    }

    fn slot(&self, slot: u8) -> io::Result<BorrowedFd<'_>> {
        self.slots[usize::from(slot)].as_ref().map(AsFd::as_fd).ok_or(Errno::BADF)
    }

    /// Closes what a slot has, and puts this there.
    fn replace(&mut self, slot: u8, file: Option<OwnedFd>) -> io::Result<()> {
        let closed = std::mem::replace(&mut self.slots[usize::from(slot)], file);
        closed.map_or(Ok(()), |closed| lock::release(closed.as_fd()))
    }

    fn open(&self, path: &Route, more: OFlags) -> io::Result<OwnedFd> {
        fs::open(self.path(path), OFlags::CLOEXEC | more, Bits::from_raw_mode(0o600))
    }

    /// Does something with what is open, or is opened for it.
    fn with_file<T>(&self, on: &On, what: impl FnOnce(BorrowedFd<'_>) -> io::Result<T>) -> io::Result<T> {
        match on {
            On::Path(path) => what(self.open(path, OFlags::RDWR | OFlags::NOFOLLOW)?.as_fd()),
            On::Slot(slot) => what(self.slot(*slot)?),
        }
    }

    fn outcome(&mut self, call: &Call) -> io::Result<Outcome> {
        match call {
            Call::Open { path, slot, create, exclusive, truncate } => {
                let mut flags = OFlags::RDWR | OFlags::NOFOLLOW;
                flags.set(OFlags::CREATE, *create);
                flags.set(OFlags::EXCL, *create && *exclusive);
                flags.set(OFlags::TRUNC, *truncate);
                self.replace(*slot, Some(self.open(path, flags)?))?;
            }
            Call::OpenDir { path, slot } => {
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
                self.replace(*slot, Some(self.open(path, flags)?))?;
            }
            Call::Nameless { dir, slot } => {
                self.replace(*slot, Some(self.open(dir, OFlags::TMPFILE | OFlags::RDWR)?))?;
            }
            Call::Close { slot } => self.replace(*slot, None)?,
            Call::Lock { slot, scope, level } => lock::set(self.slot(*slot)?, *scope, *level)?,
            Call::MakeDir { path } => fs::mkdir(self.path(path), Bits::from_raw_mode(0o700))?,
            Call::Symlink { path } => fs::symlink(NOWHERE, self.path(path))?,
            Call::Link { from: On::Path(from), to } => fs::link(self.path(from), self.path(to))?,
            Call::Link { from: On::Slot(slot), to } => {
                let from = format!("/proc/self/fd/{}", self.slot(*slot)?.as_raw_fd());
                fs::linkat(CWD, from, CWD, self.path(to), AtFlags::SYMLINK_FOLLOW)?;
            }
            Call::Rename { from, to, mode } => rename(&self.path(from), &self.path(to), *mode)?,
            Call::Unlink { path } => fs::unlink(self.path(path))?,
            Call::RemoveDir { path } => fs::rmdir(self.path(path))?,
            Call::Chmod { on, mode } => match on {
                On::Path(path) => fs::chmod(self.path(path), Bits::from_raw_mode(*mode))?,
                On::Slot(slot) => fs::fchmod(self.slot(*slot)?, Bits::from_raw_mode(*mode))?,
            },
            Call::Copy { from, span, to, to_at } => {
                let flags = OFlags::RDWR | OFlags::NOFOLLOW;
                let (from, to) = (self.open(from, flags)?, self.open(to, flags)?);
                return copy(&from, span.at, span.len, &to, *to_at).map(Outcome::Copied);
            }
            Call::SetXattr { on, name, len, salt } => {
                let (name, value) = (ATTRIBUTES[usize::from(*name)], content(*salt, *len as usize));
                match on {
                    On::Path(path) => fs::setxattr(self.path(path), name, &value, XattrFlags::empty())?,
                    On::Slot(slot) => fs::fsetxattr(self.slot(*slot)?, name, &value, XattrFlags::empty())?,
                }
            }
            Call::RemoveXattr { on, name } => match on {
                On::Path(path) => fs::removexattr(self.path(path), ATTRIBUTES[usize::from(*name)])?,
                On::Slot(slot) => fs::fremovexattr(self.slot(*slot)?, ATTRIBUTES[usize::from(*name)])?,
            },
            Call::Look { on, aspect: Aspect::Xattrs } => return self.xattrs(on).map(Outcome::Xattrs),
            Call::Look { on, .. } => return self.content(on),
            Call::Write { on, span, salt } => {
                let bytes = content(*salt, span.len as usize);
                self.with_file(on, |file| whole(io::pwrite(file, &bytes, span.at)?, bytes.len()))?;
            }
            Call::Append { on, len, salt } => {
                let bytes = content(*salt, *len as usize);
                self.with_file(on, |file| {
                    let flags = fs::fcntl_getfl(file)?;
                    fs::fcntl_setfl(file, flags | OFlags::APPEND)?;
                    let written = io::write(file, &bytes);
                    fs::fcntl_setfl(file, flags)?;
                    whole(written?, bytes.len())
                })?;
            }
            Call::Truncate { on, size } => self.with_file(on, |file| fs::ftruncate(file, *size))?,
            Call::Punch { on, span } => {
                let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                self.with_file(on, |file| fs::fallocate(file, mode, span.at, span.len))?;
            }
            Call::Allocate { on, span } => {
                let mode = FallocateFlags::empty();
                self.with_file(on, |file| fs::fallocate(file, mode, span.at, span.len))?;
            }
        }
        Ok(Outcome::Done)
    }

    fn stat(&self, on: &On) -> io::Result<Stat> {
        match on {
            On::Path(path) => fs::lstat(self.path(path)),
            On::Slot(slot) => fs::fstat(self.slot(*slot)?),
        }
    }

    fn content(&self, on: &On) -> io::Result<Outcome> {
        let kind = kind_of(FileType::from_raw_mode(self.stat(on)?.st_mode));
        match (kind, on) {
            (Kind::Directory, On::Slot(slot)) => names(self.slot(*slot)?),
            (Kind::Directory, On::Path(path)) => {
                names(self.open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW)?.as_fd())
            }
            (Kind::Symlink, On::Path(path)) => {
                Ok(Outcome::Bytes(fs::readlink(self.path(path), Vec::new())?.into_bytes()))
            }
            _ => self.with_file(on, read).map(Outcome::Bytes),
        }
    }

    fn xattrs(&self, on: &On) -> io::Result<BTreeMap<String, Vec<u8>>> {
        let mut buffer = vec![0; XATTRS];
        let len = match on {
            On::Path(path) => fs::llistxattr(self.path(path), buffer.as_mut_slice())?,
            On::Slot(slot) => fs::flistxattr(self.slot(*slot)?, buffer.as_mut_slice())?,
        };
        let names: Vec<String> = buffer[..len]
            .split(|byte| *byte == 0)
            .map(|name| String::from_utf8_lossy(name).into_owned())
            // Others are the system's.
            .filter(|name| name.starts_with("user."))
            .collect();
        let mut values = BTreeMap::new();
        for name in names {
            let len = match on {
                On::Path(path) => fs::lgetxattr(self.path(path), name.as_str(), buffer.as_mut_slice())?,
                On::Slot(slot) => fs::fgetxattr(self.slot(*slot)?, name.as_str(), buffer.as_mut_slice())?,
            };
            values.insert(name, buffer[..len].to_vec());
        }
        Ok(values)
    }
}

fn rename(from: &Path, to: &Path, mode: Mode) -> io::Result<()> {
    let flags = match mode {
        Mode::Replace => return fs::rename(from, to),
        Mode::NoReplace => RenameFlags::NOREPLACE,
        Mode::Exchange => RenameFlags::EXCHANGE,
    };
    fs::renameat_with(CWD, from, CWD, to, flags)
}

/// A write that was done in part is told as one that found no room: no other reason is known.
fn whole(written: usize, wanted: usize) -> io::Result<()> {
    if written == wanted { Ok(()) } else { Err(Errno::NOSPC) }
}

fn read(file: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    let (mut bytes, mut len) = (Vec::new(), 0);
    loop {
        bytes.resize(len + PIECE, 0);
        match io::pread(file, &mut bytes[len..], len as u64)? {
            0 => break,
            more => len += more,
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

fn names(dir: BorrowedFd<'_>) -> io::Result<Outcome> {
    fs::seek(dir, SeekFrom::Start(0))?;
    let mut buffer = vec![MaybeUninit::uninit(); 8192];
    let (mut listing, mut names) = (RawDir::new(dir, &mut buffer), BTreeMap::new());
    while let Some(entry) = listing.next() {
        let entry = match entry {
            // It was removed here.
            Err(Errno::NOENT) if names.is_empty() => break,
            entry => entry?,
        };
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != "." && name != ".." && names.insert(name, kind_of(entry.file_type())).is_some() {
            // A name that is listed twice.
            return Err(Errno::UCLEAN);
        }
    }
    Ok(Outcome::Names(names))
}

fn copy(from: &OwnedFd, mut at: u64, len: u64, to: &OwnedFd, mut to_at: u64) -> io::Result<u64> {
    // A copy within a file may extend it.
    let len = len.min((fs::fstat(from)?.st_size as u64).saturating_sub(at));
    let mut copied = 0;
    while copied < len {
        match fs::copy_file_range(from, Some(&mut at), to, Some(&mut to_at), (len - copied) as usize)? {
            0 => break,
            more => copied += more as u64,
        }
    }
    Ok(copied)
}

fn kind_of(kind: FileType) -> Kind {
    match kind {
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        _ => Kind::Other,
    }
}

fn attributes(stat: &Stat) -> Outcome {
    let kind = kind_of(FileType::from_raw_mode(stat.st_mode));
    let is_dir = kind == Kind::Directory;
    Outcome::Attributes {
        kind,
        mode: stat.st_mode & 0o7777,
        links: if is_dir { 0 } else { stat.st_nlink as u32 },
        size: if is_dir { 0 } else { stat.st_size as u64 },
    }
}

#[allow(clippy::unnecessary_cast)] // these types differ between machines
fn stamp(stat: &Stat) -> Stamp {
    Stamp {
        ino: stat.st_ino as u64,
        ctime: (stat.st_ctime as i64, stat.st_ctime_nsec as i64),
        mtime: (stat.st_mtime as i64, stat.st_mtime_nsec as i64),
    }
}
