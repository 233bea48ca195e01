//! An ioctl that makes everything of a mount durable, since the kernel sends no request for sync(2) and syncfs(2).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// The request of ioctl(2) for it, on any file or directory of the mount: `_IO('H', 'F')`.
pub const SYNC: u32 = (b'H' as u32) << 8 | b'F' as u32;

/// Makes everything durable that was written or changed before in the mount with this file or directory.
///
/// `ENOTTY`: it is not in a mount of Holdfast, or an older program serves it.
pub fn sync(inside: &File) -> io::Result<()> {
    // SAFETY: the request has no argument, so neither side reads or writes memory.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(inside.as_raw_fd(), SYNC.into()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
