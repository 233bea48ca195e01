//! A claim of each access mode is provisioned and mounted.

use std::time::Duration;

use anyhow::ensure;

use super::{Outcome, namespace_of};
use crate::kubernetes::cluster::Cluster;

/// The time limit for all pods to finish.
const FINISHED_MAX: Duration = Duration::from_secs(120);

const MODES: [&str; 4] = ["ReadWriteOnce", "ReadWriteOncePod", "ReadWriteMany", "ReadOnlyMany"];

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let namespace = namespace_of("modes");
    let cases = MODES.map(|mode| match mode {
        "ReadOnlyMany" => (mode, "ls /data; touch /data/file 2>&1 || true", "Read-only file system"),
        _ => (mode, "echo written | dd of=/data/file conv=fsync; cat /data/file", "written"),
    });
    for (mode, script, _) in cases {
        let manifest = include_str!("modes.yaml")
            .replace("NAME", &mode.to_lowercase())
            .replace("MODES", mode)
            .replace("SCRIPT", script)
            .replace("IMAGE", image);
        cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    }
    let wait =
        ["wait", "pod", "--all", "--namespace", &namespace, "--for=jsonpath={.status.phase}=Succeeded"];
    cluster.wait(FINISHED_MAX, &wait)?;
    for (mode, _, expected) in cases {
        let log = cluster.ask(&["logs", "--namespace", &namespace, &mode.to_lowercase()])?;
        ensure!(log.contains(expected), "the pod with a {mode} claim did not print {expected:?}: {log}");
    }
    Ok(Outcome::Passed)
}
