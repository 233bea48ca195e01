//! A bad sector in an existing disk file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use rustix::mount::UnmountFlags;

use super::image::{BLOCK, Image};
use super::image_file::ImageFile;

/// Covers a file with one that has the same bytes, and fails the reads of one block. Writes that were not flushed are lost when
/// it is dropped. No process may have the file open at either time.
pub struct BadSector {
    file: ImageFile,
    covered: PathBuf,
}

impl BadSector {
    /// Spoils the block of `path` that has the byte `at`. The directory `serving` is created.
    pub fn cover(path: &Path, at: u64, serving: &Path) -> anyhow::Result<BadSector> {
        let stable = File::options().read(true).write(true).open(path).context("open the disk file")?;
        let len = stable.metadata()?.len();
        fs::create_dir_all(serving).context("make a folder")?;
        let file = ImageFile::serve(Image::new(stable, len)?, serving)?;
        file.set_unreadable(at / BLOCK * BLOCK..(at / BLOCK + 1) * BLOCK);
        rustix::mount::mount_bind(file.path(), path).context("cover the disk file")?;
        Ok(BadSector { file, covered: path.to_owned() })
    }

    /// Ends the errors, and returns how many reads have failed.
    pub fn recover(&self) -> u64 {
        self.file.set_unreadable(0..0)
    }
}

impl Drop for BadSector {
    fn drop(&mut self) {
        // The end of the mount namespace removes it too.
        let _ = rustix::mount::unmount(&self.covered, UnmountFlags::DETACH);
    }
}
