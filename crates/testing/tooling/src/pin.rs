//! Keeps programs as they were built, for as long as this process runs.
//!
//! Any later build may remove a program and write it anew, even if nothing has changed. Tests therefore run a hard link to
//! it, `pinned/PID/NAME` in its directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use parking_lot::Mutex;

/// This process's directories of links.
static DIRECTORIES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Returns a path that keeps the content which `program` had at the first call. Make that call during the build's turn.
pub fn program(program: &Path) -> anyhow::Result<PathBuf> {
    keep(program, |pinned| fs::hard_link(program, pinned).or_else(|_| fs::copy(program, pinned).map(drop)))
}

/// Like [`program`], for the running program. `cargo run` may be replacing its file, because it takes no turn.
pub fn this_program(program: &Path) -> anyhow::Result<PathBuf> {
    keep(program, |pinned| fs::copy("/proc/self/exe", pinned).map(drop))
}

fn keep(program: &Path, create: impl FnOnce(&Path) -> std::io::Result<()>) -> anyhow::Result<PathBuf> {
    let all = std::path::absolute(program)?.with_file_name("pinned");
    let own = all.join(std::process::id().to_string());
    let mut directories = DIRECTORIES.lock();
    if directories.insert(own.clone()) {
        // Removes what dead processes have left, including one that had our ID.
        for left in fs::read_dir(&all).into_iter().flatten().flatten() {
            if left.path() == own || !Path::new("/proc").join(left.file_name()).exists() {
                let _ = fs::remove_dir_all(left.path());
            }
        }
        fs::create_dir_all(&own).with_context(|| format!("create {}", own.display()))?;
    }
    let pinned = own.join(program.file_name().context("a program has no name")?);
    if !pinned.exists() {
        create(&pinned).with_context(|| format!("keep {} as {}", program.display(), pinned.display()))?;
    }
    Ok(pinned)
}

/// Removes this process's links.
pub fn remove_all() {
    for directory in std::mem::take(&mut *DIRECTORIES.lock()) {
        let _ = fs::remove_dir_all(directory);
    }
}

#[cfg(test)]
mod tests {
    use super::{fs, program};

    #[test]
    fn a_pinned_program_outlasts_the_next_build() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (built, of_dead) = (dir.path().join("holdfast"), dir.path().join("pinned/99999999"));
        fs::create_dir_all(&of_dead)?;
        fs::write(&built, "first")?;
        let pinned = program(&built)?;
        fs::remove_file(&built)?;
        fs::write(&built, "half of the sec")?;
        assert_eq!(program(&built)?, pinned);
        assert_eq!(fs::read_to_string(pinned)?, "first");
        assert!(!of_dead.exists());
        Ok(())
    }
}
