//! The Kubernetes binaries for the lab: prebuilt from conda-forge if `micromamba` is installed, otherwise built with Go.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::conda::prebuilt;
use crate::go_tools::Module;

/// The newest Kubernetes that conda-forge has. It is older than the version in `e2e/tools`, so both get tested.
const KUBERNETES: &str = "1.34.3";
const ETCD: &str = "3.4.16";
const HELM: &str = "4.2.0";

/// Returns a directory with the control plane, the node binaries, `kubectl`, etcd and the CSI sidecars.
pub fn binaries(from_source: bool) -> anyhow::Result<PathBuf> {
    if from_source {
        return Module::Cluster.build();
    }
    let version = std::env::var("HOLDFAST_KUBERNETES").unwrap_or_else(|_| KUBERNETES.to_owned());
    let mut packages =
        ["server", "node", "client"].map(|part| format!("kubernetes-{part}={version}")).to_vec();
    packages.push(format!("etcd={ETCD}"));
    let Some(binaries) = prebuilt(&format!("kubernetes-{version}-{ETCD}"), &packages)? else {
        return Module::Cluster.build();
    };
    // No package has the sidecars.
    for sidecar in fs::read_dir(Module::Sidecars.build()?).context("list the CSI sidecars")? {
        let sidecar = sidecar?;
        install(&sidecar.path(), &binaries.join(sidecar.file_name())).context("copy a CSI sidecar")?;
    }
    Ok(binaries)
}

/// Copies a file unless its copy is up to date. The copy appears atomically, because another lab may be starting.
fn install(from: &Path, to: &Path) -> std::io::Result<()> {
    let modified = fs::metadata(from)?.modified()?;
    if fs::metadata(to).and_then(|copy| copy.modified()).is_ok_and(|copied| copied == modified) {
        return Ok(());
    }
    let partial = to.with_extension(format!("partial-{}", std::process::id()));
    fs::copy(from, &partial)?;
    fs::File::open(&partial)?.set_modified(modified)?;
    fs::rename(partial, to)
}

/// Returns the path of `helm`.
pub fn helm() -> anyhow::Result<PathBuf> {
    let prebuilt = prebuilt(&format!("helm-{HELM}"), &[format!("kubernetes-helm={HELM}")])?;
    Ok(prebuilt.map_or_else(|| Module::Helm.build(), Ok)?.join("helm"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::time::SystemTime;

    use super::{fs, install};

    #[test]
    fn a_sidecar_is_copied_only_when_it_has_changed() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (from, to) = (dir.path().join("built"), dir.path().join("cached"));
        fs::write(&from, "old")?;
        fs::File::open(&from)?.set_modified(SystemTime::UNIX_EPOCH)?;
        install(&from, &to)?;
        let first = fs::metadata(&to)?.ino();
        install(&from, &to)?;
        assert_eq!(fs::metadata(&to)?.ino(), first);
        fs::write(&from, "new")?;
        install(&from, &to)?;
        assert_eq!(fs::read_to_string(&to)?, "new");
        Ok(())
    }
}
