//! Stops a backup that would fill the filesystem of the metadata.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use types::ByteSize;

use crate::folder::Folder;
use crate::{Filesystem, FreeSpace};

/// What a manual backup leaves free: more than the metadata needs to be writable.
const MANUAL_RESERVE: u64 = 256 << 20;

/// What scheduled backups leave free, in addition to the size of the metadata.
pub(crate) const SCHEDULED_RESERVE: u64 = 1 << 30;

/// Subvolumes and datasets of one pool have different device numbers. They show the same free space, apart from what was written
/// between the two measurements.
const SAME_POOL_WITHIN: u64 = 1 << 20;

/// The space that a backup must leave to the metadata.
pub struct Headroom {
    data: PathBuf,
    /// `None` if the backup uses other space than the metadata.
    reserve: Option<u64>,
    free: Arc<dyn FreeSpace>,
}

impl Headroom {
    /// For a manual backup of the data directory `data` into the directory `dir`.
    pub fn for_manual_backup(data: &Path, dir: &Path) -> io::Result<Headroom> {
        Headroom::new(data, dir, Arc::new(Filesystem), || MANUAL_RESERVE)
    }

    /// For a scheduled backup. These stay, so they leave room for a second copy of the rows, which a compaction or a Raft
    /// snapshot needs.
    pub(crate) fn for_schedule(data: &Path, dir: &Path, free: Arc<dyn FreeSpace>) -> io::Result<Headroom> {
        Headroom::new(data, dir, free, || SCHEDULED_RESERVE + bytes_below(&Folder::of(data).path))
    }

    fn new(
        data: &Path,
        dir: &Path,
        free: Arc<dyn FreeSpace>,
        reserve: impl FnOnce() -> u64,
    ) -> io::Result<Headroom> {
        let is_shared = fs::metadata(dir)?.dev() == fs::metadata(data)?.dev()
            || free.free(dir)?.abs_diff(free.free(data)?) < SAME_POOL_WITHIN;
        Ok(Headroom { data: data.to_path_buf(), reserve: is_shared.then(reserve), free })
    }

    /// Fails if the backup may not write this many more bytes.
    pub fn check(&self, bytes: usize) -> io::Result<()> {
        match self.reserve {
            Some(reserve) if self.free.free(&self.data)? < reserve + bytes as u64 => {
                Err(io::Error::other(format!(
                    "it would leave less than {} free for the metadata; free up space, keep fewer backups, or use \
                     another filesystem",
                    ByteSize(reserve)
                )))
            }
            _ => Ok(()),
        }
    }
}

/// The size of the files below a directory. They may be deleted meanwhile, so errors count as 0.
pub(crate) fn bytes_below(dir: &Path) -> u64 {
    let bytes_of = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes_of).sum()
}
