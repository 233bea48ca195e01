//! The tree in which an extraction collects its finished files, and the step that moves them into the destination.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use types::{Ino, printable};

use super::workspace::{DIRECTORY, Workspace, local, partial_name, path_in, remove_default_acl};
use crate::Error;

/// The number of the staging directory itself, and after publishing that of the destination.
pub(super) const TOP: usize = 0;

/// The most levels of directories. Opening one costs a system call for each level.
const DEPTH_MAX: usize = 2048;

/// Up to this many files and directories are synced one by one. Syncing the whole filesystem is faster for more, but also waits for
/// the writes of other programs.
const SYNCED_SINGLY_MAX: usize = 64;

/// `FUSE_SUPER_MAGIC` of linux/magic.h.
const FUSE: fs::FsWord = 0x6573_5546;

/// A name in the top, with its inode number in the local filesystem.
pub(super) type OuterName = (Box<[u8]>, u64);

struct Directory {
    parent: usize,
    name: Box<[u8]>,
    depth: usize,
}

/// The staging directory of a workspace.
pub(super) struct Staging {
    pub(super) workspace: Workspace,
    destination_path: PathBuf,
    destination: Arc<OwnedFd>,
    /// Whether this attempt has created it.
    pub(super) is_destination_new: bool,
    /// Whether syncfs(2) covers the data of files. Most FUSE servers never hear of it.
    pub(super) has_syncfs: bool,
    top: Arc<OwnedFd>,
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
    /// Opens the workspace with this name in the destination. Its top stands for the volume's directory with the path `origin`.
    pub(super) fn open_in(destination_path: &Path, name: &str, origin: &[&[u8]]) -> Result<Staging, Error> {
        let failed = |error: io::Error| local(destination_path, &error);
        let is_destination_new = !destination_path.exists();
        std::fs::create_dir_all(destination_path).map_err(failed)?;
        let destination =
            fs::open(destination_path, DIRECTORY, Mode::empty()).map_err(|error| failed(error.into()))?;
        let (workspace, top) = Workspace::open(&destination, destination_path, name)?;
        let (destination, top) = (Arc::new(destination), Arc::new(top));
        Ok(Staging {
            workspace,
            destination_path: destination_path.to_owned(),
            unsynced: Some(vec![destination.clone(), top.clone()]),
            has_syncfs: fs::fstatfs(&destination).is_ok_and(|found| found.f_type != FUSE),
            destination,
            is_destination_new,
            recent: (TOP, top.clone()),
            top,
            origin: origin.iter().flat_map(|name| ["/".to_owned(), printable(name)]).collect(),
            directories: vec![Directory { parent: TOP, name: Box::default(), depth: 0 }],
            outer_names: Vec::new(),
        })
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

    /// Creates a directory that only its owner can enter, and returns its number. One that `is_staged` is taken over.
    pub(super) fn make_directory(
        &mut self,
        parent: usize,
        name: &[u8],
        is_staged: bool,
    ) -> Result<usize, Error> {
        if self.directories[parent].depth >= DEPTH_MAX {
            return Err(Error::Invalid(format!(
                "the tree is more than {DEPTH_MAX} directories deep; extract its parts, or restore the volume"
            )));
        }
        let fd = self.open(parent)?;
        let is_directory = |found: fs::Stat| FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        let is_kept = is_staged && fs::statat(&fd, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(is_directory);
        if is_kept {
            // It may have its final mode already. If that cannot be changed and matters, the next step fails.
            let _ = fs::chmodat(&fd, name, Mode::RWXU, AtFlags::empty());
        } else {
            fs::mkdirat(&fd, name, Mode::RWXU).map_err(|error| self.error(parent, name, error))?;
        }
        let dir = self.add_directory(parent, name);
        self.created(parent, name);
        if is_kept || self.unsynced.is_some() {
            let fd = self.open(dir)?;
            remove_default_acl(&fd);
            self.sync_later(fd);
        }
        Ok(dir)
    }

    /// Gives an existing directory a number.
    pub(super) fn add_directory(&mut self, parent: usize, name: &[u8]) -> usize {
        let depth = self.directories[parent].depth + 1;
        self.directories.push(Directory { parent, name: name.into(), depth });
        self.directories.len() - 1
    }

    /// The names in a directory.
    pub(super) fn list(&mut self, dir: usize) -> Result<BTreeSet<Vec<u8>>, Error> {
        let names = fs::Dir::read_from(self.open(dir)?).and_then(|entries| {
            entries.map(|entry| Ok(entry?.file_name().to_bytes().to_vec())).collect::<Result<_, Errno>>()
        });
        let mut names: BTreeSet<Vec<u8>> = names.map_err(|error| self.error(dir, b"", error))?;
        names.retain(|name| !matches!(name.as_slice(), b"." | b".."));
        Ok(names)
    }

    /// Removes a file or a tree.
    pub(super) fn remove(&mut self, dir: usize, name: &[u8]) -> Result<(), Error> {
        let fd = self.open(dir)?;
        let removed = match fs::unlinkat(&fd, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => std::fs::remove_dir_all(path_in(&fd, name)),
            other => other.map_err(io::Error::from),
        };
        removed.map_err(|error| self.error(dir, name, error))
    }

    /// Gives the partial file of an inode a name in the tree.
    pub(super) fn name_partial(&mut self, ino: Ino, dir: usize, name: &[u8]) -> Result<(), Error> {
        let to = self.open(dir)?;
        let moved = rename_new(self.workspace.dir(), partial_name(ino).as_bytes(), &to, name);
        moved.map_err(|error| self.error(dir, name, error))
    }

    /// Undoes [`Staging::name_partial`].
    pub(super) fn take_back(&mut self, dir: usize, name: &[u8], ino: Ino) -> Result<(), Error> {
        let from = self.open(dir)?;
        let moved = fs::renameat(from, name, self.workspace.dir(), partial_name(ino).as_str());
        moved.map_err(|error| self.error(dir, name, error))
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

    /// The names that have been created in the top.
    pub(super) fn take_outer_names(&mut self) -> Result<Vec<OuterName>, Error> {
        let names = std::mem::take(&mut self.outer_names).into_iter();
        let numbered = names.map(|name| match local_ino(&self.top, &name) {
            Ok(local) => Ok((name, local)),
            Err(error) => Err(self.error(TOP, &name, error)),
        });
        numbered.collect()
    }

    /// Whether a name is in the top, or the destination has this very file.
    pub(super) fn is_staged_or_published(&self, name: &[u8], local: u64) -> bool {
        local_ino(&self.top, name).is_ok() || local_ino(&self.destination, name) == Ok(local)
    }

    /// Moves the names in the top into the destination, which then takes its place.
    pub(super) fn publish(&mut self) -> Result<(), Error> {
        let names = self.list(TOP)?;
        names.iter().try_for_each(|name| self.check_free(name))?;
        for name in &names {
            let moved = rename_new(&self.top, name, &self.destination, name);
            moved.map_err(|error| self.error(TOP, name, error))?;
        }
        let old_top = std::mem::replace(&mut self.top, self.destination.clone());
        self.recent = (TOP, self.top.clone());
        // Not every filesystem can sync a directory that is removed.
        if let Some(unsynced) = &mut self.unsynced {
            unsynced.retain(|fd| !Arc::ptr_eq(fd, &old_top));
        }
        Ok(())
    }

    /// Removes the workspace of an extraction that has failed before it had anything to keep.
    pub(super) fn discard(&mut self, has_created_destination: bool) {
        // NFS cannot remove a directory that has open files. If the removal fails, the name still says that it is incomplete.
        self.unsynced = None;
        let _ = self.workspace.remove();
        if has_created_destination {
            let _ = std::fs::remove_dir(&self.destination_path);
        }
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

fn local_ino(dir: &OwnedFd, name: &[u8]) -> Result<u64, Errno> {
    fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).map(|found| found.st_ino)
}

/// Renames without replacing.
fn rename_new(from: &OwnedFd, old: &[u8], to: &OwnedFd, new: &[u8]) -> Result<(), Errno> {
    match fs::renameat_with(from, old, to, new, RenameFlags::NOREPLACE) {
        // NFS and some other filesystems lack the flag.
        Err(Errno::INVAL | Errno::NOSYS) => match local_ino(to, new) {
            Err(Errno::NOENT) => fs::renameat(from, old, to, new),
            other => other.and(Err(Errno::EXIST)),
        },
        other => other,
    }
}
