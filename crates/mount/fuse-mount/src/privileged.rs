//! Mounting as root: mount(2) and umount2(2).

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount,
};

use crate::apart::apart;
use crate::init::TRANSFER_MAX;
use crate::place::{FSTYPE, MountError, ReadAccess, open_device, system};

/// `MOVE_MOUNT_BENEATH` of linux/mount.h.
const BENEATH: MoveMountFlags = MoveMountFlags::from_bits_retain(0x200);

/// The mount is open to all users, and the kernel checks the modes of its files.
const FLAGS: [&str; 2] = ["allow_other", "default_permissions"];

/// The FUSE mount options. `nodev` and `nosuid` are not set, so device nodes and set-ID programs work.
fn options(device: &OwnedFd) -> [(&'static str, String); 5] {
    [
        ("fd", device.as_raw_fd().to_string()),
        ("rootmode", "40000".to_string()),
        ("user_id", rustix::process::getuid().as_raw().to_string()),
        ("group_id", rustix::process::getgid().as_raw().to_string()),
        ("max_read", TRANSFER_MAX.to_string()),
    ]
}

pub(crate) fn mount(dir: &Path, source: &str) -> Result<OwnedFd, MountError> {
    mount_with(dir, source, MountFlags::empty(), &FLAGS)
}

pub(crate) fn mount_read_only(dir: &Path, source: &str, access: ReadAccess) -> Result<OwnedFd, MountError> {
    mount_with(dir, source, MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV, access.flags())
}

fn mount_with(
    dir: &Path,
    source: &str,
    flags: MountFlags,
    fuse_flags: &[&str],
) -> Result<OwnedFd, MountError> {
    let device = open_device()?;
    let options = options(&device).map(|(name, value)| format!("{name}={value}"));
    let options =
        CString::new(fuse_flags.iter().fold(options.join(","), |all, flag| format!("{all},{flag}")));
    let options = options.map_err(|e| system(dir, "mount(2)")(e.into()))?;
    match rustix::mount::mount(source, dir, FSTYPE, flags, options.as_c_str()) {
        Ok(()) => Ok(device),
        Err(Errno::PERM) => Err(MountError::NotPermitted),
        Err(error) => Err(system(dir, "mount(2)")(error.into())),
    }
}

/// A new mount that is attached nowhere yet.
pub(crate) struct Detached {
    pub(crate) mount: OwnedFd,
    pub(crate) device: OwnedFd,
}

/// Creates a mount of the type `kind`, which is `fuse` or `fuseblk`, with `more` options.
pub(crate) fn create(kind: &str, source: &str, more: &[(&'static str, String)]) -> io::Result<Detached> {
    let device = open_device().map_err(io::Error::other)?;
    let new = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&new, "source", source)?;
    if let Some((_, subtype)) = FSTYPE.split_once('.') {
        fsconfig_set_string(&new, "subtype", subtype)?;
    }
    options(&device)
        .iter()
        .chain(more)
        .try_for_each(|(name, value)| fsconfig_set_string(&new, *name, value))?;
    FLAGS.iter().try_for_each(|name| fsconfig_set_flag(&new, *name))?;
    fsconfig_create(&new)?;
    let mount = fsmount(new.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    Ok(Detached { mount, device })
}

impl Detached {
    /// Attaches the mount to `dir`.
    pub(crate) fn attach(&self, dir: &Path) -> io::Result<()> {
        Ok(move_mount(&self.mount, "", rustix::fs::CWD, dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }

    /// Replaces the mount on `dir` without ever exposing the underlying directory, by mounting beneath it first. Needs
    /// Linux 6.5.
    pub(crate) fn replace(&self, dir: &Path) -> io::Result<()> {
        move_mount(&self.mount, "", rustix::fs::CWD, dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | BENEATH)?;
        unmount(dir, true)
    }
}

/// [Replaces](Detached::replace) the mount on `dir` with a plain one.
pub(crate) fn replace(dir: &Path, source: &str) -> io::Result<OwnedFd> {
    let new = create("fuse", source, &[])?;
    new.replace(dir).map(|()| new.device)
}

/// Unmounts `dir`. A busy mount fails with `EBUSY` unless `lazily` is set. May block until the mount's last requests
/// are answered.
pub(crate) fn unmount(dir: &Path, lazily: bool) -> io::Result<()> {
    let flags = if lazily { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    Ok(apart(None, || rustix::mount::unmount(dir, flags | UnmountFlags::NOFOLLOW))??)
}

/// Aborts the FUSE connection and unmounts lazily, which then waits for no reply.
pub(crate) fn abort_and_detach(dir: &Path) -> io::Result<()> {
    let flags = UnmountFlags::FORCE | UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
    Ok(apart(None, || rustix::mount::unmount(dir, flags))??)
}

/// Aborts the FUSE connection. A mount that is in use stays in the mount table.
pub(crate) fn abort(dir: &Path) -> io::Result<()> {
    let flags = UnmountFlags::FORCE | UnmountFlags::NOFOLLOW;
    match apart(None, || rustix::mount::unmount(dir, flags))? {
        Ok(()) | Err(Errno::BUSY) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
