//! Programs from conda-forge, which `micromamba` installs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;

use crate::{go_tools, shell};

const MINIO: &str = "2025.01.20.14.49.07";

/// Returns the path of `minio`.
pub fn minio() -> anyhow::Result<PathBuf> {
    let binaries = prebuilt(&format!("minio-{MINIO}"), &[format!("minio-server={MINIO}")])?;
    Ok(binaries.context("cannot install MinIO from conda-forge; this test needs micromamba")?.join("minio"))
}

/// Installs packages into the cache once, and returns the directory of their binaries, or `None` if they are unavailable.
pub(crate) fn prebuilt(name: &str, packages: &[String]) -> anyhow::Result<Option<PathBuf>> {
    let prefix = go_tools::cache()?.join(name);
    let complete = prefix.join("complete");
    if !complete.exists() {
        if shell::output(Command::new("micromamba").arg("--version")).is_err() {
            return Ok(None);
        }
        println!("== installing {} into {}", packages.join(" "), prefix.display());
        if prefix.exists() {
            fs::remove_dir_all(&prefix).context("remove an interrupted installation")?;
        }
        let mut create = Command::new("micromamba");
        create.args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "--channel",
            "conda-forge",
            "--prefix",
        ]);
        if let Err(error) = shell::read(create.arg(&prefix).args(packages)) {
            println!("the installation has failed: {error:#}");
            return Ok(None);
        }
        fs::write(&complete, "").context("mark the installation as complete")?;
    }
    Ok(Some(prefix.join("bin")))
}
