//! The isolation of the control plane and of namespaces, by the manual. The steps are in `trusted.sh` and `quotas.sh`.

use std::time::Instant;

use super::steps::Steps;
use super::{Outcome, nodes};
use crate::kubernetes::cluster::Cluster;

/// Trusted nodes are turned on while the metadata is on other nodes, first with too few of them.
pub fn trusted(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if nodes::names(cluster)?.len() != 3 {
        return Ok(Outcome::Skipped("the cluster does not have three nodes".to_owned()));
    }
    let steps = ["refuse_without_nodes", "turn_on", "gather", "turn_off"];
    run(cluster, image, ("trusted", "docs/operate/trusted-nodes.md"), &steps)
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
