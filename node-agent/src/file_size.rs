//! Warns when the default disk file is nearly full, although its filesystem has room for a larger one.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::filesystems;
use status::disk_file;
use status::problem::Problem;
use store::{FragmentStore, Store};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::keep_free::DEFAULT_PERCENT;
use crate::plan::CAPACITY_DEFAULT_MIN;

const INTERVAL: Duration = Duration::from_secs(5);

/// A disk is nearly full below this share of free space, as in `doctor`.
const FREE_PERCENT_LOW: u64 = 20;

/// A file with a fixed size never shrinks, so the suggestion leaves this much more of the filesystem than a growing file does.
const MARGIN_PERCENT: u8 = 5;

/// The task that watches one disk file. Dropping it ends the task.
#[derive(Debug)]
pub(crate) struct Watch(JoinHandle<()>);

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A disk file and its filesystem, in bytes.
#[derive(Clone, Copy)]
struct Sizes {
    length: u64,
    /// The part of `length` that takes space on the filesystem.
    allocated: u64,
    filesystem: u64,
    available: u64,
}

impl Sizes {
    fn read(path: &Path) -> Option<Sizes> {
        let (file, filesystem) = (std::fs::metadata(path).ok()?, rustix::fs::statvfs(path).ok()?);
        Some(Sizes {
            length: file.len(),
            allocated: file.len().min(file.blocks() * 512),
            filesystem: filesystem.f_blocks.saturating_mul(filesystem.f_frsize),
            available: filesystem.f_bavail.saturating_mul(filesystem.f_frsize),
        })
    }

    /// The size in GiB that the filesystem has room for, unless that gains less than a quarter. A file below the smallest default
    /// size was made that small on purpose.
    fn larger_gib(self, keep_free_percent: u8) -> Option<u64> {
        let percent = keep_free_percent.max(DEFAULT_PERCENT).saturating_add(MARGIN_PERCENT);
        let left = (self.filesystem / 100 * u64::from(percent)).max(2 * device::KEPT_FREE);
        let gib = (self.allocated + self.available).saturating_sub(left) >> 30;
        (self.length >= CAPACITY_DEFAULT_MIN.0 && gib << 30 >= self.length + self.length / 4).then_some(gib)
    }
}

/// Starts to watch a disk file that was opened without a capacity.
pub(crate) fn watch(path: PathBuf, store: Store, keep_free_percent: u8) -> Watch {
    Watch(tokio::spawn(async move {
        let mut reported: Option<Problem> = None;
        loop {
            let (space, file) = (store.grown_space(), path.clone());
            let room = match space.free < space.total / 100 * FREE_PERCENT_LOW {
                true => spawn_blocking(move || Sizes::read(&file)?.larger_gib(keep_free_percent))
                    .await
                    .ok()
                    .flatten(),
                false => None,
            };
            // Each new size is logged, so the last one stays for as long as it fits.
            let last = reported.as_ref().and_then(disk_file::suggested_gib);
            let gib = room.map(|room| room.min(last.unwrap_or(room)));
            if gib != last {
                reported.iter().for_each(|problem| filesystems::set(problem, false));
                reported =
                    gib.map(|gib| disk_file::problem(&format!("the disk file {}", path.display()), gib));
                reported.iter().for_each(|problem| filesystems::set(problem, true));
            }
            clock::sleep_aligned(INTERVAL).await;
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::Sizes;

    #[test]
    fn a_larger_file_is_suggested_only_if_the_filesystem_keeps_its_share() {
        let half =
            Sizes { length: 500 << 30, allocated: 450 << 30, filesystem: 1000 << 30, available: 550 << 30 };
        assert_eq!(
            [0, 15, 25, 40].map(|percent| half.larger_gib(percent)),
            [Some(800), Some(800), Some(700), None]
        );
        assert_eq!(Sizes { available: 300 << 30, ..half }.larger_gib(15), None, "other files take the room");
        assert_eq!(Sizes { length: 256 << 20, allocated: 256 << 20, ..half }.larger_gib(15), None);
    }
}
