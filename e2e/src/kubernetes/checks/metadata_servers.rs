//! Three metadata servers become six and then three again, under a writer in each partition. With six, each node is drained.
//!
//! The two sets share the three nodes, so a drain takes a server of each.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tooling::shell;

use super::loads::{self, Load};
use super::ours::{self, Part, Pod};
use super::work::PAUSE_MAX;
use super::{Namespace, Outcome, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

const TEST: &str = "metadata-servers";
pub(super) const CLASS: &str = "holdfast-e2e-spread";
pub(super) const PARTITIONS: usize = 4;
pub(super) const SET_SIZE: usize = 3;

/// The deadline of each step.
const STEP_MAX: Duration = Duration::from_secs(180);

const POLL: Duration = Duration::from_secs(1);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    if nodes::lab_of_three(cluster)?.is_none() {
        return Ok(nodes::no_lab_of_three());
    }
    let began = Instant::now();
    add_partitions(cluster)?;
    let namespace = Namespace::make(cluster, TEST)?;
    let writers = start_writers(cluster, image)?;
    let step = |what: &str, act: &dyn Fn() -> anyhow::Result<()>| {
        let pause = longest_pause(&writers, act).with_context(|| what.to_owned())?;
        println!("{TEST}: {what} after {:.0?}; the longest sync took {pause:.1} s", began.elapsed());
        ensure!(pause <= PAUSE_MAX, "{what}: a sync took {pause:.1} s");
        anyhow::Ok(())
    };

    step("six servers", &|| resize(cluster, 2))?;
    for node in nodes::names(cluster)? {
        step(&format!("{node} drained"), &|| drain(cluster, &node))?;
    }
    step("three servers", &|| resize(cluster, 1))?;

    verify(cluster, image, &writers)?;
    namespace.remove()?;
    cluster.ask(&["delete", "storageclass", CLASS])?;
    Ok(Outcome::Passed)
}

fn set(cluster: &Cluster, value: &str) -> anyhow::Result<()> {
    release::upgrade(cluster, &["--reuse-values", &format!("--set=cluster.metadata.{value}")])
}

/// Adds the partitions, and a StorageClass that spreads the claims of a namespace over them.
pub(super) fn add_partitions(cluster: &Cluster) -> anyhow::Result<()> {
    set(cluster, &format!("partitions={PARTITIONS}"))?;
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": CLASS},
        "provisioner": "csi.holdfast.io", "parameters": {"spreadMetadata": "true"},
    });
    cluster.feed(&["apply", "--filename=-"], class.to_string().as_bytes())?;
    wait_settled(cluster, 1)
}

/// The partitions, as the leader reports them.
pub(super) fn partitions(cluster: &Cluster) -> anyhow::Result<Vec<Value>> {
    let status = ours::status(cluster, Part::Metadata)?;
    Ok(status["metadata"]["partitions"]["partitions"].as_array().cloned().unwrap_or_default())
}

/// Starts a pod for each partition, all in one namespace.
fn start_writers<'a>(cluster: &'a Cluster, image: &str) -> anyhow::Result<Vec<Load<'a>>> {
    // Without the sleep, the writers would take the processor from the servers of a small lab.
    let script = include_str!("load/lines.sh").replace("\ndone", "\n  sleep 0.1\ndone");
    let scripts: Vec<_> =
        (0..PARTITIONS).map(|number| (format!("lines-{number}"), script.as_str())).collect();
    let writers = loads::make_in_class(cluster, TEST, (image, CLASS), &scripts, |_| None)?;
    writers.iter().try_for_each(|writer| writer.wait_beyond(0, 1))?;
    let all = partitions(cluster)?;
    ensure!(all.iter().all(|one| one["volumes"] != 0), "the claims were not spread: {}", json!(all));
    Ok(writers)
}

fn lines(writer: &Load<'_>) -> anyhow::Result<u64> {
    Ok(writer.last()?.with_context(|| format!("{} has synced nothing", writer.name))?.number)
}

/// The longest time between two syncs of a writer during a step, in seconds. Each writer must go on afterwards.
fn longest_pause(writers: &[Load<'_>], act: &dyn Fn() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let before = writers.iter().map(lines).collect::<anyhow::Result<Vec<u64>>>()?;
    act()?;
    let mut longest = 0.0_f64;
    for (writer, before) in writers.iter().zip(before) {
        writer.wait_beyond(lines(writer)?, 2)?;
        longest = longest.max(writer.pause_since(before)?);
    }
    Ok(longest)
}

/// Waits until the Cluster is Ready with so many sets, each with its share of the partitions and three voters for each.
pub(super) fn wait_settled(cluster: &Cluster, sets: usize) -> anyhow::Result<()> {
    let (servers, mut last) = (sets * SET_SIZE, String::new());
    let state =
        "--output=jsonpath={.status.phase} {.status.metadata} {.status.metadataPartitions} {.status.message}";
    let expected = format!("Ready {servers}/{servers} {PARTITIONS} ");
    let votes = |replica: &Value| replica["state"] == "leads" || replica["state"] == "follows";
    let is_whole = |one: &Value| {
        one["target"].is_null()
            && one["replicas"].as_array().is_some_and(|all| all.len() == SET_SIZE && all.iter().all(votes))
    };
    let waited =
        wait::pausing(POLL).until(STEP_MAX, &format!("were the partitions on {servers} servers"), || {
            last = cluster.ask(&["get", "clusters.holdfast.io/holdfast", "--namespace", NAMESPACE, state])?;
            if !last.starts_with(&expected) || ours::pods(cluster, Part::Metadata)?.len() != servers {
                return Ok(false);
            }
            let all = partitions(cluster)?;
            last = json!(all).to_string();
            let further = all.iter().filter(|one| one["set"] == 1).count();
            Ok(all.len() == PARTITIONS
                && all.iter().all(is_whole)
                && further == PARTITIONS - PARTITIONS / sets)
        });
    waited.with_context(|| format!("the last state was {last}"))
}

/// Changes the number of sets, which must restart no server of set 0.
pub(super) fn resize(cluster: &Cluster, sets: usize) -> anyhow::Result<()> {
    let first_set =
        || anyhow::Ok(ours::pods(cluster, Part::Metadata)?.into_iter().take(SET_SIZE).collect::<Vec<Pod>>());
    let before = first_set()?;
    set(cluster, &format!("servers={}", sets * SET_SIZE))?;
    wait_settled(cluster, sets)?;
    let after = first_set()?;
    ensure!(before == after, "set 0 has changed from {before:?} to {after:?}");
    let selector = "--selector=app.kubernetes.io/component=metadata";
    wait::pausing(POLL).until(STEP_MAX, "did each server have one PersistentVolume", || {
        let volumes = cluster.ask(&["get", "persistentvolumes", selector, "--output=name"])?;
        Ok(volumes.lines().count() == sets * SET_SIZE)
    })
}

/// Fails unless a majority of each of the two sets runs. Readiness would not do, because it also ends with an election.
fn check_quorums(cluster: &Cluster) -> anyhow::Result<()> {
    let selector = "--selector=app.kubernetes.io/component=metadata";
    let pods = cluster.ask(&["get", "pods", "--namespace", NAMESPACE, selector, "--output=json"])?;
    let pods: Value = serde_json::from_str(&pods).context("read the metadata pods")?;
    let ordinal = |pod: &Value| {
        let runs = pod["metadata"]["deletionTimestamp"].is_null()
            && pod["status"]["containerStatuses"][0]["state"]["running"].is_object();
        pod["metadata"]["name"].as_str()?.rsplit('-').next()?.parse::<usize>().ok().filter(|_| runs)
    };
    let running: Vec<usize> = pods["items"].as_array().into_iter().flatten().filter_map(ordinal).collect();
    for set in 0..2 {
        let count = running.iter().filter(|ordinal| **ordinal / SET_SIZE == set).count();
        ensure!(count * 2 > SET_SIZE, "set {set} has lost its quorum: only the pods {running:?} run");
    }
    Ok(())
}

/// Drains a node except for the writers, and uncordons it.
fn drain(cluster: &Cluster, node: &str) -> anyhow::Result<()> {
    let evicted: Vec<Pod> =
        ours::pods(cluster, Part::Metadata)?.into_iter().filter(|pod| pod.node == node).collect();
    ensure!(evicted.len() == 2, "{node} does not have one server of each set: {evicted:?}");
    let words = ["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--pod-selector=!load"];
    let drained = std::thread::scope(|scope| {
        let draining = scope.spawn(|| shell::read(&mut cluster.kubectl(STEP_MAX, &words)));
        let watched = wait::pausing(POLL).until(STEP_MAX, &format!("was {node} drained"), || {
            check_quorums(cluster)?;
            Ok(draining.is_finished())
        });
        draining.join().unwrap_or_else(|_| bail!("the thread of `kubectl drain` panicked")).and(watched)
    });
    cluster.ask(&["uncordon", node])?;
    drained?;
    wait_settled(cluster, 2)?;
    let now = ours::pods(cluster, Part::Metadata)?;
    ensure!(!evicted.iter().any(|pod| now.contains(pod)), "the drain did not evict both of {evicted:?}");
    Ok(())
}

/// Stops the writers, and reads all that they have synced through new mounts.
fn verify(cluster: &Cluster, image: &str, writers: &[Load<'_>]) -> anyhow::Result<()> {
    let synced = writers.iter().map(lines).collect::<anyhow::Result<Vec<u64>>>()?;
    writers.iter().try_for_each(Load::stop)?;
    writers.iter().try_for_each(Load::delete)?;
    let scripts: Vec<_> = writers.iter().map(|writer| (writer.name.clone(), "sleep 3600")).collect();
    let readers = loads::make_in_class(cluster, TEST, (image, CLASS), &scripts, |_| None)?;
    for (reader, synced) in readers.iter().zip(synced) {
        let found = reader.ask("awk '$0 != \"line \" NR { exit 1 } END { print NR }' /data/lines")?;
        let found: u64 = found.trim().parse().context("count the lines")?;
        ensure!(found >= synced, "{}: {synced} lines were synced, and {found} are there", reader.name);
    }
    Ok(())
}
