//! Claims whose data is on the node of their pod. The steps are in `preferred.sh` and `strict.sh`.

use super::steps::Steps;
use super::{Outcome, nodes, ours};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

const MANUAL: &str = "docs/use/databases.md";

const NEEDS: &str = "the cluster is not a lab of three nodes on this machine";

/// The data of a volume with preferred locality follows its pod, and stays there through a rebalance.
pub fn preferred(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = three_nodes(cluster)? else { return Ok(Outcome::Skipped(NEEDS.to_owned())) };
    let steps = Steps::new(&lab, "preferred", MANUAL, image)?;
    steps.run("write_on node1")?;
    println!("preferred: {}", steps.run("move_to node2")?);
    steps.run("rebalance_on node2")?;
    Ok(Outcome::Passed)
}

/// Of six `holdfast-local` claims, exactly those of a destroyed node fail, and they say so.
pub fn strict(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = three_nodes(cluster)? else { return Ok(Outcome::Skipped(NEEDS.to_owned())) };
    // Otherwise the node could take the only metadata replica with it.
    ours::wait_replicas(cluster, 3)?;
    let steps = Steps::new(&lab, "strict", MANUAL, image)?;
    steps.run("start_members")?;
    lab.cut_off("node3")?;
    lab.power_off("node3")?;
    println!("strict: {}", steps.run("only_these_fail node3")?);
    steps.run("replace_members node3")?;
    Ok(Outcome::Passed)
}

fn three_nodes(cluster: &Cluster) -> anyhow::Result<Option<Lab>> {
    let has_three = nodes::names(cluster)?.len() == 3;
    Ok(cluster.lab().filter(|_| has_three))
}
