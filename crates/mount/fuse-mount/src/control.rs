//! The kernel's `fusectl` filesystem: the limit on a connection's background requests, and its abort.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::OnceLock;

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::init::{BACKGROUND_MAX, CONGESTED_FROM};
use crate::teardown::ConnectionState;

/// Where most hosts mount `fusectl`. Containers have an empty directory there.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// The control files of one connection. They have no effect once the connection is gone.
#[derive(Debug)]
pub struct BackgroundControl {
    max_background: File,
    congestion_threshold: File,
    limit: u16,
}

impl BackgroundControl {
    /// Opens the files of the connection of `device`. `dev` is the device number of its [mount](crate::MountPoint).
    ///
    /// This needs `fusectl` mounted at its usual path, or `CAP_SYS_ADMIN`.
    pub fn open(device: BorrowedFd<'_>, dev: (u32, u32)) -> io::Result<BackgroundControl> {
        open_files(device, dev, |dir| {
            let current = io::read_to_string(open_in(dir, "max_background", OFlags::RDONLY)?)?;
            Ok(BackgroundControl {
                max_background: open_in(dir, "max_background", OFlags::WRONLY)?,
                congestion_threshold: open_in(dir, "congestion_threshold", OFlags::WRONLY)?,
                limit: current.trim().parse().map_err(io::Error::other)?,
            })
        })
    }

    /// The limit as it was last read or set.
    pub fn limit(&self) -> u16 {
        self.limit
    }

    /// Sets the limit, and the congestion threshold a little below it.
    pub fn set_limit(&mut self, limit: u16) -> io::Result<()> {
        let threshold = limit.saturating_sub(BACKGROUND_MAX - CONGESTED_FROM);
        self.congestion_threshold.write_all(threshold.to_string().as_bytes())?;
        self.max_background.write_all(limit.to_string().as_bytes())?;
        self.limit = limit;
        Ok(())
    }

    /// Wakes up to `callers` processes that are blocked on the background limit. Each write to the limit file wakes
    /// only one.
    pub fn wake(&mut self, callers: usize) -> io::Result<()> {
        let limit = self.limit.to_string();
        (0..callers).try_for_each(|_| self.max_background.write_all(limit.as_bytes()))
    }
}

/// Aborts the connection of `device`, whose mount has the device number `dev`.
pub(crate) fn abort(device: BorrowedFd<'_>, dev: (u32, u32)) -> io::Result<()> {
    open_files(device, dev, |dir| open_in(dir, "abort", OFlags::WRONLY))?.write_all(b"1")
}

/// Calls `open_all` with the directory of a connection.
fn open_files<T>(
    device: BorrowedFd<'_>,
    dev: (u32, u32),
    open_all: impl Fn(&OwnedFd) -> io::Result<T>,
) -> io::Result<T> {
    // The name is the kernel's internal form of the device number.
    let name = ((dev.0 << 20) | dev.1).to_string();
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let usual = open(format!("{CONNECTIONS}/{name}"), flags, Mode::empty());
    let files = match usual.map_err(io::Error::from).and_then(|dir| open_all(&dir)) {
        Ok(files) => files,
        Err(_) => open_all(&openat(private_mount()?, name, flags, Mode::empty())?)?,
    };
    // Check that the connection is still alive. The kernel reuses device numbers, so otherwise the files could
    // belong to another filesystem.
    match ConnectionState::of(device)? {
        ConnectionState::Ended => Err(io::ErrorKind::NotConnected.into()),
        _ => Ok(files),
    }
}

fn open_in(dir: &OwnedFd, name: &str, access: OFlags) -> io::Result<File> {
    Ok(File::from(openat(dir, name, access | OFlags::CLOEXEC, Mode::empty())?))
}

/// Returns a detached mount of `fusectl`, which needs no mount point and disappears with this process.
fn private_mount() -> io::Result<&'static OwnedFd> {
    static MOUNT: OnceLock<OwnedFd> = OnceLock::new();
    if let Some(mount) = MOUNT.get() {
        return Ok(mount);
    }
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    Ok(MOUNT.get_or_init(|| mount))
}
