//! Builds the `holdfast` binary.

use anyhow::ensure;

use crate::{shell, tree};

/// Builds the release binary, unless [`tree::BINARY_VARIABLE`] names another binary to use.
pub fn release() -> anyhow::Result<()> {
    if std::env::var_os(tree::BINARY_VARIABLE).is_none() {
        println!("== building {}", tree::holdfast().display());
        shell::run(shell::cargo().args(["build", "--release", "--quiet", "--package", "holdfast"]))?;
    }
    ensure!(tree::holdfast().is_file(), "{} does not exist", tree::holdfast().display());
    Ok(())
}
