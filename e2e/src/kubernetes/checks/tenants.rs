//! The isolation of the control plane, of nodes and of namespaces, by the manual. The steps of each check are in its script.

use std::time::Instant;

use anyhow::Context;

use super::steps::Steps;
use super::{Outcome, nodes};
use crate::kubernetes::cluster::Cluster;

const NODE_ACCESS: &str = "docs/operate/node-access.md";

/// The default length of the outage.
const OUTAGE_SECONDS: u32 = 40;

/// Trusted nodes are turned on while the metadata is on other nodes, first with too few of them.
pub fn trusted(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if nodes::names(cluster)?.len() != 3 {
        return Ok(Outcome::Skipped("the cluster does not have three nodes".to_owned()));
    }
    let steps = ["refuse_without_nodes", "turn_on", "gather", "turn_off"];
    run(cluster, image, ("trusted", "docs/operate/trusted-nodes.md"), &steps)
}

/// A node is refused a volume without a pod, and cannot write to one that its pod only reads.
pub fn access(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if nodes::lab_of_three(cluster)?.is_none() {
        return Ok(nodes::no_lab_of_three());
    }
    run(cluster, image, ("access", NODE_ACCESS), &["refuse_without_pod", "stay_read_only", "audit"])
}

/// Engines are killed while the operator and the API server are stopped, for `HOLDFAST_OUTAGE_SECONDS`.
pub fn access_outage(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if nodes::lab_of_three(cluster)?.is_none() {
        return Ok(nodes::no_lab_of_three());
    }
    let seconds = std::env::var("HOLDFAST_OUTAGE_SECONDS").map_or(Ok(OUTAGE_SECONDS), |text| text.parse());
    let outage = format!("outage {}", seconds.context("HOLDFAST_OUTAGE_SECONDS is not a number")?);
    run(cluster, image, ("access-outage", NODE_ACCESS), &["start_load", &outage, "verify"])
}

/// A namespace reaches its quotas on inodes and snapshots, and gets below them again.
pub fn quotas(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let steps = ["reach_inode_quota", "free_inodes", "reach_snapshot_quota"];
    run(cluster, image, ("quotas", "docs/operate/namespace-limits.md"), &steps)
}

fn run(
    cluster: &Cluster,
    image: &str,
    (test, manual): (&str, &str),
    names: &[&str],
) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, test, manual, image)?;
    for step in names {
        let began = Instant::now();
        steps.run(step)?;
        println!("{test}: {step}: {:.1} s", began.elapsed().as_secs_f64());
    }
    Ok(Outcome::Passed)
}
