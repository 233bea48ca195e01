//! fsGroup: gives a pod's group access to the files of a volume, so that its processes need not be root.
//!
//! Kubelet would do that itself, but again at each of its repeated calls: all files of a running pod, each minute. Here it is
//! done once, before a volume shows in a pod. Kubelet does not pass the pod's `fsGroupChangePolicy` on, so the operator is asked
//! for it. New files get the group from their directory.

use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;
use tonic::Status;
use volume_api::{Answer, AskError, ErrorCode, Request};

use crate::engine::{Engine, PATIENCE, status, unexpected};

/// The keys under which kubelet names the pod in the context of a publish call.
const POD_NAMESPACE: &str = "csi.storage.k8s.io/pod.namespace";
const POD_NAME: &str = "csi.storage.k8s.io/pod.name";

/// The mode bits that a directory gets: access for the group, and setgid, so that new files are the group's.
const DIRECTORY: u32 = 0o2770;

/// The mode bits that a file gets.
const FILE: u32 = 0o660;

/// A pod's `fsGroupChangePolicy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Policy {
    /// All files are checked for each pod.
    Always,
    /// Nothing is checked if the root is the group's.
    OnRootMismatch,
}

/// The policy of the pod in the `context` of a publish call. It is [`Policy::OnRootMismatch`], as in release 0.4, if there is
/// nobody to ask: the call names no pod, the engine is of that release, or the cluster is not run by an operator.
///
/// # Errors
/// UNAVAILABLE while the engine or the operator does not answer. Kubelet then tries again.
pub fn policy(engine: &Engine, context: &HashMap<String, String>) -> Result<Policy, Status> {
    let (Some(namespace), Some(name)) = (context.get(POD_NAMESPACE), context.get(POD_NAME)) else {
        return Ok(Policy::OnRootMismatch);
    };
    let request = Request::FsGroupPolicy { namespace: namespace.clone(), name: name.clone() };
    match engine.client().ask_within(&request, PATIENCE) {
        Ok(Answer::FsGroupPolicy { is_always: true }) => Ok(Policy::Always),
        Ok(Answer::FsGroupPolicy { is_always: false }) => Ok(Policy::OnRootMismatch),
        Ok(other) => Err(unexpected(&other)),
        Err(AskError::Refused(error)) if error.kind == ErrorCode::Invalid => {
            tracing::warn!(%namespace, pod = %name, %error, "using the fsGroupChangePolicy OnRootMismatch");
            Ok(Policy::OnRootMismatch)
        }
        Err(AskError::Refused(error)) => Err(Status::unavailable(error.why)),
        Err(error) => Err(status(error)),
    }
}

/// Gives the group access to everything below the directory `root`, and to `root` itself last: an interrupted change starts again
/// from the beginning.
pub fn give(root: BorrowedFd<'_>, group: Gid, policy: Policy) -> io::Result<()> {
    let root = open_directory(root, Path::new("."))?;
    let stat = rustix::fs::fstat(&root)?;
    if policy == Policy::OnRootMismatch && has_access(&stat, group, DIRECTORY) {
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

fn has_access(stat: &Stat, group: Gid, bits: u32) -> bool {
    stat.st_gid == group.as_raw() && stat.st_mode & bits == bits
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
    let stat = match rustix::fs::fstat(&entry) {
        Err(Errno::NOENT | Errno::STALE) => return Ok(None),
        stat => stat?,
    };
    match change(entry.as_fd(), &stat, group) {
        Err(error) if is_gone(&error) => return Ok(None),
        // As with kubelet, a file that nobody may change keeps no pod from starting.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
            ) => {}
        changed => changed?,
    }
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
    // A new ctime for each file would make every backup and snapshot store all inodes again.
    if has_access(stat, group, more) {
        return Ok(());
    }
    // Also if no bit is added: chown(2) clears set-id bits.
    let mode = Mode::from_raw_mode(stat.st_mode | more);
    // fchmod(2) does not take a descriptor that was opened with O_PATH.
    Ok(rustix::fs::chmod(format!("/proc/thread-self/fd/{}", entry.as_raw_fd()), mode)?)
}

#[cfg(test)]
mod tests {
    use super::{POD_NAME, POD_NAMESPACE, Policy, give, policy};
    use crate::fake::Fake;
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
        give(root.as_fd(), Gid::from_raw(2000), Policy::OnRootMismatch).expect("given");
        assert_eq!(of(&volume), (2000, 0o2775));
        assert_eq!(of(&volume.join("a/ä")), (2000, 0o2775));
        assert_eq!(of(&volume.join("a/ä/file")), (2000, 0o4760));
        assert_eq!(of(&other), before);
        // For the next pod nothing is changed.
        std::fs::write(volume.join("new"), "x").expect("a file");
        set_permissions(volume.join("new"), Permissions::from_mode(0o600)).expect("set");
        give(root.as_fd(), Gid::from_raw(2000), Policy::OnRootMismatch).expect("given");
        assert_eq!(of(&volume.join("new")), (2000, 0o600));
        // Unless its policy is `Always`, which leaves alone what is right.
        let changed = || {
            metadata(volume.join("a/ä/file")).map(|found| (found.ctime(), found.ctime_nsec())).expect("there")
        };
        let before = changed();
        std::os::unix::fs::chown(volume.join("new"), None, Some(0)).expect("changed");
        give(root.as_fd(), Gid::from_raw(2000), Policy::Always).expect("given");
        assert_eq!(of(&volume.join("new")), (2000, 0o660));
        assert_eq!(changed(), before);
    }

    #[test]
    fn a_pod_waits_until_the_operator_tells_its_policy() {
        let dir = tempfile::tempdir().expect("a folder");
        let (_fake, engine) = Fake::start(dir.path());
        for (pod, expected) in [
            ("always", Ok(Policy::Always)),
            ("on-root-mismatch", Ok(Policy::OnRootMismatch)),
            ("unknown", Err(tonic::Code::Unavailable)),
            ("unsupported", Ok(Policy::OnRootMismatch)),
        ] {
            let context =
                [(POD_NAMESPACE.to_owned(), "app".to_owned()), (POD_NAME.to_owned(), pod.to_owned())];
            assert_eq!(policy(&engine, &context.into()).map_err(|error| error.code()), expected, "{pod}");
        }
    }
}
