//! The methods by which sync(2) and syncfs(2) wait for a mount, and an ioctl that does so on any mount.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// What makes the data of a mount durable by the time that sync(2) or syncfs(2) returns. The best method comes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SyncMethod {
    /// The kernel sends FUSE_SYNCFS.
    #[default]
    Request,
    /// The kernel writes a dirty page of the mount's loop device to a file that the engine serves.
    Device,
    /// The engine learns nothing of a sync. So each close of a written file, and each change of a name or an attribute, waits
    /// until it is durable.
    AtClose,
}

impl SyncMethod {
    /// The method with this position, or the last one.
    pub fn numbered(number: u64) -> SyncMethod {
        match number {
            0 => SyncMethod::Request,
            1 => SyncMethod::Device,
            _ => SyncMethod::AtClose,
        }
    }

    /// Its name in the status.
    pub fn name(self) -> &'static str {
        match self {
            SyncMethod::Request => "request",
            SyncMethod::Device => "device",
            SyncMethod::AtClose => "close",
        }
    }
}

/// The ioctl number, `_IO('H', 'F')`. It works on any file or directory of the mount.
pub const SYNC: u32 = (b'H' as u32) << 8 | b'F' as u32;

/// Makes all earlier writes and changes durable on the mount that contains `inside`.
///
/// Fails with `ENOTTY` if that is not a Holdfast mount, or if an older release serves it.
pub fn sync(inside: &File) -> io::Result<()> {
    // SAFETY: the request has no argument, so neither side reads or writes memory.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(inside.as_raw_fd(), SYNC.into()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
