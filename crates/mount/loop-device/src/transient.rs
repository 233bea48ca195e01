//! Loop devices that the kernel detaches by itself when their last user has gone, so that no crash leaves one behind.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use crate::device::is;
use crate::ioctl::{self, Command};
use crate::{LoopDevice, LoopError, nodes, sysfs};

/// The lowest free one of these numbers is used, and stays in existence for the next device. The low numbers are left to
/// programs whose /dev has only those.
const NUMBERS: Range<u32> = 500..4096;

/// A device that stays attached while it is open or mounted.
#[derive(Debug)]
pub struct Transient {
    /// Its node in /dev.
    pub node: PathBuf,
    /// The device, open for reading and writing.
    pub file: File,
}

/// Attaches a device to `backing`. With `is_direct` it uses direct I/O, so that its requests do not wait for each other.
pub fn attach_transient(backing: &File, is_direct: bool) -> Result<Transient, LoopError> {
    let control = nodes::control()?;
    for device in NUMBERS.map(|number| LoopDevice { number, tag: 0 }) {
        if device.sysfs().join("loop").exists() {
            continue;
        }
        match ioctl::send(&control, Command::Add, device.number) {
            Err(error) if is(&error, &[libc::EEXIST]) => {}
            added => added.map_err(device.failed("create"))?,
        }
        let attached = device.make_node().and_then(|node| {
            let file = File::options().read(true).write(true).open(&node)?;
            ioctl::configure_transient(&file, backing, is_direct)?;
            Ok(Transient { node, file })
        });
        let attached = match attached {
            // Another process has bound or removed it, or is still creating it.
            Err(error) if is(&error, &[libc::EBUSY, libc::ENXIO, libc::ENOENT]) => continue,
            attached => attached.map_err(device.failed("configure"))?,
        };
        if is_direct {
            device.use_direct_io(&attached.file)?;
        }
        return Ok(attached);
    }
    Err(LoopError::NoNumber)
}

/// Opens the loop device with the device number `dev` for writing. The caller must then check that the number is still that
/// of its device. From the open on, that cannot change.
pub fn open_by_number(dev: (u32, u32)) -> io::Result<File> {
    File::options().write(true).open(with_number(dev)?.make_node()?)
}

/// The path of the file behind the loop device with the device number `dev`. Never blocks.
pub fn backing_path(dev: (u32, u32)) -> io::Result<String> {
    sysfs::attribute(with_number(dev)?.name(), "loop/backing_file")
}

fn with_number((major, minor): (u32, u32)) -> io::Result<LoopDevice> {
    let dir = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}"))?;
    let number = dir.file_name().and_then(|name| name.to_str()?.strip_prefix("loop")?.parse().ok());
    Ok(LoopDevice { number: number.ok_or(io::ErrorKind::NotFound)?, tag: 0 })
}
