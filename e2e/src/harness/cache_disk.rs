//! A filesystem for a cache. Caches leave part of their filesystem free, so on the machine's own they might store nothing.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use tooling::shell;

use super::loop_device::LoopDevice;
use super::served;

/// An ext4 filesystem in a sparse file. It is unmounted when this is dropped.
pub struct CacheDisk {
    /// The file with the whole device.
    pub image: PathBuf,
    pub mount: PathBuf,
    _device: LoopDevice,
}

impl CacheDisk {
    /// Creates it in `dir`, and mounts it on the subdirectory `name`.
    pub fn create(dir: &Path, name: &str, bytes: u64) -> anyhow::Result<CacheDisk> {
        let (image, mount) = (dir.join(format!("{name}.img")), dir.join(name));
        File::create(&image)?.set_len(bytes)?;
        fs::create_dir(&mount)?;
        let device = LoopDevice::attach(&image)?;
        shell::read(Command::new("mkfs.ext4").args(["-q", "-b4096", "-m0"]).arg(device.path()))?;
        shell::read(Command::new("mount").args(["-t", "ext4"]).arg(device.path()).arg(&mount))?;
        Ok(CacheDisk { image, mount, _device: device })
    }
}

impl Drop for CacheDisk {
    fn drop(&mut self) {
        served::detach(&self.mount);
    }
}
