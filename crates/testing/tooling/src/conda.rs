//! Programs from conda-forge, which `micromamba` installs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, bail};

use crate::{go_tools, setup, shell};

const COSIGN: &str = "3.0.4";
const MDBOOK: &str = "0.5.2";
const MDBOOK_MERMAID: &str = "0.17.0";
const MINIO: &str = "2025.01.20.14.49.07";
const VAULT: &str = "2.0.1";

/// The version of [`prometheus`].
pub const PROMETHEUS: &str = "2.34.0";

/// Returns the path of `minio`.
pub fn minio() -> anyhow::Result<PathBuf> {
    program("minio", "minio-server", MINIO)
}

/// Returns the path of `vault`.
pub fn vault() -> anyhow::Result<PathBuf> {
    program("vault", "vault", VAULT)
}

/// Returns the path of `cosign`.
pub fn cosign() -> anyhow::Result<PathBuf> {
    program("cosign", "cosign", COSIGN).context("cannot find cosign: install cosign 3, or micromamba")
}

/// Returns the path of a `prometheus` that discovers targets in Kubernetes, which Debian leaves out.
pub fn prometheus() -> anyhow::Result<PathBuf> {
    program("prometheus", "prometheus", PROMETHEUS)
}

/// Returns the directory of `mdbook` and `mdbook-mermaid`, or `None` if micromamba cannot install them.
pub fn mdbook() -> anyhow::Result<Option<PathBuf>> {
    let packages = [format!("mdbook={MDBOOK}"), format!("mdbook-mermaid={MDBOOK_MERMAID}")];
    prebuilt(&format!("mdbook-{MDBOOK}-mermaid-{MDBOOK_MERMAID}"), &packages)
}

fn program(name: &str, package: &str, version: &str) -> anyhow::Result<PathBuf> {
    if let Some(binaries) = prebuilt(&format!("{name}-{version}"), &[format!("{package}={version}")])? {
        return Ok(binaries.join(name));
    }
    setup::require("micromamba")?;
    bail!("cannot install {package} from conda-forge")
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
