//! Machines that change: a new one under an old name, and disks that come back under other names. Nothing is lost, and nothing has
//! to be typed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::ours::{self, Part};
use super::work::{self, Work};
use super::{Outcome, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

/// From turning nodes on until their agents and clients are ready.
const BOOT_MAX: Duration = Duration::from_secs(120);

/// Exchanges what two nodes keep, but for the metadata: the operator ties those to the name of a node.
const EXCHANGE: &str = r#"for name in agent client certs; do
  mv "$one/$name" /srv/exchanged && mv "$other/$name" "$one/$name" && mv /srv/exchanged "$other/$name"
done"#;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let (mut nodes, (leader, _)) = (nodes::names(cluster)?, ours::leader(cluster)?);
    // The next leader has never seen the disk of the node that is wiped.
    nodes.sort_by_key(|node| *node == leader.node);
    let [first, one, other] = &nodes[..] else {
        return Ok(Outcome::Skipped(format!("the cluster has {} nodes, not 3", nodes.len())));
    };
    let work = Work::start(cluster, "machines", image, vec![first.clone()])?;

    let before = disks(cluster)?;
    let pause = work.pause(|| restart(cluster, &lab, &[other], &format!("rm -r {}", folder(other))))?;
    let replaced = disks(cluster)?;
    ensure!(replaced.get(other) != before.get(other), "{other} has its old disk: {replaced:?}");
    println!(
        "machines: a new {other} has all copies and a replica of the metadata; longest pause {pause:.2} s"
    );

    let exchange = format!("one={} other={}\n{EXCHANGE}", folder(one), folder(other));
    work.pause(|| restart(cluster, &lab, &[one, other], &exchange))?;
    let moved = disks(cluster)?;
    ensure!(
        moved.get(one) == replaced.get(other) && moved.get(other) == replaced.get(one),
        "the disks were {replaced:?}, and are not known by their new nodes: {moved:?}"
    );
    println!("machines: the disks of {one} and {other} serve under each other's name");
    work.finish()?;
    Ok(Outcome::Passed)
}

/// Where the lab has what Holdfast keeps on a node.
fn folder(node: &str) -> String {
    format!("/srv/{node}/var/lib/holdfast")
}

/// Runs a script while nodes are off, and waits until the cluster is whole with them again.
fn restart(cluster: &Cluster, lab: &Lab, nodes: &[&String], script: &str) -> anyhow::Result<()> {
    let pods =
        || anyhow::Ok([ours::pods(cluster, Part::Agent)?, ours::pods(cluster, Part::Client)?].concat());
    let old = pods()?;
    nodes.iter().try_for_each(|node| lab.power_off(node))?;
    lab.run(script)?;
    nodes.iter().try_for_each(|node| lab.power_on(node))?;
    wait::until(BOOT_MAX, &format!("were agents and clients of {nodes:?} ready again"), || {
        let now = pods()?;
        Ok(now.len() == old.len() && now.iter().all(|pod| !nodes.contains(&&pod.node) || !old.contains(pod)))
    })?;
    ours::wait_replicas(cluster, 3)?;
    ours::wait_whole(cluster)
}

/// The identity of the disk of each node.
fn disks(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, String>> {
    let status = ours::status(cluster, Part::Metadata)?;
    let disks = status["disks"].as_array().context("the status has no disks")?;
    let of_node =
        |disk: &serde_json::Value| Some((disk["node"].as_str()?.into(), disk["uuid"].as_str()?.into()));
    Ok(disks.iter().filter_map(of_node).collect())
}
