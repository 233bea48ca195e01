//! The simulated disk as a file, served by a small FUSE filesystem of our own, so that a loop device can lie on it.

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, WriteFlags,
};
use parking_lot::{Mutex, MutexGuard};
use random::Random;

use super::image::{Cut, Image, Loss};

const FILE: &str = "disk";
const FILE_INO: INodeNo = INodeNo(2);

/// The kernel asks for nothing twice: nothing changes but content.
const VALID: Duration = Duration::from_secs(3600);

/// How long a flush takes. Other writes arrive in the meantime, as on a real disk; without it a cut would hardly ever
/// find a write that waits for its flush.
const FLUSH: Duration = Duration::from_millis(1);

/// Enough that writes go on while flushes wait.
const THREADS: usize = 4;

/// How long each request waits, and how many have waited since that was set.
#[derive(Default)]
struct Delay {
    time: Duration,
    requests: u64,
    /// Those that wait now. They count for the next delay too, and may block all others.
    waiting: u64,
}

/// The bytes whose reads fail, and how many reads have failed since that was set.
#[derive(Default)]
struct Unreadable {
    bytes: Range<u64>,
    failures: u64,
}

/// A served disk; dropped, it goes away with all that is on it.
pub struct ImageFile {
    image: Arc<Mutex<Image>>,
    delay: Arc<Mutex<Delay>>,
    unreadable: Arc<Mutex<Unreadable>>,
    path: PathBuf,
    _session: BackgroundSession,
}

impl ImageFile {
    /// Serves `image` as one file in `folder`.
    pub fn serve(image: Image, folder: &Path) -> anyhow::Result<ImageFile> {
        let image = Arc::new(Mutex::new(image));
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("forgetful".into()), MountOption::RW];
        config.n_threads = Some(THREADS);
        let delay = Arc::<Mutex<Delay>>::default();
        let unreadable = Arc::<Mutex<Unreadable>>::default();
        let file = OneFile {
            image: Arc::clone(&image),
            delay: Arc::clone(&delay),
            unreadable: Arc::clone(&unreadable),
        };
        let session = fuser::spawn_mount(file, folder, &config).context("mount the simulated disk")?;
        Ok(ImageFile { image, delay, unreadable, path: folder.join(FILE), _session: session })
    }

    /// Where the file is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Cuts the power.
    pub fn cut(&self, loss: Loss, random: &mut Random) -> io::Result<Cut> {
        self.image.lock().cut(loss, random)
    }

    /// Gives it power again.
    pub fn revive(&self) {
        self.image.lock().revive();
    }

    /// From now on it says that it flushes, and does not.
    pub fn lie(&self) {
        self.image.lock().lie();
    }

    /// Sets how long requests wait, including those that wait already. Returns how many met the previous delay.
    pub fn set_delay(&self, time: Duration) -> u64 {
        let delay = &mut *self.delay.lock();
        delay.time = time;
        std::mem::replace(&mut delay.requests, delay.waiting)
    }

    /// Fails the reads of these bytes from now on. Returns how many reads the previous range has failed.
    pub fn set_unreadable(&self, bytes: Range<u64>) -> u64 {
        std::mem::replace(&mut *self.unreadable.lock(), Unreadable { bytes, failures: 0 }).failures
    }

    /// How many blocks wait for a flush.
    pub fn unflushed(&self) -> usize {
        self.image.lock().unflushed()
    }
}

struct OneFile {
    image: Arc<Mutex<Image>>,
    delay: Arc<Mutex<Delay>>,
    unreadable: Arc<Mutex<Unreadable>>,
}

impl OneFile {
    fn with<T>(&self, act: impl FnOnce(&mut Image) -> io::Result<T>) -> Result<T, Errno> {
        let (began, mut delay) = (Instant::now(), self.delay.lock());
        delay.requests += u64::from(!delay.time.is_zero());
        delay.waiting += 1;
        while began.elapsed() < delay.time {
            MutexGuard::unlocked(&mut delay, || std::thread::sleep(Duration::from_millis(5)));
        }
        delay.waiting -= 1;
        drop(delay);
        let mut image = self.image.lock();
        act(&mut image).map_err(|_| Errno::EIO)
    }

    fn attributes(&self, ino: INodeNo) -> Result<FileAttr, Errno> {
        let (kind, perm, size) = match ino {
            INodeNo::ROOT => (FileType::Directory, 0o755, 0),
            FILE_INO => (FileType::RegularFile, 0o600, self.with(|image| Ok(image.len()))?),
            _ => return Err(Errno::ENOENT),
        };
        let time = SystemTime::UNIX_EPOCH;
        Ok(FileAttr {
            ino,
            size,
            blocks: size / 512,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }
}

impl Filesystem for OneFile {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = if parent == INodeNo::ROOT && name == FILE {
            self.attributes(FILE_INO)
        } else {
            Err(Errno::ENOENT)
        };
        match found {
            Ok(attributes) => reply.entry(&VALID, &attributes, Generation(0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attributes(ino) {
            Ok(attributes) => reply.attr(&VALID, &attributes),
            Err(errno) => reply.error(errno),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        // An agent leaves a share of its disk file's filesystem free.
        reply.statfs(1 << 30, 1 << 30, 1 << 30, 2, 0, 4096, 255, 4096);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        // Past the page cache: a write that is in memory elsewhere would be no write of this disk.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut unreadable = self.unreadable.lock();
        if offset < unreadable.bytes.end && unreadable.bytes.start < offset + u64::from(size) {
            unreadable.failures += 1;
            return reply.error(Errno::EIO);
        }
        drop(unreadable);
        match self.with(|image| image.read(offset, size as usize)) {
            Ok(bytes) => reply.data(&bytes),
            Err(errno) => reply.error(errno),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.with(|image| image.write(offset, data)) {
            Ok(()) => reply.written(data.len() as u32),
            Err(errno) => reply.error(errno),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // close(2) promises nothing.
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        std::thread::sleep(FLUSH);
        match self.with(Image::flush) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }
}
