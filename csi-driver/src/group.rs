//! fsGroup: gives a pod's group access to the files of a volume, so that its processes need not be root.
//!
//! Kubelet would do that itself, but again at each of its repeated calls: all files of a running pod, each minute. Here it is
//! done before a volume shows in a pod, and only if the volume's root is not the group's yet, as with kubelet's
//! `fsGroupChangePolicy: OnRootMismatch`. New files get the group from their directory.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

/// The mode bits that a directory gets: access for the group, and setgid, so that new files are the group's.
const DIRECTORY: u32 = 0o2770;

/// The mode bits that a file gets.
const FILE: u32 = 0o660;

/// Gives the group access to everything below the directory `root`, and to `root` itself last: an interrupted change starts again
/// from the beginning.
pub fn give(root: BorrowedFd<'_>, group: Gid) -> io::Result<()> {
    let root = open_directory(root, Path::new("."))?;
    let stat = rustix::fs::fstat(&root)?;
    if stat.st_gid == group.as_raw() && stat.st_mode & DIRECTORY == DIRECTORY {
        return Ok(());
    }
    let mut waiting = vec![PathBuf::from(".")];
    while let Some(path) = waiting.pop() {
        let directory = match open_directory(root.as_fd(), &path) {
            Err(error) if is_gone(&error) => continue,
            directory => directory?,
        };
        for entry in Dir::read_from(&directory)? {
            let entry = match entry {
                // The directory was removed on another node.
                Err(error) if is_gone(&error.into()) => break,
                entry => entry?,
            };
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            if give_entry(&directory, name, group)? == Some(FileType::Directory) {
                waiting.push(path.join(OsStr::from_bytes(name.to_bytes())));
            }
        }
    }
    // Read again: pods of other nodes may have changed it meanwhile.
    change(root.as_fd(), &rustix::fs::fstat(&root)?, group)
}

/// Whether something was removed, here or on another node.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle)
}

/// Opens a directory within the volume. Other pods may use it meanwhile, so no symbolic link or mount is followed out of it.
fn open_directory(root: BorrowedFd<'_>, path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    Ok(rustix::fs::openat2(root, path, flags, Mode::empty(), resolve)?)
}

/// Returns the type of the entry; `None` if it was removed meanwhile.
fn give_entry(directory: &OwnedFd, name: &CStr, group: Gid) -> io::Result<Option<FileType>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let entry = match rustix::fs::openat(directory, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::STALE) => return Ok(None),
        entry => entry?,
    };
    let stat = rustix::fs::fstat(&entry)?;
    change(entry.as_fd(), &stat, group)?;
    Ok(Some(FileType::from_raw_mode(stat.st_mode)))
}

fn change(entry: BorrowedFd<'_>, stat: &Stat, group: Gid) -> io::Result<()> {
    if stat.st_gid != group.as_raw() {
        rustix::fs::chownat(entry, c"", None, Some(group), AtFlags::EMPTY_PATH)?;
    }
    let more = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => return Ok(()),
        FileType::Directory => DIRECTORY,
        _ => FILE,
    };
    // Also if no bit is added: chown(2) clears set-id bits.
    let mode = Mode::from_raw_mode(stat.st_mode | more);
    // fchmod(2) does not take a descriptor that was opened with O_PATH.
    Ok(rustix::fs::chmod(format!("/proc/thread-self/fd/{}", entry.as_raw_fd()), mode)?)
}

#[cfg(test)]
mod tests {
    use super::give;
    use std::fs::{File, Permissions, metadata, set_permissions};
    use std::os::fd::AsFd;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use rustix::fs::Gid;

    #[test]
    fn all_that_is_there_becomes_the_groups_once() {
        if test_support::skip::unless_root() {
            return;
        }
        let dir = tempfile::tempdir().expect("a folder");
        let [volume, other] = ["volume", "other"].map(|name| dir.path().join(name));
        std::fs::create_dir_all(volume.join("a/ä")).expect("directories");
        std::fs::write(volume.join("a/ä/file"), "x").expect("a file");
        std::fs::write(&other, "x").expect("a file");
        set_permissions(&other, Permissions::from_mode(0o600)).expect("set");
        set_permissions(volume.join("a/ä/file"), Permissions::from_mode(0o4700)).expect("set");
        symlink(&other, volume.join("link")).expect("a link");
        let of = |path: &std::path::Path| {
            let found = metadata(path).expect("there");
            (found.gid(), found.mode() & 0o7777)
        };
        let before = of(&other);
        let root = File::open(&volume).expect("opened");
        give(root.as_fd(), Gid::from_raw(2000)).expect("given");
        assert_eq!(of(&volume), (2000, 0o2775));
        assert_eq!(of(&volume.join("a/ä")), (2000, 0o2775));
        assert_eq!(of(&volume.join("a/ä/file")), (2000, 0o4760));
        assert_eq!(of(&other), before);
        // For the next pod nothing is changed.
        std::fs::write(volume.join("new"), "x").expect("a file");
        set_permissions(volume.join("new"), Permissions::from_mode(0o600)).expect("set");
        give(root.as_fd(), Gid::from_raw(2000)).expect("given");
        assert_eq!(of(&volume.join("new")), (2000, 0o600));
    }
}
