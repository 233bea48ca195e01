//! Expansion: growing a volume's file and its devices to the volume's size.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FallocateFlags, OFlags, StatxFlags};
use tonic::Status;
use types::ByteSize;
use types::block::{SECTOR, device_size};

use super::record::Entry;
use super::{BlockVolume, apart};

impl BlockVolume<'_> {
    /// Whether a device is too small for a volume of `bytes`. Never blocks, and needs no turn.
    pub fn is_smaller_than(&self, bytes: u64) -> Result<bool, Status> {
        Ok(!self.too_small(bytes)?.is_empty())
    }

    fn too_small(&self, bytes: u64) -> Result<Vec<Entry>, Status> {
        let mut devices = Vec::new();
        for entry in self.current()? {
            if entry.device().size().map_err(|error| self.status(&error))? < device_size(bytes) {
                devices.push(entry);
            }
        }
        Ok(devices)
    }

    /// Makes every device large enough for a volume of `bytes`. Touches the file only if one is not.
    pub fn grow(&self, bytes: u64) -> Result<(), Status> {
        let (devices, size) = (self.too_small(bytes)?, device_size(bytes));
        if devices.is_empty() {
            return Ok(());
        }
        let context = format!("cannot grow block volume {} to {}", self.handle, ByteSize(size));
        let file = self.file();
        apart(|| grow_file(&file, size))?.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => {
                Status::resource_exhausted(format!("{context}: the disks are full; add disks or delete data"))
            }
            _ => Status::internal(format!("{context}: {error}")),
        })?;
        for entry in devices {
            apart(|| entry.device().refresh_size())?.map_err(|error| self.status(&error))?;
        }
        if self.is_smaller_than(bytes)? {
            return Err(Status::unavailable(format!(
                "{context}: the kernel still has the old size; try again"
            )));
        }
        tracing::info!(volume = %self.handle, size, "grew a block volume");
        Ok(())
    }
}

/// Grows the file to at least `size`, and leaves its size in the kernel's cache, from which a loop device takes it.
fn grow_file(path: &Path, size: u64) -> io::Result<()> {
    let flags = AtFlags::STATX_FORCE_SYNC | AtFlags::SYMLINK_NOFOLLOW;
    let present = || rustix::fs::statx(CWD, path, flags, StatxFlags::SIZE).map(|found| found.stx_size);
    if present()? < size {
        let flags = (OFlags::DIRECT | OFlags::NOFOLLOW).bits() as i32;
        let file = File::options().write(true).custom_flags(flags).open(path)?;
        // Unlike a truncation, this cannot shrink the file if another node has grown it further.
        rustix::fs::fallocate(&file, FallocateFlags::empty(), size - SECTOR, SECTOR)?;
        // Kubernetes reports the new size next, so it must survive a power cut.
        file.sync_all()?;
        present()?;
    }
    Ok(())
}
