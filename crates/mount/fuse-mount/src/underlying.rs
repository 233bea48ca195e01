//! Keeps programs from writing into a mount point while its volume is not mounted. The next mount would hide what they wrote.
//!
//! The empty directory becomes immutable, which stops root too and outlasts a crash. Where that is not possible, it loses its write
//! permissions. Either stays after the unmount, because that is when it is needed.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Dir, IFlags, Mode, OFlags, fchmod, fstat, ioctl_getflags, ioctl_setflags, open, openat};

use crate::place::{MountError, MountMethod};
use crate::table::{Row, mount_of, rows};
use crate::{copied, point};

const WRITE_BITS: Mode = Mode::WUSR.union(Mode::WGRP).union(Mode::WOTH);

/// The directory below all mounts on a mount point.
struct Underlying {
    dir: OwnedFd,
    /// Whether an immutable directory would keep kubelet or a container engine from cleaning up.
    is_disposable: bool,
}

impl Underlying {
    /// Opens it. While something is mounted there, that needs `CAP_SYS_ADMIN`.
    fn open(path: &Path) -> io::Result<Underlying> {
        let (table, flags) = (rows()?, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC);
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let parent = open(parent, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let mount = mount_of(parent.as_fd())?;
        let is_disposable = table.iter().any(|row| row.id == mount && is_disposable(row));
        let is_covered = table.iter().any(|row| row.dir == path);
        let parent = if is_covered { copied::without_submounts(parent.as_fd())? } else { parent };
        Ok(Underlying { dir: openat(parent, name, flags | OFlags::NOFOLLOW, Mode::empty())?, is_disposable })
    }

    fn has_files(&self) -> bool {
        let is_file = |entry: rustix::fs::DirEntry| ![c".", c".."].contains(&entry.file_name());
        Dir::read_from(&self.dir).is_ok_and(|entries| entries.map_while(Result::ok).any(is_file))
    }

    fn change_mode(&self, change: impl FnOnce(Mode) -> Mode) -> io::Result<()> {
        Ok(fchmod(&self.dir, change(Mode::from_raw_mode(fstat(&self.dir)?.st_mode)))?)
    }

    fn make_immutable(&self) -> io::Result<()> {
        if self.is_disposable {
            return Err(io::Error::other("it is removed with its container"));
        }
        let flags = ioctl_getflags(&self.dir)?;
        if !flags.contains(IFlags::IMMUTABLE) {
            ioctl_setflags(&self.dir, flags | IFlags::IMMUTABLE)?;
        }
        Ok(())
    }

    fn protect(&self, path: &Path) {
        let dir = path.display();
        if self.has_files() {
            return tracing::warn!(%dir, "the mount hides files in its directory; stop it and move them away");
        }
        let Err(why) = self.make_immutable() else {
            return tracing::info!(%dir, "the mount point refuses writes while unmounted; to remove it, first run `chattr -i` on it");
        };
        match self.change_mode(|mode| mode - WRITE_BITS) {
            Ok(()) => {
                tracing::info!(%dir, %why, "the mount point cannot be immutable, so only root can write to it while unmounted")
            }
            Err(error) => {
                tracing::warn!(%dir, %error, "cannot keep programs from writing to the mount point while unmounted")
            }
        }
    }
}

/// Whether a mount is the root of a container, or a volume that kubelet deletes with its pod.
fn is_disposable(mount: &Row) -> bool {
    let is_of_pod = |path: &Path| path.to_string_lossy().contains("/kubernetes.io~empty-dir/");
    mount.fstype == "overlay" || is_of_pod(&mount.root)
}

/// Refuses a mount point with files, unless a stale mount hides them already. `dir` is the result of
/// [`check_mount_point`](crate::check_mount_point).
pub fn check_empty(dir: &Path) -> Result<(), MountError> {
    let is_covered = rows().is_ok_and(|table| table.iter().any(|row| row.dir == dir));
    match !is_covered && Underlying::open(dir).is_ok_and(|below| below.has_files()) {
        true => Err(MountError::NotEmpty(dir.to_path_buf())),
        false => Ok(()),
    }
}

/// Protects the directory below an existing mount, as far as this process may.
pub fn protect_below(dir: &Path) {
    let is_immutable =
        |below: &Underlying| ioctl_getflags(&below.dir).is_ok_and(|flags| flags.contains(IFlags::IMMUTABLE));
    if let Some(below) = Underlying::open(dir).ok().filter(|below| !is_immutable(below)) {
        below.protect(dir);
    }
}

/// Runs `mount`, which mounts something on `dir`, and protects the directory below it.
pub fn protected<T>(dir: &Path, mount: impl FnOnce() -> Result<T, MountError>) -> Result<T, MountError> {
    let (dir, is_root) = (crate::check_mount_point(dir)?, rustix::process::geteuid().is_root());
    if !is_root {
        point::clear(&dir, MountMethod::Fusermount, 0)?;
    }
    let below = Underlying::open(&dir).inspect_err(|error| {
        tracing::warn!(dir = %dir.display(), %error, "cannot keep programs from writing to the mount point while unmounted");
    });
    let Ok(below) = below else { return mount() };
    if !is_root {
        // fusermount3 requires write permission, and reports if it is missing.
        let _ = below.change_mode(|mode| mode | Mode::WUSR);
    }
    mount().inspect(|_| below.protect(&dir))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

    use super::{MountError, Row, check_empty, is_disposable, protected};

    #[test]
    fn a_mount_point_refuses_writes_after_its_unmount_and_can_be_removed_again() {
        if test_support::skip::unless_able_to_mount() {
            return;
        }
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = scratch.path().canonicalize().expect("its path").join("mount");
        fs::create_dir(&dir).and_then(|()| fs::write(dir.join("file"), "")).expect("a file");
        assert!(matches!(check_empty(&dir), Err(MountError::NotEmpty(_))));
        fs::remove_file(dir.join("file")).expect("removed");
        check_empty(&dir).expect("it is empty");

        // The directory is found below a stale mount too.
        drop(crate::mount(&dir, "holdfast:stale").expect("mounted"));
        let mounted = protected(&dir, || crate::mount(&dir, "holdfast:next")).expect("mounted");
        drop(mounted.device);
        mounted.place.detach().expect("unmounted");
        let below = fs::File::open(&dir).expect("the directory");
        match ioctl_getflags(&below).ok().filter(|flags| flags.contains(IFlags::IMMUTABLE)) {
            Some(flags) => {
                let written = fs::write(dir.join("file"), "");
                ioctl_setflags(&below, flags - IFlags::IMMUTABLE).expect("chattr -i");
                written.expect_err("root is refused");
            }
            None => assert!(below.metadata().expect("its mode").permissions().readonly()),
        }
        fs::remove_dir(&dir).expect("removed");
    }

    #[test]
    fn what_kubelet_or_a_container_engine_removes_does_not_become_immutable() {
        let mount = |root: &str, fstype: &str| {
            let (root, dir, fstype, source) = (root.into(), "/mnt".into(), fstype.into(), String::new());
            is_disposable(&Row { id: 2, parent: 1, dev: (8, 1), root, dir, fstype, source })
        };
        assert!(mount("/var/lib/kubelet/pods/1/volumes/kubernetes.io~empty-dir/work", "ext4"));
        assert!(mount("/", "overlay") && !mount("/", "ext4"));
    }
}
