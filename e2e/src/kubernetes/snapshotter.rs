//! Adds the snapshot APIs to a lab for the duration of a check. Other checks run without them and without their images.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tooling::go_tools::Module;

use super::cluster::Cluster;
use super::lab::Lab;
use super::{images, release};

/// The module whose directory `config/crd` has the CRDs.
const CLIENT: &str = "github.com/kubernetes-csi/external-snapshotter/client/v8";

/// The name of each image, and its program.
const IMAGES: [(&str, &str); 2] = [
    ("registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1", "csi-snapshotter"),
    ("holdfast.test/snapshot-controller:1", "snapshot-controller"),
];

const CONTROLLER: &str = include_str!("snapshotter.yaml");

const READY_MAX: Duration = Duration::from_secs(60);

/// Installs the CRDs and snapshot-controller, upgrades the release so that it finds them, and runs `check`.
///
/// They are removed again if the check passes. After a failure they stay, because the remaining snapshots have finalizers.
pub fn with(cluster: &Cluster, lab: &Lab, check: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let tools = Module::Snapshotter.build()?;
    for (name, program) in IMAGES {
        let archive = images::write_program(&lab.images(), &tools, name, program)?;
        lab.import(&archive)?;
        std::fs::remove_file(&archive).context("remove the image archive")?;
    }
    let crds = kustomization(&Module::Snapshotter.source_of(CLIENT)?);
    cluster.ask(&["apply", "--server-side", &crds])?;
    cluster
        .wait(READY_MAX, &["wait", "--for=condition=Established", "customresourcedefinitions", "--all"])?;
    cluster.feed(&["apply", "--filename=-"], CONTROLLER.as_bytes())?;
    upgrade(cluster, "auto")?;
    cluster.wait(
        READY_MAX,
        &["wait", "--for=condition=Ready", "--namespace=kube-system", "pod/snapshot-controller"],
    )?;
    check()?;
    // Helm can remove the classes only while their API is served.
    upgrade(cluster, "false")?;
    cluster.feed(&["delete", "--filename=-"], CONTROLLER.as_bytes())?;
    cluster.ask(&["delete", &crds]).map(drop)
}

fn kustomization(client: &Path) -> String {
    format!("--kustomize={}", client.join("config/crd").display())
}

fn upgrade(cluster: &Cluster, enabled: &str) -> anyhow::Result<()> {
    release::upgrade(cluster, &["--reuse-values", &format!("--set=snapshots.enabled={enabled}")])?;
    release::wait_ready(cluster)
}
