//! The leader of the metadata goes, by its pod and then with its whole node: pods on other nodes see a pause and nothing else.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::ours::{self, Part};
use super::work::{self, PAUSE_MAX, Work};
use super::{Outcome, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;

/// Until Kubernetes has a node again that was turned on.
const BOOT_MAX: Duration = Duration::from_secs(90);

/// Until all replicas have run for a minute.
const WARM_MAX: Duration = Duration::from_secs(100);

/// How often the leader's pod is deleted until another node than that of the writers leads.
const TRIES: usize = 6;

const REPLICAS: usize = 3;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let nodes = nodes::names(cluster)?;
    if nodes.len() < REPLICAS {
        return Ok(Outcome::Skipped(format!("the cluster has {} nodes, not {REPLICAS}", nodes.len())));
    }
    ours::wait_replicas(cluster, REPLICAS)?;
    let (first, _) = ours::leader(cluster)?;
    let writers = nodes.into_iter().find(|node| *node != first.node).context("there are other nodes")?;
    let work = Work::start(cluster, "leader", image, vec![writers.clone()])?;

    let mut leader = first;
    let mut longest: f64 = 0.0;
    for times in 1.. {
        let pause = work.pause(|| {
            ours::delete_pod(cluster, Part::Metadata, &leader, false)?;
            ours::wait_replicas(cluster, REPLICAS)
        })?;
        longest = longest.max(pause);
        leader = ours::leader(cluster)?.0;
        if leader.node != writers {
            println!("leader: its pod was deleted {times} times; longest pause {longest:.2} s");
            break;
        }
        ensure!(times < TRIES, "{writers} leads after {times} deletions");
    }

    // For a minute after its start a leader gives no disk up: after a power cut of all nodes they come back one by one.
    wait::until(WARM_MAX, "had every replica run for a minute", || {
        let pods = ours::pods(cluster, Part::Metadata)?;
        let status = |pod| ours::status_of(cluster, Part::Metadata, pod);
        let all = pods.iter().map(status).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(all.iter().all(|status| status["uptime_seconds"].as_u64().is_some_and(|uptime| uptime > 60)))
    })?;
    let off = work.pause(|| {
        lab.power_off(&leader.node)?;
        let (next, _) = ours::leader(cluster)?;
        ensure!(next.node != leader.node, "{} leads without power", next.node);
        Ok(())
    })?;
    println!("leader: {} has no power; longest pause {off:.2} s", leader.node);
    let on = work.pause(|| {
        lab.power_on(&leader.node)?;
        let node = format!("node/{}", leader.node);
        cluster.wait(BOOT_MAX, &["wait", "--for=condition=Ready", &node])?;
        ours::wait_replicas(cluster, REPLICAS)?;
        ours::wait_whole(cluster)
    })?;
    println!("leader: {} is back, and has everything; longest pause {on:.2} s", leader.node);
    ensure!(
        [longest, off, on].iter().all(|pause| *pause <= PAUSE_MAX),
        "pods waited for more than {PAUSE_MAX} s"
    );
    work.finish()?;
    Ok(Outcome::Passed)
}
