//! A small filesystem below a data directory, which another program fills.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use rustix::fs::FallocateFlags;
use tooling::shell;

/// The file of the other program.
pub const FILLER: &str = "filler";

/// Mounts a new ext4 of `bytes` on `scratch/disk`; the caller detaches it.
pub fn mount(scratch: &Path, bytes: u64) -> anyhow::Result<PathBuf> {
    let (image, mount) = (scratch.join("image"), scratch.join("disk"));
    File::create(&image).context("make an image")?.set_len(bytes).context("size it")?;
    fs::create_dir(&mount).context("make a folder")?;
    shell::read(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
    shell::read(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount))?;
    Ok(mount)
}

/// What a filesystem has free, in bytes.
pub fn free(folder: &Path) -> anyhow::Result<u64> {
    let stat = rustix::fs::statvfs(folder).context("see what is free")?;
    Ok(stat.f_bavail * stat.f_frsize)
}

/// Takes every byte of the filesystem but so many.
pub fn fill(folder: &Path, but: u64) -> anyhow::Result<()> {
    let filler = File::create(folder.join(FILLER)).context("make the filler")?;
    let mut at = 0;
    // The filler's own metadata needs space too: ask for less until nothing is left to ask for.
    let mut piece = free(folder)?.saturating_sub(but);
    while piece >= 4096 {
        match rustix::fs::fallocate(&filler, FallocateFlags::empty(), at, piece) {
            Ok(()) if but > 0 => return Ok(()),
            Ok(()) => at += piece,
            Err(rustix::io::Errno::NOSPC) => piece /= 2,
            Err(error) => return Err(error).context("take the space"),
        }
    }
    Ok(())
}
