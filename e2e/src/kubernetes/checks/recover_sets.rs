//! Both sets of six metadata servers lose their majority, and are recovered by the commands of the manual.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::loads::{self, Load};
use super::metadata_servers::{self as servers, CLASS, PARTITIONS, SET_SIZE};
use super::ours::{self, Part};
use super::{Namespace, Outcome, nodes, restore};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

const TEST: &str = "recover-sets";
const MANUAL: &str = "docs/troubleshooting.md";
const SECTION: &str = "Recover several sets on Kubernetes";

/// The pods that survive in the manual's example.
const SURVIVORS: [&str; 2] = ["holdfast-metadata-1", "holdfast-metadata-4"];

const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_secs(1);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    // Without a terminal, the recovery does not ask for confirmation.
    let procedure = format!("set -o pipefail; exec < /dev/null\n{}", restore::commands(MANUAL, SECTION)?);
    servers::add_partitions(cluster)?;
    servers::resize(cluster, 2)?;
    let namespace = Namespace::make(cluster, TEST)?;
    let writers = start_pods(cluster, image)?;
    for pod in &writers {
        pod.ask(&format!("{} | dd of=/data/kept conv=fsync && sync /data", content(pod)))?;
    }
    let all = servers::partitions(cluster)?;
    ensure!(all.iter().all(|one| one["volumes"] != 0), "the claims were not spread: {}", json!(all));

    lose_majorities(cluster, &lab)?;
    println!("{}", restore::follow(cluster, Path::new("/"), &procedure).context(MANUAL)?);
    ours::wait_replicas(cluster, SET_SIZE)?;
    servers::wait_settled(cluster, 2).context("the operator has not added the second set again")?;

    writers.iter().try_for_each(Load::delete)?;
    for pod in start_pods(cluster, image)? {
        pod.ask(&format!("{} | cmp - /data/kept", content(&pod)))
            .context("read the file from before the loss")?;
        pod.ask("dd if=/data/kept of=/data/again conv=fsync").context("write after the recovery")?;
    }
    restore::wait_clean(cluster)?;
    namespace.remove()?;
    cluster.ask(&["delete", "storageclass", CLASS])?;
    Ok(Outcome::Passed)
}

/// Starts an idle pod for each partition.
fn start_pods<'a>(cluster: &'a Cluster, image: &str) -> anyhow::Result<Vec<Load<'a>>> {
    let scripts: Vec<_> = (0..PARTITIONS).map(|number| (format!("kept-{number}"), "sleep 1d")).collect();
    loads::make_in_class(cluster, TEST, (image, CLASS), &scripts, |_| None)
}

/// The command that prints a pod's file, which is too large to be stored in the metadata.
fn content(pod: &Load<'_>) -> String {
    format!("(echo {}; seq 100000)", pod.name)
}

/// Destroys all servers but the survivors, and waits until those have no leader.
fn lose_majorities(cluster: &Cluster, lab: &Lab) -> anyhow::Result<()> {
    // A recovery loses what the survivors lack.
    wait::pausing(POLL).until(DEADLINE, "had every server all entries", || {
        let has_all = |replica: &Value| replica["behind"] == 0;
        let is_even = |one: &Value| one["replicas"].as_array().is_some_and(|all| all.iter().all(has_all));
        Ok(servers::partitions(cluster)?.iter().all(is_even))
    })?;
    let mut lost = ours::pods(cluster, Part::Metadata)?;
    lost.retain(|pod| !SURVIVORS.contains(&pod.name.as_str()));
    ensure!(lost.len() == 2 * (SET_SIZE - 1), "not all servers were ready: {lost:?}");
    // All stop before any loses its data. Otherwise a set could replace one server before it loses the next.
    lost.iter().try_for_each(|pod| lab.freeze_metadata(&pod.name))?;
    for pod in &lost {
        ours::run_in(cluster, Part::Metadata, pod, "rm -r /var/lib/holdfast/metadata/*")?;
    }
    wait::pausing(POLL).until(DEADLINE, "had both sets lost their majority", || {
        Ok(!ours::pods(cluster, Part::Metadata)?.iter().any(|pod| SURVIVORS.contains(&pod.name.as_str())))
    })
}
