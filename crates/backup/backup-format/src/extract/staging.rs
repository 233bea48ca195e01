//! The private directory in which an extraction creates its files, and the step that moves them into the destination.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{self, AtFlags, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use types::printable;

use crate::Error;
use crate::bytes::random_u64;

/// The number of the staging directory itself, and after publishing that of the destination.
pub(super) const TOP: usize = 0;

/// The most levels of directories. Opening one costs a system call for each level.
const DEPTH_MAX: usize = 2048;

/// Up to this many files and directories are synced one by one. Syncing the whole filesystem is faster for more, but also waits for
/// the writes of other programs.
const SYNCED_SINGLY_MAX: usize = 64;

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

struct Directory {
    parent: usize,
    name: Box<[u8]>,
    depth: usize,
}

/// A staging directory. Dropping it removes what has not been published.
pub(super) struct Staging {
    destination_path: PathBuf,
    destination: Arc<OwnedFd>,
    has_created_destination: bool,
    /// Its name in the destination.
    name: String,
    top: Arc<OwnedFd>,
    is_published: bool,
    /// The directory of the volume for which the top stands, without a slash at the end.
    origin: String,
    /// By number. A parent precedes its children.
    directories: Vec<Directory>,
    /// The directory that was opened last.
    recent: (usize, Arc<OwnedFd>),
    /// The names in the top.
    outer_names: Vec<Box<[u8]>>,
    /// What has to be synced; `None` if that is too much to sync one by one.
    unsynced: Option<Vec<Arc<OwnedFd>>>,
}

impl Staging {
    /// Creates a staging directory in `destination` that stands for the volume's directory with the path `origin`.
    pub(super) fn create(destination_path: &Path, origin: &[&[u8]]) -> Result<Staging, Error> {
        let failed = |error: io::Error| Error::Local {
            path: destination_path.display().to_string(),
            why: error.to_string(),
        };
        let has_created_destination = !destination_path.exists();
        std::fs::create_dir_all(destination_path).map_err(failed)?;
        let name = format!(".holdfast-incomplete-{:016x}", random_u64());
        let open = || -> io::Result<(OwnedFd, OwnedFd)> {
            let destination = fs::open(destination_path, DIRECTORY, Mode::empty())?;
            fs::mkdirat(&destination, name.as_str(), Mode::RWXU)?;
            let top = fs::openat(&destination, name.as_str(), DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
            Ok((destination, top))
        };
        let (destination, top) = open().map_err(failed)?;
        // Otherwise every file would inherit the destination's default ACL, and with it access that it never had.
        let _ = fs::fremovexattr(&top, "system.posix_acl_default");
        let (destination, top) = (Arc::new(destination), Arc::new(top));
        Ok(Staging {
            destination_path: destination_path.to_owned(),
            unsynced: Some(vec![destination.clone()]),
            destination,
            has_created_destination,
            name,
            recent: (TOP, top.clone()),
            top,
            is_published: false,
            origin: origin.iter().flat_map(|name| ["/".to_owned(), printable(name)]).collect(),
            directories: vec![Directory { parent: TOP, name: Box::default(), depth: 0 }],
            outer_names: Vec::new(),
        })
    }

    pub(super) fn has_created_destination(&self) -> bool {
        self.has_created_destination
    }

    /// Whether this is the top or one of its children.
    pub(super) fn is_outer(&self, dir: usize) -> bool {
        self.directories[dir].depth <= 1
    }

    /// The path that a name had in the volume.
    pub(super) fn path_in_volume(&self, dir: usize, name: &[u8]) -> String {
        format!("{}/{}", self.origin, self.relative_path(dir, name))
    }

    /// The path that a name will have. An empty name stands for the directory.
    pub(super) fn local_path(&self, dir: usize, name: &[u8]) -> String {
        self.destination_path.join(self.relative_path(dir, name)).display().to_string()
    }

    pub(super) fn error(&self, dir: usize, name: &[u8], error: impl Into<io::Error>) -> Error {
        let error = error.into();
        let why = match error.kind() {
            io::ErrorKind::AlreadyExists => {
                "it exists already; move it away, or extract to another directory".to_owned()
            }
            _ => error.to_string(),
        };
        Error::Local { path: self.local_path(dir, name), why }
    }

    /// Fails if the destination has this name.
    pub(super) fn check_free(&self, name: &[u8]) -> Result<(), Error> {
        match fs::statat(&self.destination, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(()),
            other => Err(self.error(TOP, name, other.err().unwrap_or(Errno::EXIST))),
        }
    }

    /// Creates a directory that only its owner can enter, and returns its number.
    pub(super) fn make_directory(&mut self, parent: usize, name: &[u8]) -> Result<usize, Error> {
        let depth = self.directories[parent].depth + 1;
        if depth > DEPTH_MAX {
            return Err(Error::Invalid(format!(
                "the tree is more than {DEPTH_MAX} directories deep; extract its parts, or restore the volume"
            )));
        }
        fs::mkdirat(self.open(parent)?, name, Mode::RWXU).map_err(|error| self.error(parent, name, error))?;
        self.directories.push(Directory { parent, name: name.into(), depth });
        self.created(parent, name);
        let dir = self.directories.len() - 1;
        if self.unsynced.is_some() {
            let fd = self.open(dir)?;
            self.sync_later(fd);
        }
        Ok(dir)
    }

    /// Records a new name, which must be final.
    pub(super) fn created(&mut self, dir: usize, name: &[u8]) {
        if dir == TOP {
            self.outer_names.push(name.into());
        }
    }

    /// Records an open file or directory that has been changed.
    pub(super) fn sync_later(&mut self, fd: Arc<OwnedFd>) {
        self.unsynced.take_if(|unsynced| {
            unsynced.push(fd);
            unsynced.len() > SYNCED_SINGLY_MAX
        });
    }

    /// Opens a directory, without following a symbolic link.
    pub(super) fn open(&mut self, dir: usize) -> Result<Arc<OwnedFd>, Error> {
        let (mut steps, mut at) = (Vec::new(), dir);
        while at != TOP && at != self.recent.0 {
            steps.push(at);
            at = self.directories[at].parent;
        }
        let mut fd = if at == TOP { self.top.clone() } else { self.recent.1.clone() };
        for step in steps.into_iter().rev() {
            let opened =
                fs::openat(&fd, &*self.directories[step].name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
            fd = Arc::new(opened.map_err(|error| self.error(step, b"", error))?);
        }
        self.recent = (dir, fd.clone());
        Ok(fd)
    }

    /// Makes everything durable that has been created.
    pub(super) fn sync(&self) -> Result<(), Error> {
        let synced = match &self.unsynced {
            Some(unsynced) => unsynced.iter().try_for_each(fs::fsync),
            None => fs::syncfs(&self.destination),
        };
        synced.map_err(|error| self.error(TOP, b"", error))
    }

    /// Syncs the files, and moves them into the destination.
    pub(super) fn publish(&mut self) -> Result<(), Error> {
        self.sync()?;
        self.outer_names.iter().try_for_each(|name| self.check_free(name))?;
        for name in &self.outer_names {
            let (from, to, name) = (&self.top, &self.destination, &**name);
            let moved = match fs::renameat_with(from, name, to, name, RenameFlags::NOREPLACE) {
                // NFS and some other filesystems lack the flag.
                Err(Errno::INVAL | Errno::NOSYS) => {
                    self.check_free(name).map(|()| fs::renameat(from, name, to, name))?
                }
                other => other,
            };
            moved.map_err(|error| self.error(TOP, name, error))?;
        }
        fs::unlinkat(&self.destination, self.name.as_str(), AtFlags::REMOVEDIR)
            .map_err(|error| self.error(TOP, self.name.as_bytes(), error))?;
        (self.top, self.is_published) = (self.destination.clone(), true);
        Ok(())
    }

    fn relative_path(&self, mut dir: usize, name: &[u8]) -> String {
        let mut names: Vec<&[u8]> = Some(name).filter(|name| !name.is_empty()).into_iter().collect();
        while dir != TOP {
            names.push(&self.directories[dir].name);
            dir = self.directories[dir].parent;
        }
        names.reverse();
        printable(&names.join(&b'/'))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_published {
            return;
        }
        // NFS cannot remove a directory that has open files. If the removal fails, the name still says that it is incomplete.
        self.unsynced = None;
        let _ = std::fs::remove_dir_all(self.destination_path.join(&self.name));
        if self.has_created_destination {
            let _ = std::fs::remove_dir(&self.destination_path);
        }
    }
}
