//! A loop device whose reads a cgroup can throttle.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use tooling::shell;

const CGROUPS: &str = "/sys/fs/cgroup";

/// The device and its cgroup. Both are removed when this is dropped, which must happen after their user has ended.
pub struct SlowDisk {
    /// Such as `/dev/loop0`.
    pub device: String,
    cgroup: PathBuf,
    is_version_1: bool,
}

impl SlowDisk {
    /// Creates a file and attaches it.
    pub fn create(file: &Path, bytes: u64) -> anyhow::Result<SlowDisk> {
        File::create(file)?.set_len(bytes)?;
        let device =
            shell::read(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(file))?;
        let (device, version_1) = (device.trim().to_owned(), Path::new(CGROUPS).join("blkio"));
        let is_version_1 = version_1.is_dir();
        let parent = if is_version_1 { &version_1 } else { Path::new(CGROUPS) };
        let cgroup =
            parent.join(format!("holdfast-bench-{}{}", std::process::id(), device.replace('/', "-")));
        let disk = SlowDisk { device, cgroup, is_version_1 };
        fs::create_dir(&disk.cgroup).with_context(|| format!("create {}", disk.cgroup.display()))?;
        Ok(disk)
    }

    /// Makes the limit apply to a process.
    pub fn add_user(&self, pid: u32) -> anyhow::Result<()> {
        fs::write(self.cgroup.join("cgroup.procs"), pid.to_string()).context("move a process to a cgroup")
    }

    /// Limits the reads per second, or lifts the limit.
    pub fn throttle(&self, reads: Option<u32>) -> anyhow::Result<()> {
        let (file, limit) = match (self.is_version_1, reads) {
            (true, reads) => ("blkio.throttle.read_iops_device", reads.unwrap_or(0).to_string()),
            (false, Some(reads)) => ("io.max", format!("riops={reads}")),
            (false, None) => ("io.max", "riops=max".to_owned()),
        };
        fs::write(self.cgroup.join(file), format!("{} {limit}", self.attribute("dev")?)).with_context(|| {
            format!("write {file}; the kernel must have the cgroup controller for block I/O")
        })
    }

    /// The number of reads that it has completed.
    pub fn reads(&self) -> anyhow::Result<u64> {
        Ok(self
            .attribute("stat")?
            .split_whitespace()
            .next()
            .context("the device has no counters")?
            .parse()?)
    }

    fn attribute(&self, name: &str) -> anyhow::Result<String> {
        loop_device::sysfs::attribute(&self.device, name)
            .with_context(|| format!("read {name} of {}", self.device))
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        let removed = fs::remove_dir(&self.cgroup).map_err(anyhow::Error::from);
        if let Err(error) = shell::read(Command::new("losetup").args(["--detach", &self.device])).and(removed)
        {
            eprintln!("cannot remove {} and its cgroup: {error:#}", self.device);
        }
    }
}
