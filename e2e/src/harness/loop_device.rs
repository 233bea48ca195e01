//! A loop device with direct I/O, as a user attaches it to the file of a block volume.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use loop_device::sysfs;
use tooling::shell;

use super::wait::until;

/// How long the kernel may take to release a device.
const RELEASE_MAX: Duration = Duration::from_secs(60);

/// An attached device. The kernel detaches it when this is dropped and its other users are gone, even if the test is killed.
pub struct LoopDevice {
    path: PathBuf,
    /// While this is open, the device stays attached and nobody else can get its number.
    held: File,
}

impl LoopDevice {
    /// The command that attaches the file in its next argument, and prints the device.
    pub const ATTACH: &str = "losetup --find --show --direct-io=on --sector-size=512";

    /// Attaches a file.
    pub fn attach(file: &Path) -> anyhow::Result<LoopDevice> {
        let flags = LoopDevice::ATTACH.split(' ').skip(1);
        LoopDevice::adopt(&shell::read(Command::new("losetup").args(flags).arg(file))?)
    }

    /// Takes over the device that [`LoopDevice::ATTACH`] has printed, for example in another mount namespace.
    pub fn adopt(printed: &str) -> anyhow::Result<LoopDevice> {
        let path = PathBuf::from(printed.trim());
        let held = File::open(&path).with_context(|| format!("open {}", path.display()));
        // The kernel defers this until the last close.
        shell::read(Command::new("losetup").arg("--detach").arg(&path))?;
        let device = LoopDevice { path, held: held? };
        let is_direct = sysfs::attribute(&device.path, "loop/dio").context("check for direct I/O")? == "1";
        ensure!(is_direct, "the kernel has fallen back to buffered I/O");
        Ok(device)
    }

    /// The device node.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the device for reading and writing with `O_DIRECT`.
    pub fn open_direct(&self) -> anyhow::Result<File> {
        let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(&self.path);
        file.with_context(|| format!("open {}", self.path.display()))
    }

    /// The size in bytes.
    pub fn size(&self) -> anyhow::Result<u64> {
        (&self.held).seek(SeekFrom::End(0)).context("find the size of the device")
    }

    /// Makes the device as large as its file is now.
    pub fn refresh_size(&self) -> anyhow::Result<()> {
        shell::read(Command::new("losetup").arg("--set-capacity").arg(&self.path)).map(drop)
    }

    /// Discards the whole device.
    pub fn discard(&self) -> anyhow::Result<()> {
        shell::read(Command::new("blkdiscard").arg("--force").arg(&self.path)).map(drop)
    }

    /// The number of requests that have been issued and not completed.
    pub fn in_flight(&self) -> anyhow::Result<u64> {
        // The attribute `inflight` leaves out a flush.
        let stat = sysfs::attribute(&self.path, "stat").context("count the requests in flight")?;
        Ok(stat.split_whitespace().nth(8).context("find the requests in flight")?.parse()?)
    }

    /// Detaches the device, and waits until the kernel has closed its file.
    pub fn detach(self) -> anyhow::Result<()> {
        let path = self.path.clone();
        let backing_file = || sysfs::attribute(&path, "loop/backing_file");
        let file = backing_file().context("read the name of the device's file")?;
        drop(self);
        // Another test may get the number at once.
        let is_detached = || Ok(!backing_file().is_ok_and(|now| now == file));
        until(RELEASE_MAX, &format!("detached {}", path.display()), is_detached)
    }
}
