//! Holdfast as a Helm release: installed, upgraded, uninstalled.

use std::time::Duration;

use anyhow::Context;
use tooling::tree;

use super::NAMESPACE;
use super::cluster::Cluster;

const RELEASE: &str = "holdfast";

/// The images being there, all of it takes seconds.
const READY_MAX: Duration = Duration::from_secs(120);

/// Helm waits for the objects that it makes, and for what the chart runs meanwhile.
const HELM_MAX: Duration = Duration::from_secs(180);

/// Installs the chart of the tree, with further words for `helm install`.
pub fn install(cluster: &Cluster, more: &[&str]) -> anyhow::Result<()> {
    let chart = tree::root().join(tree::CHART);
    let chart = chart.to_string_lossy();
    let install = ["install", RELEASE, &chart, "--namespace", NAMESPACE, "--create-namespace"];
    cluster.helm(HELM_MAX, &[&install[..], more].concat(), "").map(drop)
}

/// Upgrades the release to the chart of the tree, with further words for `helm upgrade`.
pub fn upgrade(cluster: &Cluster, more: &[&str]) -> anyhow::Result<()> {
    let chart = tree::root().join(tree::CHART);
    let upgrade = ["upgrade", RELEASE, &chart.to_string_lossy(), "--namespace", NAMESPACE];
    cluster.helm(HELM_MAX, &[&upgrade[..], more].concat(), "").map(drop)
}

/// Upgrades it with these values, as a file of YAML.
pub fn upgrade_with(cluster: &Cluster, values: &str) -> anyhow::Result<()> {
    let chart = tree::root().join(tree::CHART);
    let upgrade = ["upgrade", RELEASE, &chart.to_string_lossy(), "--namespace", NAMESPACE, "--values=-"];
    cluster.helm(HELM_MAX, &upgrade, values).map(drop)
}

/// Installs the chart a second time, under another name and in another namespace.
pub fn install_as(cluster: &Cluster, release: &str, namespace: &str) -> anyhow::Result<()> {
    let chart = tree::root().join(tree::CHART);
    let install =
        ["install", release, &chart.to_string_lossy(), "--namespace", namespace, "--create-namespace"];
    cluster.helm(HELM_MAX, &install, "").map(drop)
}

/// The accounts that are there only while Helm runs a Job, with their rights.
pub fn accounts_of_hooks(cluster: &Cluster) -> anyhow::Result<String> {
    let chart = tree::root().join(tree::CHART);
    let jobs = ["--show-only=templates/apply-crds.yaml", "--show-only=templates/may-uninstall.yaml"];
    let template = ["template", RELEASE, &chart.to_string_lossy(), "--namespace", NAMESPACE];
    let text = cluster.helm(HELM_MAX, &[&template[..], &jobs].concat(), "")?;
    let accounts = text.split("\n---\n").filter(|document| !document.contains("\nkind: Job\n"));
    Ok(accounts.collect::<Vec<_>>().join("\n---\n"))
}

/// Uninstalls the release.
pub fn uninstall(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.helm(HELM_MAX, &["uninstall", RELEASE, "--namespace", NAMESPACE], "").map(drop)
}

/// Waits until a claim would be served on every node.
pub fn wait_ready(cluster: &Cluster) -> anyhow::Result<()> {
    let of_namespace = ["--namespace", NAMESPACE];
    let ready = [&["wait", "clusters.holdfast.io/holdfast", "--for=condition=Ready"], &of_namespace[..]];
    cluster.wait(READY_MAX, &ready.concat()).with_context(|| cluster.explain(NAMESPACE))?;
    for kind in ["deployment", "daemonset/holdfast-csi", "daemonset/holdfast-client"] {
        let rollout = [&["rollout", "status", kind], &of_namespace[..]].concat();
        cluster.wait(READY_MAX, &rollout).with_context(|| cluster.explain(NAMESPACE))?;
    }
    // The operator updates the metadata pods and the agents itself: `rollout status` knows nothing of them.
    let phase = ["wait", "clusters.holdfast.io/holdfast", "--for=jsonpath={.status.phase}=Ready"];
    cluster.wait(READY_MAX, &[&phase, &of_namespace[..]].concat()).with_context(|| cluster.explain(NAMESPACE))
}
