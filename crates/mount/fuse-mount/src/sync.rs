//! An ioctl that makes all changes on a mount durable. It is needed on kernels that send no request for sync(2)
//! and syncfs(2).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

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
