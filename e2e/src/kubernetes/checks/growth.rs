//! The chart is installed on one storage node, and two more join. The steps are in `growth.sh`.

use super::Outcome;
use super::steps::Steps;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::release;

/// Storage and metadata run only on the nodes with this label.
const SELECTOR: &str = r#"{"e2e.holdfast.io/storage": "yes"}"#;

/// Needs a lab of three nodes without Holdfast.
pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "growth", "docs/install/kubernetes.md", image)?;
    steps.run("join node1")?;
    let selectors =
        ["storage", "metadata"].map(|part| format!("--set-json=cluster.{part}.nodeSelector={SELECTOR}"));
    release::install(cluster, &selectors.each_ref().map(String::as_str))?;
    release::wait_ready(cluster)?;
    ["on_one_node", "on_three_nodes", "clone_local_claim"]
        .into_iter()
        .try_for_each(|step| steps.run(step).map(drop))?;
    Ok(Outcome::Passed)
}
