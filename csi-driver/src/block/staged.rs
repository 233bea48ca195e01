//! Stage and unstage: attaching and detaching a volume's loop devices, and removing what kubelet will not unstage.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use fuse_mount::Row;
use loop_device::{LoopDevice, LoopError};
use tonic::Status;

use super::record::{Entry, Record};
use super::{BlockVolume, apart, failed};
use crate::place::KubeletPath;
use crate::staged::{Staged, check_directory};
use crate::table;

/// How long an unstage waits for the last close of a device. Udev's probe is usually the last.
const CLOSED_WITHIN: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 5_000 });

/// Kubelet's targets of block volumes are `VOLUME/POD_UID` in this subdirectory of its own.
const TARGETS: &str = "plugins/kubernetes.io/csi/volumeDevices/publish";

impl BlockVolume<'_> {
    /// Returns a device on a live mount, after creating what is missing of the two. `mount` mounts the volume on the given
    /// path, unless it is there already. A volume that is itself read-only always gets a read-only device.
    pub fn stage(
        &self,
        staging: &KubeletPath<'_>,
        is_read_only: bool,
        mount: impl FnOnce(&KubeletPath<'_>) -> Result<Staged, Status>,
    ) -> Result<LoopDevice, Status> {
        check_directory(staging)?;
        loop_device::check_support().map_err(|error| self.status(&error))?;
        let is_new = !self.exists();
        let staged = self.begin(staging).and_then(|mut record| {
            let Staged { row, bytes } = mount(&self.mount)?;
            let device = self.provide(&mut record, row.dev, is_read_only)?;
            // A pod must be able to start on full disks. If the claim was expanded, kubelet retries and reports that.
            if let Err(error) = self.grow(bytes) {
                tracing::warn!(error = error.message(), "a block device is smaller than its volume");
            }
            Ok(device)
        });
        // Kubelet does not unstage a volume whose stage has failed.
        if staged.is_err()
            && is_new
            && let Err(error) = self.release()
        {
            tracing::warn!(error = error.message(), "cannot undo a failed stage; retrying in the background");
        }
        staged
    }

    /// Creates the directories and the record, if needed.
    fn begin(&self, staging: &KubeletPath<'_>) -> Result<Record, Status> {
        if self.live_mount()?.is_none() {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.mount.path);
            made.map_err(|error| failed("create", &self.mount.path, &error))?;
        }
        let mut record = self.record()?.unwrap_or_else(|| Record::new(Default::default()));
        if record.staging != staging.path {
            record.staging.clone_from(&staging.path);
            self.save(&record)?;
        }
        Ok(record)
    }

    /// Finds or attaches a device on the mount with the device number `mount`.
    fn provide(&self, record: &mut Record, mount: (u32, u32), read_only: bool) -> Result<LoopDevice, Status> {
        let status = |error: LoopError| self.status(&error);
        for entry in
            record.devices.iter().filter(|entry| (entry.mount, entry.read_only) == (mount, read_only))
        {
            let device = entry.device();
            match apart(|| device.prepare())? {
                Err(LoopError::Gone(_)) => {}
                prepared => return prepared.map(|()| device).map_err(status),
            }
        }
        for _ in 0..loop_device::ATTEMPTS {
            let device = LoopDevice::choose().map_err(status)?;
            record.devices.push(Entry { number: device.number, tag: device.tag, mount, read_only });
            self.save(record)?;
            let file = self.file();
            let Err(error) = apart(|| device.attach(&file, read_only))? else {
                tracing::info!(volume = %self.handle, device = device.name(), read_only, "attached");
                return Ok(device);
            };
            if matches!(error, LoopError::Taken(_) | LoopError::BackingFile(_)) {
                record.devices.pop();
                self.save(record)?;
            }
            match error {
                LoopError::Taken(_) => {}
                LoopError::BackingFile(error)
                    if error.kind() == io::ErrorKind::ReadOnlyFilesystem && !read_only =>
                {
                    return self.provide(record, mount, true);
                }
                error => return Err(status(error)),
            }
        }
        Err(status(LoopError::NoNumber))
    }

    /// Removes the volume's devices, its mount and its directory. Idempotent, and needs no free space.
    ///
    /// # Errors
    /// FAILED_PRECONDITION while a pod has a device. UNAVAILABLE while anything else has one open.
    pub fn release(&self) -> Result<(), Status> {
        if !self.exists() {
            return Ok(());
        }
        if let Some(user) = self.users(&self.attached()?)?.first() {
            return Err(Status::failed_precondition(format!(
                "volume {} is still published on {}; unpublish it first",
                self.handle,
                user.dir.display()
            )));
        }
        let mut record = self.record()?;
        record.iter_mut().for_each(|record| self.abandon(record));
        let devices = record.into_iter().flat_map(|record| record.devices);
        let detached: Vec<_> = devices.map(|entry| self.detach(entry, CLOSED_WITHIN)).collect();
        detached.into_iter().collect::<Result<(), Status>>()?;
        table::take_away(&self.mount.path)?;
        // Removing the mount point also unmounts its copies in other mount namespaces.
        let removed = self.mount.remove().and_then(|()| Record::remove(&self.dir.path));
        removed.and_then(|()| self.dir.remove()).map_err(|error| failed("remove", &self.dir.path, &error))
    }

    /// Leaves the release of the volume to [`BlockVolume::tidy`], unless it is staged again. A kubelet that restarts forgets the
    /// volumes of deleted pods, and never repeats their failed calls.
    fn abandon(&self, record: &mut Record) {
        if !record.staging.as_os_str().is_empty() {
            record.staging.clear();
            // A release must also work on a full disk.
            if let Err(error) = self.save(record) {
                tracing::warn!(
                    error = error.message(),
                    "cannot record that a block volume is no longer needed"
                );
            }
        }
    }

    /// The target on which `row` has one of these devices, if kubelet has removed its pod. Kubelet does that without an unpublish
    /// if it restarts while that call is failing.
    fn orphaned_target(&self, row: &Row, devices: &[Entry]) -> Option<KubeletPath<'_>> {
        devices.iter().find(|entry| entry.is_source_of(row))?;
        let below = row.dir.strip_prefix(self.kubelet.join(TARGETS.into()).path).ok()?;
        let pod = self.kubelet.join(Path::new("pods").join(below.iter().nth(1)?));
        matches!(pod.path.try_exists(), Ok(false)).then(|| self.kubelet.join(Path::new(TARGETS).join(below)))
    }

    /// Unpublishes the targets of removed pods, and abandons the volume if they were its last users.
    fn unpublish_orphans(&self, record: &mut Record) -> Result<(), Status> {
        let users = self.users(&record.devices)?;
        let orphans: Vec<_> =
            users.iter().filter_map(|row| self.orphaned_target(row, &record.devices)).collect();
        if !orphans.is_empty() && orphans.len() == users.len() {
            self.abandon(record);
        }
        for target in orphans {
            tracing::warn!(volume = %self.handle, path = %target.path.display(), "unpublishing for a pod that is gone");
            self.unpublish(&target)?;
        }
        Ok(())
    }

    fn detach(&self, entry: Entry, patience: Duration) -> Result<(), Status> {
        apart(|| entry.device().detach(patience))?.map_err(|error| self.status(&error))
    }

    /// Whether [`BlockVolume::tidy`] may have work to do. `mounts` is the mount table. Needs no turn.
    pub fn is_untidy(&self, mounts: &[Row]) -> bool {
        let mount = mounts.iter().rfind(|row| row.dir == self.mount.path).map(|row| row.dev);
        match (Record::read(&self.dir.path), mount) {
            (_, None) => true,
            (Ok(Some(record)), Some(mount)) => {
                is_abandoned(&record)
                    || record.devices.iter().any(|entry| entry.mount != mount)
                    || mounts.iter().any(|row| self.orphaned_target(row, &record.devices).is_some())
            }
            _ => false,
        }
    }

    /// Detaches the unused devices of former mounts. Releases the volume if nothing is left of it, as after a reboot, or if
    /// kubelet will not unstage it.
    pub fn tidy(&self) -> Result<(), Status> {
        let mount = self.live_mount()?;
        let Some(mut record) = self.record()? else {
            return if mount.is_none() { self.release() } else { Ok(()) };
        };
        self.unpublish_orphans(&mut record)?;
        let (attached, is_abandoned) = (self.attached()?, is_abandoned(&record));
        let mut kept = Vec::new();
        for entry in record.devices.iter().copied() {
            let is_needed = Some(entry.mount) == mount && !is_abandoned
                || attached.contains(&entry) && !self.users(&[entry])?.is_empty();
            if is_needed || self.detach(entry, Duration::ZERO).is_err() {
                kept.push(entry);
            }
        }
        if kept != record.devices {
            record.devices = kept;
            self.save(&record)?;
        }
        if (is_abandoned || mount.is_none()) && record.devices.is_empty() {
            self.release()?;
            tracing::info!(volume = %self.handle, "released a block volume that was no longer staged");
        }
        Ok(())
    }
}

fn is_abandoned(record: &Record) -> bool {
    record.staging.as_os_str().is_empty() || matches!(record.staging.try_exists(), Ok(false))
}
