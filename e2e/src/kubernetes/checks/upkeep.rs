//! Planned work on the machines, by the manual. The steps are in `rename.sh` and `stretch.sh`.

use super::steps::Steps;
use super::{Outcome, nodes};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

const EAST: [&str; 2] = ["node1", "node2"];

/// A machine with a strict claim returns under another name, and its pod follows.
pub fn rename(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    on_five_nodes(cluster, |lab| {
        let steps = Steps::new(lab, "rename", "docs/operate/nodes-and-disks.md", image)?;
        steps.run("write")?;
        ["node4", "node5"].iter().try_for_each(|node| lab.power_off(node))?;
        steps.run("move_machine")?;
        lab.power_on("node5")?;
        steps.run("follow_manual").map(drop)
    })
}

/// Stretch mode is turned on. One data center is then drained, shut down and started again.
pub fn stretch(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    on_five_nodes(cluster, |lab| {
        let steps = Steps::new(lab, "stretch", "docs/operate/two-data-centers.md", image)?;
        steps.run("turn_on; start_app; drain")?;
        EAST.iter().try_for_each(|node| lab.power_off(node))?;
        steps.run("work_without_east")?;
        EAST.iter().try_for_each(|node| lab.power_on(node))?;
        steps.run("undrain").map(drop)
    })
}

fn on_five_nodes(
    cluster: &Cluster,
    check: impl FnOnce(&Lab) -> anyhow::Result<()>,
) -> anyhow::Result<Outcome> {
    match (cluster.lab(), nodes::names(cluster)?.len()) {
        (Some(lab), 5) => check(&lab).map(|()| Outcome::Passed),
        _ => Ok(Outcome::Skipped("the cluster is not a lab of five nodes on this machine".to_owned())),
    }
}
