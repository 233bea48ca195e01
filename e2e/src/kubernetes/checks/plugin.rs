//! `kubectl holdfast`: every administrative command through a kubeconfig, and the callers that the API refuses.

use std::fs;

use tooling::tree;

use super::restore::{commands, follow};
use super::{Outcome, loads, namespace_of, ours};
use crate::kubernetes::cluster::Cluster;

const WRITER: &str = "mkdir /data/uploads; while :; do seq 9999 > /data/busy || exit; sleep 0.2; done";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if cluster.lab().is_none() {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    }
    let (namespace, replicas) = (namespace_of("plugin"), ours::pods(cluster, ours::Part::Metadata)?.len());
    loads::make(cluster, "plugin", image, &[("db".to_owned(), WRITER)])?;
    let dir = tree::scratch()?.join(format!("plugin-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let manual = commands("docs/operate/kubectl.md", "Run commands")?;
    fs::write(dir.join("manual.sh"), manual.replace("shop/", &format!("{namespace}/")))?;
    fs::write(dir.join("plugin.sh"), include_str!("plugin.sh"))?;
    println!(
        "{}",
        follow(cluster, &dir, &format!("NAMESPACE={namespace} exec bash -Eeuo pipefail plugin.sh"))?
    );
    fs::remove_dir_all(&dir)?;
    ours::wait_replicas(cluster, replicas)?;
    Ok(Outcome::Passed)
}
