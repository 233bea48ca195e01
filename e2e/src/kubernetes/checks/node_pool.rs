//! A node-pool upgrade: every node is replaced by one with another name, under pods that write and verify files. Each old
//! node is terminated a minute after its drain returns, whatever the state of the data.
//!
//! The lab needs six nodes, of which three run at a time. Either test can follow the other.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tooling::shell;

use super::apps::{Apps, Pod};
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::{NAMESPACE, release};

/// The size of the pool, and the number of writers.
const POOL: usize = 3;

/// From the end of a drain to the termination of the node.
const TERMINATION_DELAY: Duration = Duration::from_secs(60);

const DRAIN_MAX: Duration = Duration::from_secs(240);

/// Until a new node, a moved pod or a rebuilt cluster is ready.
const READY_MAX: Duration = Duration::from_secs(180);

/// Adds a node and removes one, three times.
pub fn one_by_one(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    run(cluster, image, "node-pool", 1)
}

/// Adds three nodes, then drains all old ones at the same time.
pub fn at_once(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    run(cluster, image, "node-pool-at-once", POOL)
}

fn run(cluster: &Cluster, image: &str, test: &str, batch: usize) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    if lab.run(&format!("ls -d /srv/node{} 2> /dev/null || true", 2 * POOL))?.is_empty() {
        return Ok(Outcome::Skipped(format!("the lab has fewer than {} nodes", 2 * POOL)));
    }
    let pool = Pool { cluster, lab, test };
    let old = pool.prepare()?;
    let all = (1..=2 * POOL).map(|number| format!("node{number}"));
    let new: Vec<String> = all.filter(|node| !old.contains(node)).collect();
    let apps = Apps::files(cluster, test, image, POOL)?;

    for (old, new) in old.chunks(batch).zip(new.chunks(batch)) {
        pool.add(new)?;
        let before = apps.pods()?;
        pool.remove(old, TERMINATION_DELAY)?;
        pool.check_writers(&apps, &before, |pod| old.contains(&pod.node))?;
    }

    // New pods read everything from the disks.
    let before = apps.pods()?;
    before.iter().try_for_each(|pod| apps.delete(pod))?;
    pool.check_writers(&apps, &before, |_| true)?;
    pool.wait_healthy()?;
    let replicas = pool.status("{.status.metadataReplicas[*].node}")?;
    ensure!(
        replicas.split(' ').all(|node| new.iter().any(|new| new == node)),
        "the metadata is on {replicas}"
    );
    let events = ["get", "events", "--namespace", NAMESPACE, "--output=jsonpath={.items[*].reason}"];
    let reasons = cluster.ask(&events)?;
    ensure!(reasons.contains("DrainAllowed"), "no event reports an allowed drain");
    ensure!(batch == 1 || reasons.contains("DrainWaiting"), "no event reports a waiting drain");
    ensure!(!reasons.contains("DrainUnsafe"), "a drain was allowed with a warning");
    Ok(Outcome::Passed)
}

struct Pool<'a> {
    cluster: &'a Cluster,
    lab: Lab,
    test: &'a str,
}

impl Pool<'_> {
    /// Leaves a healthy cluster on three nodes, and returns them. Installs Holdfast if the lab is empty.
    fn prepare(&self) -> anyhow::Result<Vec<String>> {
        let mut nodes = nodes::names(self.cluster)?;
        ensure!(nodes.len() >= POOL, "the cluster has {} nodes, not {POOL}", nodes.len());
        let surplus = nodes.split_off(POOL);
        if super::missing_class(self.cluster)?.is_some() {
            surplus.iter().try_for_each(|node| self.terminate(node))?;
            release::install(self.cluster, &[])?;
            release::wait_ready(self.cluster)?;
        } else {
            self.remove(&surplus, Duration::ZERO)?;
        }
        self.lab.run("rm -f /srv/node*/var/tmp/noted/failed")?;
        self.wait_healthy()?;
        Ok(nodes)
    }

    /// Starts nodes without any Holdfast data. Like a cloud provider, it waits only for the Nodes to be ready.
    fn add(&self, nodes: &[String]) -> anyhow::Result<()> {
        for node in nodes {
            self.lab.run(&format!("rm -rf /srv/{node}/var/lib/holdfast"))?;
            self.lab.power_on(node)?;
        }
        nodes.iter().try_for_each(|node| {
            let ready = ["wait", "--for=condition=Ready", &format!("node/{node}")];
            // The Node does not exist until its kubelet has registered it.
            wait::until(READY_MAX, &format!("was {node} ready"), || {
                Ok(self.cluster.wait(Duration::from_secs(2), &ready).is_ok())
            })
        })
    }

    /// Drains nodes at the same time, and terminates each `delay` after its own drain has returned.
    fn remove(&self, nodes: &[String], delay: Duration) -> anyhow::Result<()> {
        nodes.iter().try_for_each(|node| self.cluster.ask(&["cordon", node]).map(drop))?;
        let remove = |node: &str| {
            let (began, drain) =
                (Instant::now(), ["drain", node, "--ignore-daemonsets", "--delete-emptydir-data"]);
            shell::read(&mut self.cluster.kubectl(DRAIN_MAX, &drain)).with_context(|| {
                format!(
                    "the drain of {node} did not end: {}",
                    self.status("{.status.drains}").unwrap_or_default()
                )
            })?;
            println!("{}: the drain of {node} took {:.1} s", self.test, began.elapsed().as_secs_f64());
            std::thread::sleep(delay);
            self.terminate(node)
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| remove(node))).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().unwrap_or_else(|_| bail!("a drain panicked")))
        })
    }

    fn terminate(&self, node: &str) -> anyhow::Result<()> {
        self.lab.power_off(node)?;
        self.cluster.ask(&["delete", "node", node]).map(drop)
    }

    /// Checks that no writer has seen an error, and that those that were restarted have found all synced files.
    fn check_writers(
        &self,
        apps: &Apps<'_>,
        before: &[Pod],
        has_moved: impl Fn(&Pod) -> bool,
    ) -> anyhow::Result<()> {
        ensure!(before.len() == POOL, "only {} of {POOL} writers were running", before.len());
        let moved: Vec<&Pod> = before.iter().filter(|pod| has_moved(pod)).collect();
        let pods = wait::until_some(READY_MAX, "did all writers run", || {
            let failed = self.lab.run("cat /srv/node*/var/tmp/noted/failed 2> /dev/null || true")?;
            ensure!(failed.is_empty(), "a writer has failed: {failed}");
            let pods = apps.pods()?;
            Ok((pods.len() == POOL && pods.iter().all(|pod| !moved.contains(&pod))).then_some(pods))
        })?;
        let mut successors = pods.iter().filter(|pod| moved.iter().any(|old| old.name == pod.name));
        successors.try_for_each(|pod| apps.check(pod, before, &self.lab))
    }

    fn wait_healthy(&self) -> anyhow::Result<()> {
        let expected = format!("Ready {POOL}/{POOL} {POOL}/{POOL}");
        wait::until(READY_MAX, "was the cluster healthy", || {
            Ok(self.status("{.status.phase} {.status.nodes} {.status.metadata}")? == expected)
        })
        .with_context(|| self.cluster.explain(NAMESPACE))?;
        ours::wait_replicas(self.cluster, POOL)
    }

    fn status(&self, path: &str) -> anyhow::Result<String> {
        let output = format!("--output=jsonpath={path}");
        self.cluster.ask(&["get", "clusters.holdfast.io", "holdfast", "--namespace", NAMESPACE, &output])
    }
}
