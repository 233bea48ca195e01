//! Finds out whether a path is stored in memory, where `fsync` succeeds although a reboot erases everything.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use rustix::fs::{major, minor, statfs};

/// Filesystem types of linux/magic.h.
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58f6;
const OVERLAY: u32 = 0x794c_7630;

/// The largest page size. It is the block size of filesystems in memory.
const PAGE_MAX: u32 = 64 << 10;

/// Whether a file, directory or block device is in memory, or would be if it were created. `false` if that is unknown.
pub fn is_volatile(path: &Path) -> bool {
    let Ok(path) = std::path::absolute(path) else { return false };
    path.ancestors().find(|part| part.exists()).is_some_and(|there| examine(there).unwrap_or(false))
}

fn examine(path: &Path) -> io::Result<bool> {
    let found = fs::metadata(path)?;
    if found.file_type().is_block_device() {
        return is_ram_disk(found.rdev());
    }
    let filesystem = statfs(path)?;
    match filesystem.f_type as u32 {
        TMPFS | RAMFS => Ok(true),
        // A container cannot reach the upper layer, but statfs and FIEMAP are passed on to it. Of the usual upper layers on
        // disks, only ZFS lacks FIEMAP, and it reports larger blocks.
        OVERLAY if filesystem.f_bsize as u32 <= PAGE_MAX => {
            let dir = if found.is_dir() { path } else { path.parent().unwrap_or(path) };
            let name = dir.join(format!(".holdfast-probe-{}", std::process::id()));
            let probe = File::create_new(&name)?;
            fs::remove_file(&name)?;
            Ok(crate::room::lacks_extents(&probe))
        }
        _ => is_ram_disk(found.dev()),
    }
}

fn is_ram_disk(device: u64) -> io::Result<bool> {
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device)))?;
    let name = link.file_name().unwrap_or_default().to_string_lossy();
    Ok(name.starts_with("ram") || name.starts_with("zram"))
}
