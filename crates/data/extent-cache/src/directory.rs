//! The system calls on a cache's directory. They may block without limit, so only threads outside the process's file table make
//! them, and only those threads may hold a [`Directory`] or its files.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, IoSlice, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::fs::{OFlags, fcntl_setfl};

use crate::format::{DATA, INDEX, INDEX_MAX, SegmentName};
use crate::policy::Millis;

/// The most data files that stay open for readers.
const OPEN_MAX: usize = 256;

pub(crate) struct Directory {
    path: PathBuf,
    open: Mutex<HashMap<SegmentName, Arc<File>>>,
    /// Occupy the standard descriptors, so that the message of a panic cannot end up in a segment.
    _standard: Vec<File>,
}

/// The size of a filesystem as `df` counts it, without the blocks that are reserved for root.
pub(crate) struct Space {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

impl Directory {
    /// Takes the calling thread out of the process's file table.
    pub(crate) fn enter(path: PathBuf) -> Directory {
        process::leave_file_table(None);
        let standard = (0..3).filter_map(|_| File::open("/dev/null").ok()).collect();
        Directory { path, open: Mutex::default(), _standard: standard }
    }

    /// Creates the directory if it is missing, and measures its filesystem. `None` if that reports no size.
    pub(crate) fn prepare(&self) -> io::Result<Option<Space>> {
        if !self.path.exists() {
            unless(ErrorKind::AlreadyExists, DirBuilder::new().mode(0o700).create(&self.path))?;
        }
        self.check_owner()?;
        let stat = rustix::fs::statvfs(&self.path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        let total = bytes(stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail));
        Ok((total > 0).then_some(Space { total, available: bytes(stat.f_bavail) }))
    }

    /// Refuses a directory in which another user could replace segments. Checksums detect only accidents.
    fn check_owner(&self) -> io::Result<()> {
        let (name, target) = (fs::symlink_metadata(&self.path)?, fs::metadata(&self.path)?);
        let user = rustix::process::geteuid().as_raw();
        if name.uid() == user && target.uid() == user && target.mode() & 0o022 == 0 {
            return Ok(());
        }
        let why = "its directory belongs to another user, or others may write to it; delete the directory";
        Err(io::Error::new(ErrorKind::PermissionDenied, why))
    }

    /// The segments that have at least one of their files.
    pub(crate) fn list(&self) -> io::Result<BTreeSet<SegmentName>> {
        unless(ErrorKind::NotFound, self.check_owner())?;
        let mut names = BTreeSet::new();
        for entry in unless(ErrorKind::NotFound, fs::read_dir(&self.path))?.into_iter().flatten() {
            let entry = entry?;
            if entry.file_type().is_ok_and(|kind| kind.is_file()) {
                names.extend(entry.file_name().to_str().and_then(SegmentName::of_file));
            }
        }
        Ok(names)
    }

    /// The length and the modification time of one of a segment's files.
    pub(crate) fn stat(&self, name: SegmentName, extension: &str) -> Option<(u64, Millis)> {
        let metadata = fs::symlink_metadata(self.path.join(name.file(extension))).ok()?;
        Some((metadata.len(), since_1970(metadata.modified().ok()?).as_millis() as Millis))
    }

    fn open(&self, name: SegmentName, extension: &str, options: &mut OpenOptions) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW.bits().cast_signed();
        let file = options.mode(0o600).custom_flags(flags).open(self.path.join(name.file(extension)))?;
        if extension == DATA {
            // A filesystem without direct I/O refuses this, and its page cache is used instead.
            let _ = fcntl_setfl(&file, OFlags::DIRECT);
        }
        Ok(file)
    }

    /// Creates one of a segment's files.
    pub(crate) fn create(&self, name: SegmentName, extension: &str) -> io::Result<File> {
        self.open(name, extension, File::options().write(true).create_new(true))
    }

    /// Reads an index from the byte `from` on.
    pub(crate) fn read_index(&self, name: SegmentName, from: u64) -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (self.open(name, INDEX, File::options().read(true))?, Vec::new());
        file.seek(SeekFrom::Start(from))?;
        file.take(INDEX_MAX.saturating_sub(from)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Records when a segment was last used, as the modification time of its index.
    pub(crate) fn set_used(&self, name: SegmentName, used: Millis) -> io::Result<()> {
        self.open(name, INDEX, File::options().read(true))?
            .set_modified(UNIX_EPOCH + Duration::from_millis(used))
    }

    /// Fills an aligned buffer from a segment.
    pub(crate) fn read(&self, name: SegmentName, buffer: &mut [u8], at: u64) -> io::Result<()> {
        let known = self.open.lock().get(&name).cloned();
        let file = match known {
            Some(file) => file,
            None => {
                let file = Arc::new(self.open(name, DATA, File::options().read(true))?);
                if self.open.lock().len() >= OPEN_MAX {
                    self.close_files();
                }
                let _replaced = self.open.lock().insert(name, Arc::clone(&file));
                file
            }
        };
        direct_or_buffered(&file, || file.read_exact_at(buffer, at))
    }

    /// Closes the readers' files, which frees the space of those that were deleted.
    pub(crate) fn close_files(&self) {
        // Closing may block, so it happens after the lock is released.
        let _files = std::mem::take(&mut *self.open.lock());
    }

    pub(crate) fn delete(&self, name: SegmentName) -> io::Result<()> {
        let _file = self.open.lock().remove(&name);
        for extension in [DATA, INDEX] {
            unless(ErrorKind::NotFound, fs::remove_file(self.path.join(name.file(extension))))?;
        }
        Ok(())
    }

    /// Deletes all segments, and the directory if nothing else is in it. Does nothing if `live` is another path to this directory.
    pub(crate) fn delete_all(&self, live: Option<&Path>) -> io::Result<()> {
        let identity = |path: &Path| fs::metadata(path).map(|about| (about.dev(), about.ino()));
        let own = identity(&self.path)?;
        if live.is_some_and(|live| identity(live).is_ok_and(|live| live == own)) {
            return Ok(());
        }
        self.list()?.into_iter().try_for_each(|name| self.delete(name))?;
        fs::remove_dir(&self.path)
    }
}

/// Writes aligned buffers to a data file, one after the other.
pub(crate) fn write(file: &File, buffers: [&[u8]; 2], at: u64) -> io::Result<()> {
    direct_or_buffered(file, || {
        let (mut slices, mut at) = (buffers.map(IoSlice::new), at);
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, rest, at))?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut rest, written);
            at += written as u64;
        }
        Ok(())
    })
}

/// Repeats `io` through the page cache if the filesystem has accepted direct I/O, but not in blocks of 4 KiB.
fn direct_or_buffered(file: &File, mut io: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    if unless(ErrorKind::InvalidInput, io())?.is_none() {
        fcntl_setfl(file, OFlags::empty())?;
        io()?;
    }
    Ok(())
}

/// Turns one kind of error into `None`.
fn unless<T>(kind: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}
