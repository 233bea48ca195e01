//! Loop devices with direct I/O, for block volumes.
//!
//! A loop device outlives the process that attached it, and the kernel reuses its number. To prove that a device is still
//! the same one, each has a random *tag*, which is stored as its size limit. The limit is larger than any file, so it has no
//! effect. It is set atomically with the backing file, and sysfs shows it without calling that file's filesystem.
//! `LOOP_GET_STATUS64` would not do: it hangs while a FUSE server is away, and fails once the mount is dead.
//!
//! The [transient](attach_transient) devices of `fuseblk` mounts need no tag, because they end with their mount.
//!
//! Nothing here logs, so that callers can run it on a thread with a private descriptor table.

mod device;
mod ioctl;
mod nodes;
mod settings;
pub mod sysfs;
#[cfg(test)]
mod tests;
mod transient;

use std::io;
use std::path::Path;

pub use device::LoopDevice;
pub use nodes::{check_support, is_node_name};
pub use transient::{Transient, attach_transient, backing_path, open_by_number};

/// How many numbers a caller should try. An attempt fails only if another process takes the number first.
pub const ATTEMPTS: usize = 16;

/// Why an operation on a loop device failed.
#[derive(Debug, thiserror::Error)]
pub enum LoopError {
    /// The kernel has no loop driver, or this process may not use it.
    #[error("cannot open /dev/loop-control ({0}); load the kernel's loop module (modprobe loop)")]
    NoDriver(#[source] io::Error),
    /// The kernel does not know `LOOP_CONFIGURE`.
    #[error(
        "the kernel rejected LOOP_CONFIGURE, which it has had since Linux 5.8; upgrade to Linux 5.10 or newer"
    )]
    OldKernel,
    /// Another process took the number first.
    #[error("another process took /dev/loop{0} first; try again")]
    Taken(u32),
    /// No unused number was found.
    #[error("cannot find an unused loop device number; remove the loop devices that are no longer needed")]
    NoNumber,
    /// The device no longer has its tag.
    #[error("/dev/loop{0} was detached or reconfigured by another process")]
    Gone(u32),
    /// The kernel would cache the backing file, which delays writes and hides those of other nodes.
    #[error("/dev/loop{0} cannot use direct I/O with 512-byte sectors on its backing file")]
    NoDirectIo(u32),
    /// The device could never free space.
    #[error("/dev/loop{0} came up without discard, because its file's filesystem did not answer; try again")]
    NoDiscard(u32),
    /// The device is open. The kernel detaches it at the last close.
    #[error("/dev/loop{number} is still {}", describe(holders))]
    Held {
        /// The device's number.
        number: u32,
        /// The block devices on top of it, such as logical volumes.
        holders: Vec<String>,
    },
    /// Another system call failed.
    #[error("cannot {action} /dev/loop{number}: {source}")]
    System {
        /// What was attempted.
        action: &'static str,
        /// The device's number.
        number: u32,
        /// The error of the system call.
        source: io::Error,
    },
    /// The backing file cannot be opened.
    #[error("cannot open the backing file: {0}")]
    BackingFile(#[source] io::Error),
}

fn describe(holders: &[String]) -> String {
    match holders {
        [] => "open or mounted".to_owned(),
        holders => format!("held by {}", holders.join(", ")),
    }
}

/// Attaches a new device to the file at `path`. A caller that must find the device after a crash uses
/// [`LoopDevice::choose`] and [`LoopDevice::attach`] instead, and records the device in between.
pub fn attach(path: &Path, is_read_only: bool) -> Result<LoopDevice, LoopError> {
    for _ in 0..ATTEMPTS {
        let device = LoopDevice::choose()?;
        match device.attach(path, is_read_only) {
            Err(LoopError::Taken(_)) => {}
            attached => return attached.map(|()| device),
        }
    }
    Err(LoopError::NoNumber)
}
