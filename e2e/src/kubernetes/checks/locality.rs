//! Claims whose data is on the node of their pod. The steps are in `preferred.sh`, `strict.sh` and `capacity.sh`.

use super::steps::Steps;
use super::{Outcome, nodes, ours};
use crate::kubernetes::cluster::Cluster;

const MANUAL: &str = "docs/use/databases.md";

/// The data of a volume with preferred locality follows its pod, and stays there through a rebalance.
pub fn preferred(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    let steps = Steps::new(&lab, "preferred", MANUAL, image)?;
    steps.run("write_on node1")?;
    println!("preferred: {}", steps.run("move_to node2")?);
    steps.run("rebalance_on node2")?;
    Ok(Outcome::Passed)
}

/// Of six `holdfast-local` claims, exactly those of a destroyed node fail, and they say so.
pub fn strict(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    // Otherwise the node could take the only metadata replica with it.
    ours::wait_replicas(cluster, 3)?;
    let steps = Steps::new(&lab, "strict", MANUAL, image)?;
    steps.run("start_members")?;
    steps.run("drain_waits node3")?;
    steps.run("removal_waits node3")?;
    lab.cut_off("node3")?;
    lab.power_off("node3")?;
    println!("strict: {}", steps.run("only_these_fail node3")?);
    steps.run("replace_members node3")?;
    Ok(Outcome::Passed)
}

/// Ten `holdfast-local` claims whose pods prefer a full node and one without disks all bind on the others.
pub fn capacity(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let (Some(lab), 4) = (cluster.lab(), nodes::names(cluster)?.len()) else {
        return Ok(Outcome::Skipped("the cluster is not a lab of four nodes on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "capacity", MANUAL, image)?;
    for step in ["install_with_small_disks", "fill_node", "bind_ten"] {
        steps.run(step)?;
    }
    Ok(Outcome::Passed)
}
