//! Replicates an encrypted claim, fails it over in each way and makes a conflict, with the commands of the manual.
//!
//! The other site consists of plain processes beside the lab's nodes.

use std::time::Instant;

use super::Outcome;
use super::steps::Steps;
use crate::kubernetes::cluster::Cluster;

const MANUAL: &str = "docs/operate/replication-on-kubernetes.md";

const STEPS: [&str; 8] = [
    "connect",
    "replicate",
    "keep_state",
    "fail_over",
    "lose_primary",
    "return_as_primary",
    "conflict",
    "clean_up",
];

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "replication", MANUAL, image)?;
    for step in STEPS {
        let began = Instant::now();
        steps.run(step)?;
        println!("replication: {step}: {:.1} s", began.elapsed().as_secs_f64());
    }
    Ok(Outcome::Passed)
}
