//! The device nodes in /dev. Missing ones are created, because a container's /dev has only the devices that existed at its
//! start.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{CWD, Dev, FileType, Gid, Mode, chmod, chown, makedev, mknodat, stat};
use rustix::io::Errno;

use crate::LoopError;

const CONTROL: &str = "/dev/loop-control";

/// The major and minor number of the control device, which are the same on every Linux system.
const CONTROL_NUMBER: (u32, u32) = (10, 237);

/// The group `disk`, on most distributions.
const DISK_GROUP: u32 = 6;

/// Checks that loop devices can be created. The kernel loads the module if it can.
pub fn check_support() -> Result<(), LoopError> {
    control().map(drop)
}

/// Whether `name` is that of a loop device's node, such as `loop7`.
pub fn is_node_name(name: &str) -> bool {
    name.strip_prefix("loop").is_some_and(|number| number.parse::<u32>().is_ok())
}

pub(crate) fn control() -> Result<File, LoopError> {
    let number = makedev(CONTROL_NUMBER.0, CONTROL_NUMBER.1);
    let made = make(Path::new(CONTROL), FileType::CharacterDevice, number);
    made.and_then(|()| File::open(CONTROL)).map_err(LoopError::NoDriver)
}

/// Creates a node unless it exists, and checks that it is the right device.
pub(crate) fn make(path: &Path, kind: FileType, number: Dev) -> io::Result<()> {
    let found = match stat(path) {
        Err(Errno::NOENT) => match mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, number) {
            Ok(()) if kind == FileType::BlockDevice => open_to_disk_group(path).and_then(|()| stat(path)),
            Ok(()) | Err(Errno::EXIST) => stat(path),
            Err(error) => Err(error),
        },
        found => found,
    }?;
    if FileType::from_raw_mode(found.st_mode) == kind && found.st_rdev == number {
        Ok(())
    } else {
        Err(io::Error::other("another file or device has this name"))
    }
}

/// Gives a node the group and the mode that udev would. Container runtimes copy both, and pods that do not run as root
/// commonly get access through that group.
fn open_to_disk_group(path: &Path) -> Result<(), Errno> {
    chown(path, None, Some(Gid::from_raw(DISK_GROUP)))?;
    chmod(path, Mode::RUSR | Mode::WUSR | Mode::RGRP | Mode::WGRP)
}
