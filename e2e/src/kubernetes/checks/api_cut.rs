//! One node loses its way to the API server, for 4 and then for 10 minutes. Its mounts work, so its pods write on, and no other pod writes
//! beside them. In the longer outage Kubernetes itself deletes them: their successors wait until the node is back and has ended them.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::apps::{Apps, Pod, START_MAX, synced};
use super::failover::wait_back;
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

/// Kubernetes deletes the pods of a node that it has not heard for 6 minutes.
const SHORT: Duration = Duration::from_secs(240);
const LONG: Duration = Duration::from_secs(600);

/// The interval at which all is looked at during an outage.
const LOOK: Duration = Duration::from_secs(5);

/// From the end of the longer outage until the next pods run: the node ends the old ones, and others take their volumes.
const NEXT_MAX: Duration = Duration::from_secs(60);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let nodes = nodes::names(cluster)?;
    if nodes.len() < 3 {
        return Ok(Outcome::Skipped(format!("the cluster has {} nodes, not 3", nodes.len())));
    }
    // The hardest one to lose: an operator that was cut off comes back with what it knew.
    let leader = || ours::leading_operator(cluster);
    let node = wait::until_some(START_MAX, "did an operator lead", leader)?.node;
    let apps = Apps::lines(cluster, "api-cut", "app", image, &node)?;
    let old = apps.pods()?;

    cut(&apps, &lab, &old, SHORT)?;
    wait_ready(cluster, &node)?;
    ensure!(apps.pods()? == old, "pods of {node} were replaced, though Kubernetes had not deleted them");

    cut(&apps, &lab, &old, LONG)?;
    let began = Instant::now();
    let next = wait::until_some(NEXT_MAX, "were there other pods", || {
        let next = apps.pods()?;
        let is_new = next.iter().all(|one| old.iter().all(|old| old.container != one.container));
        Ok((next.len() == old.len() && is_new).then_some(next))
    })?;
    println!("api-cut: the next pods run {:.1} s after the end of the outage", began.elapsed().as_secs_f64());
    next.iter().try_for_each(|pod| apps.check(pod, &old, &lab))?;
    for pod in &next {
        let starts = apps.exec(pod, "wc -l < /data/starts")?;
        ensure!(starts.trim() == "2", "{} is start {} of its application, not 2", pod.name, starts.trim());
    }
    apps.sums(&next)?;
    let deleted = ours::deletions(&lab, "api-cut")?;
    ensure!(deleted == 0, "Holdfast has deleted {deleted} pods, whose mounts worked");
    if next.iter().all(|pod| pod.node != node) {
        wait_back(cluster, &lab, &node)?;
    }
    Ok(Outcome::Passed)
}

/// Cuts the pods' node off from the API server for so long, in which they and no others go on.
fn cut(apps: &Apps<'_>, lab: &Lab, old: &[Pod], within: Duration) -> anyhow::Result<()> {
    let node = &old[0].node;
    lab.cut_from_api(node)?;
    let went_on = go_on(apps, lab, old, within);
    lab.back_to_api(node)?;
    went_on?;
    println!(
        "api-cut: {node} was cut off from the API server for {} s, and its pods went on",
        within.as_secs()
    );
    Ok(())
}

fn go_on(apps: &Apps<'_>, lab: &Lab, old: &[Pod], within: Duration) -> anyhow::Result<()> {
    let began = Instant::now();
    let all = || old.iter().map(|pod| synced(lab, pod)).collect::<anyhow::Result<Vec<_>>>();
    let mut before = all()?;
    while began.elapsed() < within {
        // The outage itself: nothing is waited for.
        sleep(LOOK);
        let now = all()?;
        let seconds = began.elapsed().as_secs();
        for ((pod, before), now) in old.iter().zip(&before).zip(&now) {
            ensure!(now > before, "{} has written nothing for {LOOK:?}, {seconds} s after the cut", pod.name);
        }
        before = now;
        let others: Vec<Pod> = apps.pods()?.into_iter().filter(|pod| pod.node != old[0].node).collect();
        ensure!(others.is_empty(), "after {seconds} s there are pods beside those of the node: {others:?}");
    }
    Ok(())
}

fn wait_ready(cluster: &Cluster, node: &str) -> anyhow::Result<()> {
    cluster.wait(NEXT_MAX, &["wait", "--for=condition=Ready", &format!("node/{node}")])
}
