//! Builds the `holdfast` binary.

use anyhow::ensure;

use crate::turn::{self, Need};
use crate::{pin, shell, tree};

/// Builds the release binary and the kubectl plugin beside it, unless [`tree::BINARY_VARIABLE`] names another binary to use.
pub fn release() -> anyhow::Result<()> {
    if std::env::var_os(tree::BINARY_VARIABLE).is_none() {
        println!("== building {}", tree::holdfast().display());
        shell::run(shell::cargo().args([
            "build",
            "--release",
            "--quiet",
            "--package",
            "holdfast",
            "--package",
            "plugin",
        ]))?;
    }
    ensure!(tree::holdfast().is_file(), "{} does not exist", tree::holdfast().display());
    Ok(())
}

/// Like [`release`]. From now on, [`tree::holdfast`] is this build for this process, whatever is built later.
pub fn pinned_release() -> anyhow::Result<()> {
    if std::env::var_os(tree::BINARY_VARIABLE).is_some() {
        return release();
    }
    let _turn = turn::take(Need::Build, "the release build")?;
    release()?;
    let pinned = pin::program(&tree::holdfast())?;
    tree::PINNED_RELEASE.get_or_init(|| pinned);
    Ok(())
}
