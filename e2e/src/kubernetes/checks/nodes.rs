//! Pods on several nodes have volumes, and a pod that moves to another node finds what it wrote.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::{Outcome, namespace_of};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

/// From the order to the last pod that has written.
const READY_MAX: Duration = Duration::from_secs(90);

const PODS: usize = 3;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let nodes = names(cluster)?.len();
    if nodes < PODS {
        return Ok(Outcome::Skipped(format!("the cluster has {nodes} nodes, not {PODS}")));
    }
    let namespace = namespace_of("nodes");
    let began = Instant::now();
    let manifest = include_str!("nodes.yaml").replace("IMAGE", image);
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    let ready = ["rollout", "status", "statefulset/app", "--namespace", &namespace];
    cluster.wait(READY_MAX, &ready)?;
    println!("nodes: {PODS} pods on {PODS} nodes have written after {:.1} s", began.elapsed().as_secs_f64());
    let pod = |number: usize| format!("app-{number}");
    let node_of = |number: usize| {
        let node = "--output=jsonpath={.spec.nodeName}";
        cluster.ask(&["get", "pod", &pod(number), "--namespace", &namespace, node])
    };
    // The last pod makes room on its node, and the first one has to go there.
    let (old, new) = (node_of(0)?, node_of(2)?);
    cluster.ask(&["scale", "statefulset/app", "--replicas=2", "--namespace", &namespace])?;
    let gone = ["wait", "pod", &pod(2), "--for=delete", "--namespace", &namespace];
    cluster.wait(READY_MAX, &gone)?;
    cluster.ask(&["cordon", &old])?;
    let began = Instant::now();
    let moved = cluster
        .ask(&["delete", "pod", &pod(0), "--namespace", &namespace])
        .and_then(|_| cluster.wait(READY_MAX, &ready));
    cluster.ask(&["uncordon", &old])?;
    moved?;
    println!("nodes: a pod was on another node after {:.1} s", began.elapsed().as_secs_f64());
    let starts = cluster.ask(&["exec", &pod(0), "--namespace", &namespace, "--", "cat", "/data/starts"])?;
    let wanted = format!("{0} on {old}\n{0} on {new}\n", pod(0));
    ensure!(starts == wanted, "the pod that moved finds {starts:?}, not {wanted:?}");
    Ok(Outcome::Passed)
}

/// The nodes of the cluster.
pub fn names(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let names = cluster.ask(&["get", "nodes", "--output=jsonpath={.items[*].metadata.name}"])?;
    Ok(names.split_whitespace().map(String::from).collect())
}

/// The cluster's lab, if it has three nodes.
pub fn lab_of_three(cluster: &Cluster) -> anyhow::Result<Option<Lab>> {
    let has_three = names(cluster)?.len() == 3;
    Ok(cluster.lab().filter(|_| has_three))
}

/// The outcome of a check that needs such a lab.
pub fn no_lab_of_three() -> Outcome {
    Outcome::Skipped("the cluster is not a lab of three nodes on this machine".to_owned())
}
