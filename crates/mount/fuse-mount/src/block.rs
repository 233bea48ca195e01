//! Mounts of the type `fuseblk`, through which sync(2) and syncfs(2) reach the engine; see docs/design/fuse.md.
//!
//! Such a mount needs a block device. It gets a loop device that stores nothing, and that the kernel detaches when the mount
//! has gone.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use loop_device::Transient;
use rustix::fs::{MemfdFlags, memfd_create, symlinkat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::place::MountPoint;
use crate::privileged::{self, Detached};
use crate::sync::SyncMethod;
use crate::sync_file::SyncFile;
use crate::teardown::{ConnectionState, outlast_namespace};

/// Creates a mount that can use a method up to `best`, and returns it with the device of its [sync file](SyncFile), if it
/// needs one. `None` if a plain mount does as well.
pub(crate) fn create(source: &str, best: SyncMethod) -> io::Result<Option<(Detached, Option<OwnedFd>)>> {
    if best == SyncMethod::AtClose {
        return Ok(None);
    }
    outlast_namespace();
    // Its negotiation also shows what the kernel can do.
    let file = SyncFile::mount()?;
    if best == SyncMethod::Request && file.agreed.passes_sync(false) {
        return Ok(None);
    }
    if best == SyncMethod::Request && file.agreed.passes_sync(true) {
        let empty = File::from(memfd_create("holdfast-sync", MemfdFlags::CLOEXEC)?);
        let Transient { node, file: writer } = attach(&empty, false)?;
        // Some kernels refuse to mount a device that is open for writing.
        let _reader = File::open(&node)?;
        drop(writer);
        return Ok(Some((mount_on(&node, source)?, None)));
    }
    // Here the device stays open for writing, because a kernel that refuses the mount would refuse the engine too.
    let (mount, device) = file.serve_during(|backing| {
        let device = attach(backing, true)?;
        mount_on(&device.node, source)
    })?;
    Ok(Some((mount, Some(device))))
}

/// Opens the loop device of a mount for writing. `None` if the connection of `device` has ended.
pub fn open_block_device(place: &MountPoint, device: BorrowedFd<'_>) -> io::Result<Option<File>> {
    let has_ended = || ConnectionState::of(device).map(|state| state == ConnectionState::Ended);
    if has_ended()? {
        return Ok(None);
    }
    let opened = loop_device::open_by_number(place.dev);
    // While the connection lasts, the mount has its device. Afterwards the number may belong to another program.
    if has_ended()? { Ok(None) } else { opened.map(Some) }
}

fn attach(backing: &File, is_direct: bool) -> io::Result<Transient> {
    loop_device::attach_transient(backing, is_direct).map_err(io::Error::other)
}

/// Mounts the device `node`. The kernel takes the source as a path, so the thread that mounts has a working directory in
/// which `source` leads to the device.
fn mount_on(node: &Path, source: &str) -> io::Result<Detached> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let dir = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let path = node.to_string_lossy();
    let source = if symlinkat(node, &dir, source).is_ok() { source } else { &path };
    let mount = || {
        // SAFETY: this separates only the working directory, the root and the umask of a thread that is about to end.
        #[allow(unsafe_code)]
        if unsafe { libc::unshare(libc::CLONE_FS) } < 0 {
            return Err(io::Error::last_os_error());
        }
        rustix::process::fchdir(dir.as_fd())?;
        privileged::create("fuseblk", source, &[("blksize", process::page_size().to_string())])
    };
    std::thread::scope(|scope| {
        let ended = std::thread::Builder::new().name("mount".to_string()).spawn_scoped(scope, mount)?.join();
        ended.map_err(|_| io::Error::other("the thread that mounts panicked"))?
    })
}
