//! Failover of pods: a node is partitioned or loses its power, and its pods with claims run on other nodes soon, with every line that they
//! had synced. When the node is back, its old pods change nothing. A node that is partitioned from the API server alone keeps its pods.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::apps::{Apps, Pod, START_MAX};
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

/// From the last sign of life of a node to the moment at which its pods are ready elsewhere.
pub const ELSEWHERE_MAX: Duration = Duration::from_secs(45);

/// Until the operator has decided about a node that does not renew its Lease.
const DECIDED_MAX: Duration = Duration::from_secs(60);

/// Until a node that is back has cleared what it had.
const BACK_MAX: Duration = Duration::from_secs(120);

/// What the operator logs when it leaves the pods of a node alone.
const LEFT_ALONE: &str = "but its mounts are still active";

/// The taint of lost nodes.
const TAINT: &str = "holdfast.io/lost";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let all = nodes::names(cluster)?;
    if all.len() < 3 {
        return Ok(Outcome::Skipped(format!("the cluster has {} nodes, not 3", all.len())));
    }
    let [first, second] = victims(cluster, all)?;
    let apps = Apps::lines(cluster, "failover", "first", image, &first)?;
    let end = |lab: &Lab| {
        // Without power it does not refuse connections either.
        lab.cut_off(&first)?;
        lab.power_off(&first)
    };
    let begin = |lab: &Lab| {
        lab.rejoin(&first)?;
        lab.power_on(&first)
    };
    move_from(&apps, &lab, cluster, (&first, "without power"), end, begin)?;

    let apps = Apps::lines(cluster, "failover", "second", image, &second)?;
    let before = apps.pods()?;
    lab.cut_from_api(&second)?;
    let left_alone = wait::until(DECIDED_MAX, "did the operator decide about the node", || {
        Ok(logs_elsewhere(cluster, &second)?.contains(LEFT_ALONE))
    });
    lab.back_to_api(&second)?;
    left_alone?;
    ensure!(apps.pods()? == before, "pods of {second} were replaced, though their mounts worked");
    println!("failover: {second} was cut off from the API server, and kept its pods");
    let (end, begin) = (|lab: &Lab| lab.cut_off(&second), |lab: &Lab| lab.rejoin(&second));
    move_from(&apps, &lab, cluster, (&second, "cut off"), end, begin)?;
    Ok(Outcome::Passed)
}

/// Two nodes without the metadata, of which there is one replica. The leading operator is on the first one.
fn victims(cluster: &Cluster, mut all: Vec<String>) -> anyhow::Result<[String; 2]> {
    let home = "--output=jsonpath={.status.metadataNode}";
    let home = cluster.ask(&["get", "clusters.holdfast.io", "holdfast", "--namespace", NAMESPACE, home])?;
    let leader = || ours::leading_operator(cluster);
    let found = wait::until_some(START_MAX, "did an operator lead", leader)?;
    if found.node == home {
        cluster.ask(&["delete", "pod", "--namespace", NAMESPACE, &found.name])?;
    }
    let leader = wait::until_some(START_MAX, "did an operator lead beside the metadata's node", || {
        Ok(leader()?.filter(|pod| pod.node != home))
    })?;
    println!("failover: the leading operator is on {}, the metadata are on {home}", leader.node);
    all.retain(|node| *node != home);
    all.sort_by_key(|node| *node != leader.node);
    all.truncate(2);
    all.try_into().map_err(|all| anyhow::anyhow!("these nodes have no metadata: {all:?}"))
}

/// What the operators have logged that are not on this node.
fn logs_elsewhere(cluster: &Cluster, node: &str) -> anyhow::Result<String> {
    let pods = ours::pods(cluster, ours::Part::Operator)?;
    let elsewhere = pods.iter().filter(|pod| pod.node != node);
    elsewhere.map(|pod| cluster.ask(&["logs", "--namespace", NAMESPACE, &pod.name])).collect()
}

/// Ends a node, waits for both pods elsewhere, looks at their files, and does so again when the node is back.
fn move_from(
    apps: &Apps<'_>,
    lab: &Lab,
    cluster: &Cluster,
    (node, how): (&str, &str),
    end: impl FnOnce(&Lab) -> anyhow::Result<()>,
    begin: impl FnOnce(&Lab) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let old = apps.pods()?;
    ensure!(old.iter().all(|pod| pod.node == node), "not all pods are on {node}: {old:?}");
    let began = Instant::now();
    end(lab)?;
    let found = || {
        let pods = wait::until_some(ELSEWHERE_MAX, &format!("did the pods of {node} run elsewhere"), || {
            let pods: Vec<Pod> = apps.pods()?.into_iter().filter(|pod| pod.node != node).collect();
            Ok((pods.len() == old.len()).then_some(pods))
        })?;
        let seconds = began.elapsed().as_secs_f64();
        println!("failover: {node} is {how}; its pods run elsewhere after {seconds:.1} s");
        pods.iter().try_for_each(|pod| apps.check(pod, &old, lab))?;
        let sums = apps.sums(&pods)?;
        anyhow::Ok((pods, sums))
    };
    let found = found();
    // Whatever was found, the lab has its node again.
    begin(lab)?;
    let (pods, before) = found?;
    wait_back(cluster, lab, node)?;
    // Other pods read the files anew, and not from pages that the kernel has kept.
    pods.iter().try_for_each(|pod| apps.delete(pod))?;
    let next = wait::until_some(START_MAX, "were there other pods", || {
        let next = apps.pods()?;
        let is_new = next.iter().all(|one| pods.iter().all(|old| old.container != one.container));
        Ok((next.len() == pods.len() && is_new).then_some(next))
    })?;
    let after = apps.sums(&next)?;
    ensure!(before == after, "files changed when {node} came back: {before:?} before, {after:?} after");
    println!("failover: {node} is back, and has changed nothing");
    Ok(())
}

/// Waits until a node that was lost takes pods again, has no mount of its old ones, and all data have their copies.
pub fn wait_back(cluster: &Cluster, lab: &Lab, node: &str) -> anyhow::Result<()> {
    wait::until(BACK_MAX, &format!("was {node} back without a mount of its old pods"), || {
        let taints = format!("--output=jsonpath={{.spec.taints[?(@.key==\"{TAINT}\")].key}}");
        let mounts =
            format!("grep -c ' - fuse[a-z]*.holdfast ' /proc/$(cat /srv/{node}/pid)/mountinfo || true");
        Ok(cluster.ask(&["get", "node", node, &taints])?.is_empty() && lab.run(&mounts)? == "0\n")
    })?;
    ours::wait_whole(cluster)
}
