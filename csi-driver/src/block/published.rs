//! Publish and unpublish: the bind mount of a device node on a pod's target.

use std::io;
use std::os::fd::AsFd;

use fuse_mount::{MountMethod, MountPoint, is_dead};
use loop_device::LoopDevice;
use rustix::fs::{Mode, OFlags};
use rustix::mount::MountAttrFlags;
use tonic::Status;

use super::{BlockVolume, apart, failed, mounted_node};
use crate::place::KubeletPath;
use crate::published::{Publishing, in_another_pod, lost};
use crate::table;

/// Whether `target` is a block volume's: a loop device's node, or the file that remains of an interrupted call.
pub fn is_target(target: &KubeletPath<'_>) -> Result<bool, Status> {
    Ok(match table::top(&target.path)? {
        Some(row) => mounted_node(&row).is_some(),
        None => target.is_empty_file(),
    })
}

impl BlockVolume<'_> {
    /// Whether the volume is published there already. Needs no turn.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if that device has lost its mount, or if something else is mounted there.
    pub fn is_published(&self, target: &KubeletPath<'_>) -> Result<bool, Status> {
        let Some(row) = table::top(&target.path)? else { return Ok(false) };
        if mounted_node(&row).is_none() {
            return Err(table::foreign(&row));
        }
        match self.current()?.iter().any(|entry| entry.is_source_of(&row)) && !is_dead(&self.mount.path) {
            true => Ok(true),
            false => Err(lost()),
        }
    }

    /// Whether the volume is staged or published on `path`, or kubelet has a copy of a target there. Needs no turn.
    pub fn is_at(&self, path: &KubeletPath<'_>) -> Result<bool, Status> {
        let Some(record) = self.record()? else { return Ok(false) };
        Ok(record.staging == path.path || self.users(&record.devices)?.iter().any(|row| row.dir == path.path))
    }

    /// Bind-mounts the node of `device` on the call's target. With `is_alone`, no other pod may have the volume.
    pub fn publish(&self, device: LoopDevice, call: &Publishing<'_>, is_alone: bool) -> Result<(), Status> {
        let devices = self.current()?;
        if is_alone && let Some(other) = self.users(&devices)?.first() {
            return Err(in_another_pod(other));
        }
        // Each device has its own page cache, which outlives a pod. The new pod must see what others have written since.
        let others = devices.iter().filter(|entry| !entry.read_only && entry.device() != device);
        let node = apart(|| {
            // A failed write is for its writer to learn about.
            others.for_each(|entry| _ = entry.device().write_back());
            device.drop_cache().and_then(|()| device.node())
        })?;
        let node = node.map_err(|error| self.status(&error))?;
        let target = call.target();
        let bind = || -> io::Result<()> {
            let node = rustix::fs::open(&node, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            fuse_mount::copy(node.as_fd(), target.make_file()?.as_fd(), MountAttrFlags::empty())
        };
        call.unless_cancelled(|| {
            bind().map_err(|error| {
                if let Err(error) = target.remove_file() {
                    tracing::warn!(path = %target.path.display(), %error, "cannot remove an unused mount point");
                }
                failed("mount the device on", &target.path, &error)
            })
        })
    }

    /// Unmounts the node and removes the target. Idempotent, and needs no turn.
    pub fn unpublish(&self, target: &KubeletPath<'_>) -> Result<(), Status> {
        if let Some(row) = table::top(&target.path)?.filter(|row| mounted_node(row).is_some()) {
            let place = MountPoint { dir: row.dir, way: MountMethod::Privileged, dev: row.dev, id: row.id };
            place.unmount(true).map_err(|error| failed("unmount", &target.path, &error))?;
        }
        target.remove_file().map_err(|error| failed("remove", &target.path, &error))
    }

    /// Passes the dirty pages of the devices to the engine. A pod's close does not, unless it is the device's last. Waits for
    /// the engine only if there are such pages. Needs no turn.
    pub fn write_back(&self) {
        let write = |device: LoopDevice| apart(|| device.write_back())?.map_err(|error| self.status(&error));
        let written = self.current().and_then(|devices| {
            devices.iter().filter(|entry| !entry.read_only).try_for_each(|entry| write(entry.device()))
        });
        // The kernel has dropped the pages that it could not write, so a retry would not help.
        if let Err(error) = written {
            tracing::warn!(error = error.message(), "writes that a pod did not flush may be lost");
        }
    }
}
