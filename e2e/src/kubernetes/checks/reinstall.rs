//! Uninstall and reinstall: what was written outlives the release and its namespace, and neither goes while a pod needs
//! it.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use super::{Outcome, loads};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

/// A namespace that takes longer to end hangs.
const ENDED_MAX: Duration = Duration::from_secs(60);

const WRITE: &str = "echo kept | dd of=/data/kept conv=fsync && sleep 1d";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let id = cluster_id(cluster)?;
    let pods = loads::make(cluster, "reinstall", image, &[("kept".to_owned(), WRITE)])?;
    pods[0].ask("until [ -s /data/kept ]; do sleep 0.1; done")?;

    let Err(refused) = release::uninstall(cluster) else { bail!("the release was uninstalled below a pod") };
    let told = format!("{refused:#}");
    ensure!(told.contains("holdfast-e2e-reinstall/kept"), "the refusal does not name the pod: {told}");
    pods[0].delete()?;
    release::uninstall(cluster).context("uninstall, now that no pod has a volume")?;
    let began = Instant::now();
    cluster.wait(ENDED_MAX, &["delete", "namespace", NAMESPACE])?;
    println!("reinstall: the namespace was gone after {:.1} s", began.elapsed().as_secs_f64());

    let began = Instant::now();
    release::install(cluster, &[])?;
    release::wait_ready(cluster)?;
    ensure!(cluster_id(cluster)? == id, "it is another cluster, not {id}");
    let pods = loads::make(cluster, "reinstall", image, &[("kept".to_owned(), "sleep 1d")])?;
    let found = pods[0].ask("cat /data/kept")?;
    ensure!(found == "kept\n", "the volume has {found:?}");
    println!("reinstall: read again {:.1} s after `helm install`", began.elapsed().as_secs_f64());
    Ok(Outcome::Passed)
}

fn cluster_id(cluster: &Cluster) -> anyhow::Result<String> {
    let id = "--output=jsonpath={.status.clusterID}";
    cluster.ask(&["get", "clusters.holdfast.io", "holdfast", "--namespace", NAMESPACE, id])
}
