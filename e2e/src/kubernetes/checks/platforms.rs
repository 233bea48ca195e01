//! Install, claim and upgrade on a cluster that has IPv6 only, limits priority classes as GKE does, and has a Windows
//! node and a Fargate node.

use std::net::Ipv6Addr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::shell;
use tooling::tree::NAMESPACE;

use super::upgrade::Tags;
use super::work::{self, Work};
use super::{Outcome, namespace_of, nodes, ours};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::release;

/// The nodes of `platforms.yaml`.
const FAKE_NODES: [&str; 2] = ["windows", "fargate"];

/// How often their leases are renewed, as by a kubelet.
const HEARTBEAT: Duration = Duration::from_secs(10);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let addresses = "--output=jsonpath={.items[*].status.addresses[?(@.type==\"InternalIP\")].address}";
    let is_ipv6 = are_ipv6(&cluster.ask(&["get", "nodes", addresses])?);
    if !is_ipv6 || super::missing_class(cluster)?.is_none() {
        return Ok(Outcome::Skipped("it needs a lab started with --ipv6 --empty".into()));
    }
    if let Some(need) = work::missing() {
        return Ok(Outcome::Skipped(need));
    }
    check_priority_limit(cluster, image)?;
    let linux = nodes::names(cluster)?;
    cluster.feed(&["create", "--filename=-"], include_bytes!("platforms.yaml"))?;
    let outcome = std::thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel();
        let heartbeats = scope.spawn(move || renew_leases(cluster, &stopped));
        let outcome = install_and_upgrade(cluster, image, linux);
        drop(stop);
        let renewed = heartbeats.join().expect("renewing leases does not panic");
        outcome.and_then(|outcome| renewed.map(|()| outcome))
    });
    let removed = cluster.ask(&[&["delete", "node"], &FAKE_NODES[..]].concat());
    outcome.and_then(|outcome| removed.map(|_| outcome))
}

fn install_and_upgrade(cluster: &Cluster, image: &str, linux: Vec<String>) -> anyhow::Result<Outcome> {
    release::install(cluster, &[])?;
    check_healthy(cluster).context("after the installation")?;
    let tags = match Tags::find(cluster, "platforms")? {
        Ok(tags) => tags,
        Err(skipped) => return Ok(skipped),
    };
    let work = Work::start(cluster, "platforms", image, linux)?;
    let pause = work.pause(|| ours::upgrade(cluster, tags.other))?;
    println!("platforms: the longest pause of a writer was {pause:.1} s");
    work.finish()?;
    check_healthy(cluster).context("after the upgrade")?;
    Ok(Outcome::Passed)
}

/// Checks that the Cluster is Ready on IPv6 addresses, while the fake nodes are Ready and have none of its pods.
fn check_healthy(cluster: &Cluster) -> anyhow::Result<()> {
    release::wait_ready(cluster)?;
    let pods = |field: &str| {
        let output = format!("--output=jsonpath={{.items[*].{field}}}");
        cluster.ask(&["get", "pods", "--namespace", NAMESPACE, &output])
    };
    let addresses = pods("status.podIP")?;
    ensure!(are_ipv6(&addresses), "the pods should have IPv6 addresses, but have {addresses}");
    let used = pods("spec.nodeName")?;
    for node in FAKE_NODES {
        ensure!(!used.split(' ').any(|one| one == node), "a Holdfast pod is on the node {node}");
        let ready = "--output=jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
        ensure!(cluster.ask(&["get", "node", node, ready])? == "True", "the node {node} did not stay Ready");
    }
    Ok(())
}

/// Checks that the API server refuses system priority classes in a namespace without a quota.
fn check_priority_limit(cluster: &Cluster, image: &str) -> anyhow::Result<()> {
    let (namespace, image) = (namespace_of("platforms"), format!("--image={image}"));
    let account = ["wait", "serviceaccount/default", "--for=create", "--namespace", &namespace];
    cluster.wait(Duration::from_secs(60), &account)?;
    for class in ["system-node-critical", "system-cluster-critical"] {
        let spec = format!(r#"--overrides={{"spec":{{"priorityClassName":"{class}"}}}}"#);
        let answer =
            cluster.ask(&["run", "critical", "--namespace", &namespace, &image, &spec, "--dry-run=server"]);
        ensure!(
            answer
                .as_ref()
                .is_err_and(|why| format!("{why:#}").contains("insufficient quota to match these scopes")),
            "the API server should refuse {class} without a quota, but answered {answer:?}"
        );
    }
    Ok(())
}

/// Keeps the fake nodes Ready until the sender is dropped.
fn renew_leases(cluster: &Cluster, stopped: &Receiver<()>) -> anyhow::Result<()> {
    loop {
        let now = shell::read(shell::program("date").args(["--utc", "+%FT%T.%6NZ"]))?;
        let lease = |node| {
            format!(
                "{{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {{name: {node}}}, \
                 spec: {{holderIdentity: {node}, leaseDurationSeconds: 40, renewTime: \"{}\"}}}}\n",
                now.trim()
            )
        };
        let leases: String = FAKE_NODES.map(|node| format!("---\n{}", lease(node))).concat();
        cluster.feed(&["apply", "--namespace=kube-node-lease", "--filename=-"], leases.as_bytes())?;
        if stopped.recv_timeout(HEARTBEAT) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// Whether a list has addresses, and only IPv6 ones.
fn are_ipv6(addresses: &str) -> bool {
    !addresses.trim().is_empty() && addresses.split_whitespace().all(|one| one.parse::<Ipv6Addr>().is_ok())
}
