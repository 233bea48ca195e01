//! Directories for the files of tests, on a real disk.

use std::path::{Path, PathBuf};

use anyhow::Context;
use rustix::process::Signal;
use tooling::tree;

use super::{cluster, served};

/// Returns an empty directory with this name, after removing what an earlier run left there.
pub fn empty(name: &str) -> anyhow::Result<PathBuf> {
    let directory = tree::scratch()?.join(name);
    remove(&directory)?;
    std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    Ok(directory)
}

/// Stops the Holdfast processes and simulated disks that use a directory, and unmounts everything in it.
pub fn stop_users(directory: &Path) -> anyhow::Result<()> {
    for process in served::below(directory) {
        process.signal(Signal::KILL);
    }
    // Before the mounts are aborted, so that each disk can detach its loop device.
    cluster::end_disks(directory);
    served::clear_all(directory)
}

/// Removes a directory together with the mounts in it and the Holdfast processes that use it.
pub fn remove(directory: &Path) -> anyhow::Result<()> {
    stop_users(directory)?;
    if directory.exists() {
        std::fs::remove_dir_all(directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    Ok(())
}
