//! The console's requests for claims: through `kubectl holdfast console`, and through the operator as behind an Ingress.

use std::fs;

use tooling::tree;

use super::restore::follow;
use super::{Outcome, namespace_of};
use crate::kubernetes::cluster::Cluster;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if cluster.lab().is_none() {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    }
    let dir = tree::scratch()?.join(format!("console-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("console.sh"), include_str!("console.sh"))?;
    let script =
        format!("NAMESPACE={} IMAGE={image} exec bash -Eeuo pipefail console.sh", namespace_of("console"));
    println!("{}", follow(cluster, &dir, &script)?);
    fs::remove_dir_all(&dir)?;
    Ok(Outcome::Passed)
}
