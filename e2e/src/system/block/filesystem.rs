//! ext4 or XFS on a loop device.
//!
//! The mount is attached to no directory, and exists only as a descriptor of this process. It therefore ends with the test, however
//! that ends, and no other process inherits it with a mount namespace.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use tooling::shell;

use super::DEADLINE;
use crate::harness::loop_device::LoopDevice;
use crate::harness::wait;

/// A type of filesystem, with its tools.
#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    format: &'static [&'static str],
    /// Changes nothing, and fails if it finds any fault.
    check: &'static [&'static str],
}

pub const EXT4: Kind =
    Kind { name: "ext4", format: &["mkfs.ext4", "-q", "-b4096"], check: &["e2fsck", "-fn"] };
pub const XFS: Kind = Kind { name: "xfs", format: &["mkfs.xfs", "-q"], check: &["xfs_repair", "-n"] };

/// Runs a program with the device as its last argument.
pub fn run_on(device: &LoopDevice, words: &[&str]) -> anyhow::Result<()> {
    shell::read(Command::new(words[0]).args(&words[1..]).arg(device.path())).map(drop)
}

/// A mounted filesystem, which discards the blocks that it frees.
pub struct Filesystem {
    root: OwnedFd,
    pub device: LoopDevice,
    pub kind: Kind,
}

impl Filesystem {
    /// Creates a filesystem on the device, and mounts it.
    pub fn format(kind: Kind, device: LoopDevice) -> anyhow::Result<Filesystem> {
        run_on(&device, kind.format)?;
        Filesystem::mount(kind, device)
    }

    /// Mounts the filesystem on the device, which replays its journal.
    pub fn mount(kind: Kind, device: LoopDevice) -> anyhow::Result<Filesystem> {
        let root = mount::fsopen(kind.name, FsOpenFlags::FSOPEN_CLOEXEC).and_then(|context| {
            mount::fsconfig_set_string(&context, "source", device.path())?;
            mount::fsconfig_set_flag(&context, "discard")?;
            mount::fsconfig_create(&context)?;
            mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
        });
        let root = root.with_context(|| format!("mount {} on {}", kind.name, device.path().display()))?;
        Ok(Filesystem { root, device, kind })
    }

    /// The root directory.
    pub fn dir(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.root.as_raw_fd()).into()
    }

    /// Unmounts the filesystem, and returns its device.
    pub fn unmount(self) -> anyhow::Result<LoopDevice> {
        drop(self.root);
        // A child process has copies of our descriptors until it starts its program.
        let claim = || Ok(File::options().read(true).custom_flags(libc::O_EXCL).open(self.device.path())?);
        wait::OFTEN.until_ok(DEADLINE, claim).context("the filesystem is still mounted")?;
        Ok(self.device)
    }

    /// Unmounts the filesystem, requires that its own checker finds it clean, and detaches the device.
    pub fn check_and_detach(self) -> anyhow::Result<()> {
        let (kind, device) = (self.kind, self.unmount()?);
        run_on(&device, kind.check)?;
        device.detach()
    }
}
