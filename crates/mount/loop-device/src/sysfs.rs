//! The attributes of any loop device in sysfs. Reading them never calls the backing file's filesystem.
//!
//! A device is given by its name, such as `loop7`, or by the path of its node.

use std::io;
use std::path::{Path, PathBuf};

/// The device's directory.
pub fn dir(device: impl AsRef<Path>) -> PathBuf {
    Path::new("/sys/block").join(device.as_ref().file_name().unwrap_or_default())
}

/// Reads an attribute, such as `loop/dio`, without its line end.
///
/// # Errors
/// It does not exist. Those below `loop` exist only while the device is bound.
pub fn attribute(device: impl AsRef<Path>, name: &str) -> io::Result<String> {
    Ok(std::fs::read_to_string(dir(device).join(name))?.trim_end().to_owned())
}
