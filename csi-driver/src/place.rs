//! Staging and target paths, validated: only directories below kubelet's own directory are touched, and none through a symbolic
//! link.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use anyhow::anyhow;
use rustix::fs::{AtFlags, FileType, IFlags, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use status::problem::{self, Problem};
use tonic::Status;

/// Kubelet's root directory (`--root-dir`).
#[derive(Debug)]
pub struct KubeletDir {
    /// Its path as kubelet has it.
    named: PathBuf,
    /// Its path as the mount table shows it.
    real: PathBuf,
    directory: OwnedFd,
}

/// A directory or a file below it, which may not exist.
#[derive(Clone, Debug)]
pub struct KubeletPath<'a> {
    kubelet: &'a KubeletDir,
    below: PathBuf,
    /// Its path as the mount table shows it.
    pub path: PathBuf,
}

/// Tags a message, so that `doctor` suggests correcting the chart value `kubeletDir`.
fn wrong_directory(message: String) -> String {
    Problem::new(problem::Code::KubeletDir, message).tagged()
}

impl KubeletDir {
    /// Opens it.
    pub fn open(dir: &Path) -> anyhow::Result<KubeletDir> {
        let failed = |error: io::Error| {
            anyhow!(wrong_directory(format!("cannot open kubelet's directory {}: {error}", dir.display())))
        };
        let real = dir.canonicalize().map_err(failed)?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory =
            rustix::fs::open(&real, flags, Mode::empty()).map_err(|errno| failed(errno.into()))?;
        Ok(KubeletDir { named: dir.to_path_buf(), real, directory })
    }

    /// Whether a path of the mount table can be a staging path: below this directory, and in no pod.
    pub fn may_stage(&self, path: &Path) -> bool {
        self.contains(path) && !path.starts_with(self.real.join("pods"))
    }

    /// Whether a path of the mount table is below this directory.
    pub fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.real)
    }

    /// A path of the driver's own choice. `below` is relative and normalized.
    pub fn join(&self, below: PathBuf) -> KubeletPath<'_> {
        KubeletPath { kubelet: self, path: self.real.join(&below), below }
    }

    /// The directory in a field of a request.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it is not below this directory.
    pub fn place(&self, field: &str, path: &str) -> Result<KubeletPath<'_>, Status> {
        if path.is_empty() {
            return Err(Status::invalid_argument(format!("{field} is required")));
        }
        let below = Path::new(path).strip_prefix(&self.named).ok();
        let is_plain = |below: &&Path| {
            let mut parts = below.components().peekable();
            parts.peek().is_some() && parts.all(|part| matches!(part, Component::Normal(_)))
        };
        let below = below.filter(is_plain).ok_or_else(|| {
            Status::invalid_argument(wrong_directory(format!(
                "{field} {path:?} must be a directory under {} and must not contain '..'; if kubelet uses \
                 a different --root-dir, pass it to the driver as --kubelet-dir",
                self.named.display()
            )))
        })?;
        // Normalized, as in the mount table: without repeated slashes and the like.
        let below: PathBuf = below.components().collect();
        Ok(self.join(below))
    }
}

impl KubeletPath<'_> {
    /// Opens it with `O_PATH`, which sends no request to the engine of a mount on it.
    pub fn open(&self) -> io::Result<OwnedFd> {
        self.open_as(&self.below, OFlags::PATH)
    }

    fn open_as(&self, below: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
        Ok(rustix::fs::openat2(&self.kubelet.directory, below, flags, Mode::empty(), resolve)?)
    }

    fn parent(&self) -> io::Result<OwnedFd> {
        match self.below.parent() {
            Some(parent) if parent != Path::new("") => self.open_as(parent, OFlags::PATH),
            _ => self.kubelet.directory.try_clone(),
        }
    }

    /// Creates the directory if it does not exist, immutable and without permissions, so that not even root can write to it: if the
    /// mount on it is lost, a pod must not fill the node's disk instead.
    pub fn make(&self) -> io::Result<()> {
        let name = self.below.file_name().unwrap_or_default();
        match rustix::fs::mkdirat(self.parent()?, name, Mode::empty()) {
            Ok(()) => {}
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        if let Err(error) = self.freeze(true) {
            // Not every filesystem supports the flag; the mode keeps out all but root.
            tracing::debug!(dir = %self.path.display(), %error, "cannot make the mount point directory immutable");
        }
        Ok(())
    }

    /// Removes the empty directory if it exists. Nothing may be mounted on it here. The kernel lazily unmounts whatever other mount
    /// namespaces have on it, see mount_namespaces(7).
    pub fn remove(&self) -> io::Result<()> {
        let parent = match self.parent() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            parent => parent?,
        };
        match self.freeze(false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            _ => {}
        }
        let name = self.below.file_name().unwrap_or_default();
        // If this unmounts the last copy of a mount, it may wait for the engine.
        let remove = || rustix::fs::unlinkat(&parent, name, AtFlags::REMOVEDIR);
        match fuse_mount::apart(Some(parent.as_fd()), remove)? {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the empty directory with a new one, if it exists, for the effect that [`KubeletPath::remove`] has on other mount
    /// namespaces.
    pub fn recreate(&self) -> io::Result<()> {
        let mode = match self.open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            directory => Mode::from_raw_mode(rustix::fs::fstat(directory?)?.st_mode),
        };
        self.remove()?;
        match rustix::fs::mkdirat(self.parent()?, self.below.file_name().unwrap_or_default(), mode) {
            Ok(()) | Err(Errno::EXIST) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates an empty file if there is none, as the mount point for a device node. Opens it with `O_PATH`.
    pub fn make_file(&self) -> io::Result<OwnedFd> {
        let (parent, name) = (self.parent()?, self.below.file_name().unwrap_or_default());
        match rustix::fs::mknodat(&parent, name, FileType::RegularFile, Mode::empty(), 0) {
            Ok(()) => {}
            Err(Errno::EXIST) if self.is_empty_file() => {}
            Err(error) => return Err(error.into()),
        }
        Ok(rustix::fs::openat(
            &parent,
            name,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?)
    }

    /// Whether it is an empty regular file. No FUSE mount may be on it.
    pub fn is_empty_file(&self) -> bool {
        let name = self.below.file_name().unwrap_or_default();
        let found =
            self.parent().and_then(|parent| Ok(rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?));
        found.is_ok_and(|found| FileType::from_raw_mode(found.st_mode).is_file() && found.st_size == 0)
    }

    /// Removes the file of [`KubeletPath::make_file`], if it is there.
    pub fn remove_file(&self) -> io::Result<()> {
        if !self.is_empty_file() {
            return Ok(());
        }
        Ok(rustix::fs::unlinkat(
            self.parent()?,
            self.below.file_name().unwrap_or_default(),
            AtFlags::empty(),
        )?)
    }

    /// Sets or clears the immutable flag, as chattr(1) with `+i` and `-i`.
    fn freeze(&self, is_frozen: bool) -> io::Result<()> {
        let directory = self.open_as(&self.below, OFlags::RDONLY)?;
        let mut flags = rustix::fs::ioctl_getflags(&directory)?;
        flags.set(IFlags::IMMUTABLE, is_frozen);
        Ok(rustix::fs::ioctl_setflags(directory.as_fd(), flags)?)
    }
}

#[cfg(test)]
mod tests {
    use super::KubeletDir;
    use std::os::unix::fs::symlink;
    use tonic::Code;

    #[test]
    fn only_what_lies_below_is_a_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let kubelet = KubeletDir::open(dir.path()).expect("opened");
        let below = |rest: &str| format!("{}{rest}", dir.path().display());
        for bad in
            [below(""), below("/"), below("/../x"), below("/a/../../x"), below("x/a"), "a".into(), "/".into()]
        {
            let refused = kubelet.place("target_path", &bad).expect_err(&bad);
            assert_eq!(refused.code(), Code::InvalidArgument);
            assert!(
                refused.message().contains("target_path")
                    && refused.message().contains("must not contain '..'")
            );
        }
        let place = kubelet.place("target_path", &below("//a/./b/")).expect("a place");
        assert_eq!(place.path, dir.path().canonicalize().expect("there").join("a/b"));
    }

    #[test]
    fn links_are_not_followed() {
        let (dir, other) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        std::fs::create_dir(other.path().join("b")).expect("a directory");
        std::fs::create_dir(dir.path().join("real")).expect("a directory");
        symlink(other.path(), dir.path().join("a")).expect("a link");
        symlink("real", dir.path().join("near")).expect("a link");
        let kubelet = KubeletDir::open(dir.path()).expect("opened");
        for link in ["a/b", "a", "near", "near/new"] {
            let place =
                kubelet.place("target_path", &dir.path().join(link).to_string_lossy()).expect("a place");
            assert!(place.open().is_err() && place.remove().is_err(), "{link}");
        }
        let new = kubelet.place("target_path", &dir.path().join("a/new").to_string_lossy()).expect("a place");
        assert!(new.make().is_err());
        assert_eq!(std::fs::read_dir(other.path()).expect("listed").count(), 1);
    }

    #[test]
    fn a_directory_comes_and_goes_as_often_as_one_likes() {
        let dir = tempfile::tempdir().expect("a folder");
        let kubelet = KubeletDir::open(dir.path()).expect("opened");
        let path = dir.path().join("target");
        let place = kubelet.place("target_path", &path.to_string_lossy()).expect("a place");
        place.remove().expect("it is not there");
        for _ in 0..2 {
            place.make().expect("made");
        }
        place.open().expect("there");
        assert!(std::fs::write(path.join("file"), "x").is_err(), "a directory that root can write to");
        for _ in 0..2 {
            place.remove().expect("removed");
        }
        assert!(!path.exists());
        let deep =
            kubelet.place("target_path", &dir.path().join("no/such").to_string_lossy()).expect("a place");
        deep.remove().expect("not there either");
    }
}
