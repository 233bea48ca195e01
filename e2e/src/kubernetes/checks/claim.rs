//! Three pods on the storage node write to claims of their own.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::{Outcome, namespace_of};
use crate::kubernetes::cluster::Cluster;

/// From the order to the last pod's end.
const WRITTEN_MAX: Duration = Duration::from_secs(60);

const PODS: u8 = 3;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let namespace = namespace_of("claim");
    let began = Instant::now();
    let manifest: String = (1..=PODS)
        .map(|number| {
            let one = include_str!("claim.yaml");
            format!("{}---\n", one.replace("NUMBER", &number.to_string()).replace("IMAGE", image))
        })
        .collect();
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    let wait =
        ["wait", "pod", "--all", "--namespace", &namespace, "--for=jsonpath={.status.phase}=Succeeded"];
    cluster.wait(WRITTEN_MAX, &wait)?;
    println!("claim: {PODS} pods have written and read back after {:.1} s", began.elapsed().as_secs_f64());
    for number in 1..=PODS {
        let pod = format!("writer-{number}");
        let told = cluster.ask(&["logs", "--namespace", &namespace, &pod])?;
        ensure!(told.contains(" /data fuse"), "{pod} wrote to something else than Holdfast: {told}");
        ensure!(told.lines().any(|line| line == pod), "{pod} read back something else than its name: {told}");
    }
    Ok(Outcome::Passed)
}
