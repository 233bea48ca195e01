//! A clone of the FUSE device (FUSE_DEV_IOC_CLONE), for notifications that may wait for a reply.
//!
//! A thread that is blocked in such a notification cannot be killed, and keeps its descriptor open. The kernel aborts
//! the requests that were read from a descriptor only when that descriptor is closed. If one descriptor served both
//! purposes, then after all processes of a mount died, the request and the notification would wait for each other
//! forever. So no request is read from the clone.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use crate::place::open_device;

/// `FUSE_DEV_IOC_CLONE` of linux/fuse.h.
const CLONE: rustix::ioctl::Opcode = rustix::ioctl::opcode::read::<u32>(229, 0);

/// Returns a descriptor for sending notifications to the mount of `device`. It is a clone, or a plain duplicate if
/// this process cannot open /dev/fuse.
///
/// # Errors
/// If this process has run out of descriptors.
pub fn notifier(device: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    clone_of(device).or_else(|error| {
        tracing::debug!(%error, "cannot clone the FUSE device");
        device.try_clone_to_owned()
    })
}

fn clone_of(device: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let clone = open_device().map_err(io::Error::other)?;
    let number = device.as_raw_fd() as u32;
    // SAFETY: `clone` is the FUSE device, for which this request reads one u32 and writes nothing.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(clone.as_raw_fd(), CLONE as _, &raw const number) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(clone) }
}
