//! The Kubernetes binaries for the lab: prebuilt from conda-forge if `micromamba` is installed, otherwise built with Go.

use std::path::PathBuf;

use crate::conda::prebuilt;
use crate::go_tools::Module;

/// The newest Kubernetes that conda-forge has. It is older than the version in `e2e/tools`, so both get tested.
const KUBERNETES: &str = "1.34.3";
const ETCD: &str = "3.4.16";
const HELM: &str = "4.2.0";

/// Returns a directory with the control plane, the node binaries, `kubectl` and etcd.
pub fn binaries(from_source: bool) -> anyhow::Result<PathBuf> {
    if from_source {
        return Module::Cluster.build();
    }
    let version = std::env::var("HOLDFAST_KUBERNETES").unwrap_or_else(|_| KUBERNETES.to_owned());
    let mut packages =
        ["server", "node", "client"].map(|part| format!("kubernetes-{part}={version}")).to_vec();
    packages.push(format!("etcd={ETCD}"));
    prebuilt(&format!("kubernetes-{version}-{ETCD}"), &packages)?.map_or_else(|| Module::Cluster.build(), Ok)
}

/// Returns the path of `helm`.
pub fn helm() -> anyhow::Result<PathBuf> {
    let prebuilt = prebuilt(&format!("helm-{HELM}"), &[format!("kubernetes-helm={HELM}")])?;
    Ok(prebuilt.map_or_else(|| Module::Helm.build(), Ok)?.join("helm"))
}
