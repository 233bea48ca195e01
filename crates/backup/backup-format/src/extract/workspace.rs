//! The private directory that an extraction has in its destination until it is complete.
//!
//! | name | content |
//! |---|---|
//! | `lock` | nothing; the running attempt has locked it |
//! | `checkpoint` | the last [`Checkpoint`], as JSON |
//! | `INODE.partial` | the file that is being written |
//! | `files` | the directories and the finished files |

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use types::Ino;

use super::checkpoint::Checkpoint;
use crate::bytes::{random_u64, sha256};
use crate::{ChunkRef, Error};

const PREFIX: &str = ".holdfast-incomplete-";
const CHECKPOINT: &str = "checkpoint";
const NEXT_CHECKPOINT: &str = "checkpoint.new";
const FILES: &str = "files";

/// Part of the hash in the directory's name. A release with another layout must change it, and then starts anew.
const LAYOUT: &[u8] = b"1";

pub(super) const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);
pub(super) const PRIVATE_FILE: Mode = Mode::RUSR.union(Mode::WUSR);

/// An extraction that has begun in a directory, and has not ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unfinished {
    /// The directory with what it has fetched.
    pub directory: PathBuf,
    /// Its [`ExtractOptions::request`](super::ExtractOptions::request).
    pub request: String,
    /// Its [`ExtractOptions::backup`](super::ExtractOptions::backup).
    pub backup: String,
}

/// This user's unfinished extractions into the directory `to`. Those that cannot be read are left out.
pub fn unfinished(to: &Path) -> Vec<Unfinished> {
    let read = |entry: io::Result<std::fs::DirEntry>| {
        let name = entry.ok()?.file_name();
        name.as_bytes().strip_prefix(PREFIX.as_bytes())?;
        let destination = fs::open(to, DIRECTORY, Mode::empty()).ok()?;
        let dir = open_private(&destination, name.to_str()?).ok()?;
        let Checkpoint { request, backup, .. } = load(&dir).ok()??;
        Some(Unfinished { directory: to.join(name), request, backup })
    };
    std::fs::read_dir(to).into_iter().flatten().filter_map(read).collect()
}

/// The name of the workspace for a path in an index. The root's hash determines every byte, so equal names mean equal files.
pub(super) fn name_for(root: Option<ChunkRef>, path: &[&[u8]]) -> String {
    let root = root.map(ChunkRef::to_bytes).unwrap_or_default();
    let hash = sha256(&[LAYOUT, root.as_slice(), path.join(&b'/').as_slice()].concat());
    format!("{PREFIX}{}", hex::encode(&hash[..8]))
}

/// An open workspace, which no other attempt can use.
pub(super) struct Workspace {
    path: PathBuf,
    dir: OwnedFd,
    lock: Option<OwnedFd>,
    /// Whether an earlier attempt has created it.
    pub(super) is_resumed: bool,
}

impl Workspace {
    /// Opens or creates the workspace with this name in the destination. Also returns its directory of files.
    pub(super) fn open(destination: &OwnedFd, to: &Path, name: &str) -> Result<(Workspace, OwnedFd), Error> {
        let path = to.join(name);
        let open = || -> io::Result<(Workspace, OwnedFd)> {
            let is_resumed = !make_directory(destination, name)?;
            let dir = open_private(destination, name)?;
            let lock = fs::openat(&dir, "lock", OFlags::RDWR | OFlags::CREATE | NO_LINK, PRIVATE_FILE)?;
            // Any other error means that the filesystem has no locks.
            if fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
                return Err(io::Error::other("another command is extracting the same files; wait for it"));
            }
            // Otherwise every file would inherit the destination's default ACL, and with it access that it never had.
            remove_default_acl(&dir);
            make_directory(&dir, FILES)?;
            let files = fs::openat(&dir, FILES, DIRECTORY | NO_LINK, Mode::empty())?;
            Ok((Workspace { path: path.clone(), dir, lock: Some(lock), is_resumed }, files))
        };
        open().map_err(|error| local(&path, &error))
    }

    pub(super) fn dir(&self) -> &OwnedFd {
        &self.dir
    }

    /// `None` if there is no valid checkpoint.
    pub(super) fn load(&self) -> Result<Option<Checkpoint>, Error> {
        load(&self.dir).map_err(|error| local(&self.path, &error))
    }

    /// Replaces the checkpoint. One that records no progress need not be durable.
    pub(super) fn store(&self, checkpoint: &Checkpoint, is_durable: bool) -> Result<(), Error> {
        let store = || -> io::Result<()> {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | NO_LINK;
            let mut file = File::from(fs::openat(&self.dir, NEXT_CHECKPOINT, flags, PRIVATE_FILE)?);
            file.write_all(&serde_json::to_vec(checkpoint)?)?;
            if is_durable {
                file.sync_all()?;
                // The name of the partial file must be durable before a checkpoint refers to it.
                fs::fsync(&self.dir)?;
            }
            drop(file);
            fs::renameat(&self.dir, NEXT_CHECKPOINT, &self.dir, CHECKPOINT)?;
            if is_durable {
                fs::fsync(&self.dir)?;
            }
            Ok(())
        };
        store().map_err(|error| local(&self.path, &error))
    }

    /// Creates an empty partial file, in place of any that an earlier attempt has left.
    pub(super) fn create_partial(&self, ino: Ino) -> Result<OwnedFd, Errno> {
        let (name, flags) = (partial_name(ino), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | NO_LINK);
        let create = || fs::openat(&self.dir, name.as_str(), flags, PRIVATE_FILE);
        match create() {
            Err(Errno::EXIST) => {
                fs::unlinkat(&self.dir, name.as_str(), AtFlags::empty()).and_then(|()| create())
            }
            other => other,
        }
    }

    /// Opens the partial file of an earlier attempt, if it exists.
    pub(super) fn reopen_partial(&self, ino: Ino) -> Result<Option<OwnedFd>, Error> {
        let name = partial_name(ino);
        // It may have its final mode already. If that cannot be changed and matters, opening fails.
        let _ = fs::chmodat(&self.dir, name.as_str(), PRIVATE_FILE, AtFlags::empty());
        match fs::openat(&self.dir, name.as_str(), OFlags::WRONLY | NO_LINK, Mode::empty()) {
            Ok(file) => Ok(Some(file)),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(local(&self.path.join(name), &error.into())),
        }
    }

    /// Removes the workspace with all that is in it.
    pub(super) fn remove(&mut self) -> Result<(), Error> {
        // NFS cannot remove a directory that has open files.
        self.unlock();
        std::fs::remove_dir_all(&self.path).map_err(|error| local(&self.path, &error))
    }

    fn unlock(&mut self) {
        // Closing is not enough while a child process has a copy of the descriptor.
        if let Some(lock) = self.lock.take() {
            let _ = fs::flock(lock, FlockOperation::Unlock);
        }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        self.unlock();
    }
}

pub(super) fn partial_name(ino: Ino) -> String {
    format!("{ino}.partial")
}

pub(super) fn remove_default_acl(dir: &OwnedFd) {
    let _ = fs::fremovexattr(dir, "system.posix_acl_default");
}

/// A path for a name in an open directory, for the calls that take no descriptor.
pub(super) fn path_in(dir: &OwnedFd, name: &[u8]) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(std::ffi::OsStr::from_bytes(name))
}

pub(super) fn local(path: &Path, error: &io::Error) -> Error {
    Error::Local { path: path.display().to_string(), why: error.to_string() }
}

/// Returns whether it is new.
fn make_directory(parent: &OwnedFd, name: &str) -> Result<bool, Errno> {
    match fs::mkdirat(parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => Ok(false),
        other => other.map(|()| true),
    }
}

/// Opens a workspace. Its name is predictable, so it is refused if another user may have prepared it.
fn open_private(destination: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    let dir = fs::openat(destination, name, DIRECTORY | NO_LINK, Mode::empty())?;
    let access = |stat: fs::Stat| (stat.st_uid, stat.st_mode & 0o077);
    let found = access(fs::fstat(&dir)?);
    if found == (rustix::process::geteuid().as_raw(), 0) {
        return Ok(dir);
    }
    // NFS may map this user to another one, and FAT has one owner and one mode for all files.
    let probe = format!("{PREFIX}{:016x}", random_u64());
    fs::mkdirat(destination, probe.as_str(), Mode::RWXU)?;
    let expected = fs::statat(destination, probe.as_str(), AtFlags::SYMLINK_NOFOLLOW);
    fs::unlinkat(destination, probe.as_str(), AtFlags::REMOVEDIR)?;
    if found == access(expected?) {
        return Ok(dir);
    }
    Err(io::Error::other("it is not private to this user; delete it, or extract to another directory"))
}

fn load(dir: &OwnedFd) -> io::Result<Option<Checkpoint>> {
    let file = match fs::openat(dir, CHECKPOINT, OFlags::RDONLY | NO_LINK, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        other => File::from(other?),
    };
    match serde_json::from_reader(BufReader::new(file)) {
        Err(error) if error.is_io() => Err(error.into()),
        parsed => Ok(parsed.ok()),
    }
}
