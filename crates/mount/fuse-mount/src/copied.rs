//! Bind mounts with their own mount options.
//!
//! The options are set before the new mount is attached. A later remount would not reach the mount namespaces to
//! which the mount has propagated; see mount_namespaces(7).

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use rustix::mount::{MountAttrFlags, MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

/// Bind-mounts `from`, the open root of a mount, on the open directory `on`, with exactly these attributes. Both may be open
/// with `O_PATH`; no request is sent to the mount's engine.
pub fn copy(from: BorrowedFd<'_>, on: BorrowedFd<'_>, attributes: MountAttrFlags) -> io::Result<()> {
    let copy = without_submounts(from)?;
    set_attributes(&copy, attributes)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(copy.as_fd(), c"", on, c"", flags)?)
}

/// A detached bind mount of an open directory, which shows what other mounts cover below it. Needs `CAP_SYS_ADMIN`.
pub(crate) fn without_submounts(dir: BorrowedFd<'_>) -> rustix::io::Result<OwnedFd> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(dir, c"", flags)
}

/// The attributes that can differ between two mounts of one superblock.
const ALL: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_RDONLY
    .union(MountAttrFlags::MOUNT_ATTR_NOSUID)
    .union(MountAttrFlags::MOUNT_ATTR_NODEV)
    .union(MountAttrFlags::MOUNT_ATTR_NOEXEC)
    .union(MountAttrFlags::MOUNT_ATTR_NODIRATIME)
    .union(MountAttrFlags::MOUNT_ATTR__ATIME);

/// `struct mount_attr` of linux/mount.h.
#[repr(C)]
struct MountAttr {
    set: u64,
    clear: u64,
    propagation: u64,
    userns: u64,
}

fn set_attributes(mount: &OwnedFd, attributes: MountAttrFlags) -> io::Result<()> {
    let (set, clear) = (u64::from(attributes.bits()), u64::from(ALL.bits()));
    let wanted = MountAttr { set, clear, propagation: 0, userns: 0 };
    // SAFETY: mount_setattr(2) only reads the empty C string and `size_of::<MountAttr>()` bytes of `wanted`. Both
    // outlive the call.
    #[allow(unsafe_code)]
    let done = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const wanted,
            size_of::<MountAttr>(),
        )
    };
    if done == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() == Some(libc::ENOSYS) {
        let text = "the kernel lacks mount_setattr(2); Kubernetes nodes need Linux 5.12 or later";
        return Err(io::Error::new(io::ErrorKind::Unsupported, text));
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::copy;
    use std::fs::File;
    use std::os::fd::AsFd;

    use rustix::mount::{MountAttrFlags, MountFlags, UnmountFlags, mount, unmount};

    #[test]
    fn a_copy_has_its_own_options() {
        if test_support::skip::unless_root() {
            return;
        }
        let dir = tempfile::tempdir().expect("a folder");
        let [from, on] = ["from", "on"].map(|name| dir.path().join(name));
        std::fs::create_dir(&from).expect("a directory");
        std::fs::create_dir(&on).expect("a directory");
        mount("none", &from, "tmpfs", MountFlags::NODEV, None).expect("mounted");
        std::fs::write(from.join("file"), "x").expect("written");
        let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY | MountAttrFlags::MOUNT_ATTR_NOATIME;
        let [opened, place] = [&from, &on].map(|dir| File::open(dir).expect("opened"));
        let copied = copy(opened.as_fd(), place.as_fd(), attributes);
        let table = std::fs::read_to_string("/proc/self/mountinfo").expect("the table");
        let (read, written) = (std::fs::read(on.join("file")), std::fs::write(on.join("file"), "y"));
        let there = std::fs::write(from.join("file"), "z");
        drop((opened, place));
        for dir in [&on, &from] {
            unmount(dir, UnmountFlags::DETACH).expect("unmounted");
        }
        copied.expect("copied");
        assert_eq!(read.expect("read"), b"x");
        assert!(written.is_err() && there.is_ok());
        let on = format!(" {} ", on.display());
        let row = table.lines().find(|line| line.contains(&on)).expect("a row");
        assert!(row.contains(" ro,noatime ") && !row.contains("nodev"), "{row}");
    }
}
