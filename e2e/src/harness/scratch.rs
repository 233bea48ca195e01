//! Directories for the files of tests, on a real disk.

use std::path::{Path, PathBuf};

use anyhow::Context;
use tooling::tree;

use super::served;

/// Returns an empty directory with this name, after removing what an earlier run left there.
pub fn empty(name: &str) -> anyhow::Result<PathBuf> {
    let directory = tree::scratch()?.join(name);
    remove(&directory)?;
    std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    Ok(directory)
}

/// Removes a directory together with the mounts in it and the Holdfast processes that use it.
pub fn remove(directory: &Path) -> anyhow::Result<()> {
    served::clear_all(directory)?;
    if directory.exists() {
        std::fs::remove_dir_all(directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    Ok(())
}
