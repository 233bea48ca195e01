//! Invalid Clusters and Volumes.

use anyhow::{Context, bail};
use serde_json::{Value, json};

use super::{BACK_MAX, TOLD_MAX, last_lines};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// The resource that the chart makes.
pub const CLUSTER: &str = "clusters.holdfast.io/holdfast";

/// What nothing of this may change: the resources and all that is made of them, the release, the volumes.
pub fn state(cluster: &Cluster) -> anyhow::Result<String> {
    let kinds =
        "clusters.holdfast.io,volumes.holdfast.io,statefulsets,daemonsets,deployments,services,configmaps";
    let specs = "--output=jsonpath={range .items[*]}{.kind} {.metadata.name} {.spec}{.data}{\"\\n\"}{end}";
    let names = "--output=jsonpath={.items[*].metadata.name}";
    let ours = cluster.ask(&["get", kinds, "--namespace", NAMESPACE, specs])?;
    // A claim that was accepted and then deleted leaves its record in the trash.
    let is_kept = |line: &&str| !line.starts_with("ConfigMap holdfast-deleted-volume-");
    let ours = ours.lines().filter(is_kept).collect::<Vec<_>>().join("\n");
    let releases =
        cluster.ask(&["get", "secrets", "--namespace", NAMESPACE, "--selector=owner=helm", names])?;
    let volumes = cluster.ask(&["get", "persistentvolumes", names])?;
    Ok([ours, releases, volumes].join("\n"))
}

/// Waits until all is so again.
pub fn wait_as_before(cluster: &Cluster, before: &str) -> anyhow::Result<()> {
    let mut now = String::new();
    let is_back = wait::until(BACK_MAX, "was all as before", || {
        now = state(cluster)?;
        Ok(now == before)
    });
    is_back.with_context(|| {
        let other = now.lines().filter(|line| !before.lines().any(|old| old == *line));
        format!("there is: {}", other.collect::<Vec<_>>().join("\n"))
    })
}

/// Applies a resource. It is refused, or its status says what is wrong and what to do.
pub fn apply(cluster: &Cluster, resource: &str, expected: &str) -> anyhow::Result<String> {
    let document = format!("{{apiVersion: holdfast.io/v1alpha1, {}", resource.trim_start_matches('{'));
    let namespace = if resource.contains("namespace: ") { "default" } else { NAMESPACE };
    let apply = ["apply", "--namespace", namespace, "--filename=-"];
    if let Err(refused) = cluster.feed(&apply, document.as_bytes()) {
        return Ok(last_lines(&refused));
    }
    let name = if resource.contains("kind: Volume") {
        "volumes.holdfast.io/wrong"
    } else {
        "clusters.holdfast.io/wrong"
    };
    let told = status(cluster, name, expected);
    cluster.ask(&["delete", name, "--namespace", namespace])?;
    told
}

/// Changes the spec of the Cluster, and takes that back when it was told.
pub fn patch(cluster: &Cluster, spec: &str, expected: &str) -> anyhow::Result<String> {
    with_spec(cluster, spec, |cluster| status(cluster, CLUSTER, expected))
}

/// Does something while the spec of the Cluster is changed; a refusal of the change is the answer.
pub fn with_spec(
    cluster: &Cluster,
    spec: &str,
    then: impl FnOnce(&Cluster) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let of_holdfast = ["--namespace", NAMESPACE];
    let before = cluster.ask(&[&["get", CLUSTER, "--output=json"], &of_holdfast[..]].concat())?;
    let before: Value = serde_json::from_str(&before).context("read the Cluster")?;
    // With a brace at its beginning kubectl takes it for JSON.
    let change = format!("--patch=spec: {spec}");
    if let Err(refused) =
        cluster.ask(&[&["patch", CLUSTER, "--type=merge", &change], &of_holdfast[..]].concat())
    {
        return Ok(last_lines(&refused));
    }
    let told = then(cluster);
    let back = json!([{"op": "replace", "path": "/spec", "value": before["spec"]}]);
    let back = format!("--patch={back}");
    cluster.ask(&[&["patch", CLUSTER, "--type=json", &back], &of_holdfast[..]].concat())?;
    told
}

/// What the status of a resource says, once it says what is expected, with what it wants to have done.
pub fn status(cluster: &Cluster, name: &str, expected: &str) -> anyhow::Result<String> {
    let output = "--output=jsonpath={.status.message} → {.status.nextAction}";
    let mut told = String::new();
    let is_told = wait::until(TOLD_MAX, &format!("did {name} say it"), || {
        told = cluster.ask(&["get", name, "--namespace", NAMESPACE, output])?;
        Ok(told.contains(expected))
    });
    is_told.with_context(|| format!("it says: {told}"))?;
    if told.ends_with("→ ") {
        bail!("{name} does not say what to do: {told}");
    }
    Ok(told)
}
