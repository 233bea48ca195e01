//! An encrypted claim in use, with a snapshot, changes its redundancy by VolumeAttributesClass, and its key is rotated.
//! Its history and its metadata export are read through the kubeconfig.

use std::process::Command;

use tooling::{shell, tree};

use super::{Outcome, namespace_of};
use crate::kubernetes::cluster::Cluster;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let mut bash = Command::new("timeout");
    bash.args(["600", "bash", "-euo", "pipefail", "-c", include_str!("policies.sh")]);
    bash.env("KUBECTL", lab.dir().join("bin/kubectl")).env("KUBECONFIG", cluster.kubeconfig());
    bash.env("HOLDFAST", tree::holdfast());
    println!("{}", shell::read(bash.env("NAMESPACE", namespace_of("policies")).env("IMAGE", image))?);
    Ok(Outcome::Passed)
}
