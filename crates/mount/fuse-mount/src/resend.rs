//! FUSE_NOTIFY_RESEND, which makes the kernel resend the unanswered requests that a dead process had read.

use std::os::fd::BorrowedFd;

use rustix::io::Errno;

/// The bit in a request ID (`unique`) that marks a resent request. The reply must include it.
pub const RESENT: u64 = 1 << 63;

/// FUSE_NOTIFY_RESEND of linux/fuse.h, in the field that holds a reply's error.
const NOTIFY_RESEND: i32 = 7;

/// Asks the kernel to requeue all requests that were read but not answered. The next reader gets them first, marked
/// with [`RESENT`]. While they are queued, their callers can be killed at once. Asking twice is harmless.
///
/// Fails with `EINVAL` before Linux 6.9, and with `ENODEV` or `EPERM` if the device is not attached to a mount.
pub fn ask_for_resend(device: BorrowedFd<'_>) -> Result<(), Errno> {
    // The fields of `fuse_out_header` are length, error and request ID.
    let mut notification = [0; 16];
    notification[0..4].copy_from_slice(&16_u32.to_ne_bytes());
    notification[4..8].copy_from_slice(&NOTIFY_RESEND.to_ne_bytes());
    rustix::io::retry_on_intr(|| rustix::io::write(device, &notification)).map(|_| ())
}
