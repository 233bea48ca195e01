//! `cargo xtask docs`: rewrites the files that are generated from the source.
//!
//! Each generator is a test named `generated_*` in the crate that owns the source. It fails if its file is out of date, and
//! rewrites the file if `HOLDFAST_UPDATE` is set.

use tooling::shell;

use crate::dev_build;

/// The packages that contain generators.
const PACKAGES: [&str; 2] = ["k8s-api", "holdfast"];

/// Runs the generators.
pub fn run() -> anyhow::Result<()> {
    for program in dev_build::tests(&PACKAGES)? {
        shell::read(program.command().env("HOLDFAST_UPDATE", "1").arg("generated_"))?;
    }
    Ok(())
}
