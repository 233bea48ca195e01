//! Backing files for FUSE passthrough: local files that the kernel reads directly instead of sending requests.
//!
//! A registration belongs to the FUSE connection, so it outlives the process that made it. Both calls need
//! `CAP_SYS_ADMIN`, and a mount that has negotiated passthrough.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::ioctl::{Opcode, opcode};

/// `struct fuse_backing_map` of linux/fuse.h: the descriptor, flags and padding.
type Map = [u32; 4];

/// `FUSE_DEV_IOC_BACKING_OPEN` and `FUSE_DEV_IOC_BACKING_CLOSE`.
const OPEN: Opcode = opcode::write::<Map>(229, 1);
const CLOSE: Opcode = opcode::write::<u32>(229, 2);

/// Registers a regular file with the mount behind `device`, and returns its backing ID.
///
/// # Errors
/// `EPERM` without the capability; `ELOOP` if the file is on a stacked filesystem.
pub fn open_backing(device: BorrowedFd<'_>, file: BorrowedFd<'_>) -> io::Result<u32> {
    let map: Map = [file.as_raw_fd() as u32, 0, 0, 0];
    // SAFETY: on the FUSE device, this request reads a `Map` and writes nothing.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(device.as_raw_fd(), OPEN as _, &raw const map) };
    u32::try_from(result).map_err(|_| io::Error::last_os_error())
}

/// Unregisters a backing file. Files that are already open with it stay usable.
///
/// # Errors
/// `ENOENT` if no backing file has this ID.
pub fn close_backing(device: BorrowedFd<'_>, backing: u32) -> io::Result<()> {
    // SAFETY: on the FUSE device, this request reads one u32 and writes nothing.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(device.as_raw_fd(), CLOSE as _, &raw const backing) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
