//! Unprivileged mounts: the set-uid program fusermount3 mounts, and passes the device through a socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

use crate::init::TRANSFER_MAX;
use crate::passing::receive;
use crate::place::{MountError, ReadAccess, system};

const PROGRAM: &str = "fusermount3";

pub(crate) fn mount(dir: &Path, source: &str) -> Result<OwnedFd, MountError> {
    mount_with(dir, source, "default_permissions")
}

pub(crate) fn mount_read_only(dir: &Path, source: &str, access: ReadAccess) -> Result<OwnedFd, MountError> {
    mount_with(dir, source, &[&["ro", "nosuid", "nodev"][..], access.flags()].concat().join(","))
}

fn mount_with(dir: &Path, source: &str, flags: &str) -> Result<OwnedFd, MountError> {
    let at = system(dir, "socketpair(2)");
    let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)
        .map_err(|error| at(error.into()))?;
    let options = format!(
        "fsname={},subtype=holdfast,{flags},max_read={TRANSFER_MAX}",
        source.replace('\\', r"\\").replace(',', r"\,")
    );
    let output = Command::new(PROGRAM)
        .args(["-o", &options, "--"])
        .arg(dir)
        .env("_FUSE_COMMFD", "0")
        .stdin(Stdio::from(theirs)) // fusermount3 gets its end of the socket as descriptor 0.
        .output()
        .map_err(MountError::NoFusermount)?;
    let refused = |message| MountError::Fusermount { dir: dir.to_path_buf(), message };
    if !output.status.success() {
        return Err(refused(said(&output)));
    }
    // fusermount3 has exited, so its message is already queued and this cannot block.
    receive(ours.as_fd())
        .map_err(system(dir, "recvmsg(2)"))?
        .ok_or_else(|| refused("it returned no file descriptor".to_string()))
}

/// Unmounts with fusermount3. A busy mount fails with `EBUSY`, as umount2(2) would.
pub(crate) fn unmount(dir: &Path, lazily: bool) -> io::Result<()> {
    let mut command = Command::new(PROGRAM);
    command.arg("-u");
    if lazily {
        command.arg("-z");
    }
    let output = command.arg("--").arg(dir).stdin(Stdio::null()).env("LC_ALL", "C").output()?;
    if output.status.success() {
        return Ok(());
    }
    let message = said(&output);
    if message.contains("busy") {
        return Err(io::Error::from_raw_os_error(libc::EBUSY));
    }
    Err(io::Error::other(message))
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")
}

#[cfg(test)]
mod tests {
    use super::{mount, mount_read_only, unmount};
    use crate::place::{MountMethod, ReadAccess};
    use crate::{point, rows};

    #[test]
    fn a_read_only_mount_through_fusermount_has_the_safe_options() {
        if test_support::skip::unless_fuse() {
            return;
        }
        let dir = tempfile::tempdir().expect("a folder");
        let dir = dir.path().canonicalize().expect("its path");
        let device = mount_read_only(&dir, "holdfast-backup:test", ReadAccess::Owner).expect("a mount");
        let table = std::fs::read_to_string("/proc/self/mounts").expect("the table");
        drop(device);
        unmount(&dir, true).expect("detached");
        let row = table.lines().find(|row| row.split(' ').nth(1) == dir.to_str()).expect("our row");
        assert!(row.contains(" ro,nosuid,nodev,") && row.contains("default_permissions"), "{row}");
        assert!(!row.contains("allow_other"), "{row}");
    }

    #[test]
    fn a_mount_through_fusermount_shows_type_and_source_and_goes_when_dead() {
        if test_support::skip::unless_fuse() {
            return;
        }
        let dir = tempfile::tempdir().expect("a folder");
        let dir = dir.path().canonicalize().expect("its path");
        let device = mount(&dir, "holdfast:a,b\\c").expect("a mount");
        let row = rows().expect("the table").into_iter().find(|row| row.dir == dir).expect("our row");
        assert_eq!((row.fstype.as_str(), row.source.as_str()), ("fuse.holdfast", "holdfast:a,b\\c"));
        drop(device); // Closing the device makes the mount stale.
        point::clear(&dir, MountMethod::Fusermount, 0).expect("the dead mount is detached");
        assert!(!rows().expect("the table").iter().any(|row| row.dir == dir));
        assert!(unmount(&dir, false).is_err(), "there is nothing to unmount");
    }
}
