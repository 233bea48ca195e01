//! The cluster refuses a node whose Node object is deleted, until the Node returns.

use std::time::Duration;

use serde_json::json;

use super::{Outcome, ours};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// It has no kubelet.
const NODE: &str = "short-lived";

const DEADLINE: Duration = Duration::from_secs(120);

/// Enough for the operator to see a new Node, as a rule.
const LIFETIME: Duration = Duration::from_secs(3);

pub fn run(cluster: &Cluster, _: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE}}).to_string();
    let create = || cluster.feed(&["create", "--filename=-"], node.as_bytes());
    let delete = || cluster.ask(&["delete", "node", NODE]);
    wait::until(DEADLINE, "was the deleted node refused", || {
        create()?;
        std::thread::sleep(LIFETIME);
        delete()?;
        std::thread::sleep(LIFETIME);
        Ok(refused(cluster)? == [NODE])
    })?;
    create()?;
    let admitted = wait::until(DEADLINE, "was the node accepted again", || Ok(refused(cluster)?.is_empty()));
    delete()?;
    admitted.map(|()| Outcome::Passed)
}

fn refused(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let (leader, _) = ours::leader(cluster)?;
    let command = ["holdfast", "node", "revoked", "--json", "--data=/var/lib/holdfast/metadata"];
    let listed =
        cluster.ask(&[&["exec", "--namespace", NAMESPACE, &leader.name, "--"], &command[..]].concat())?;
    let nodes: Vec<serde_json::Value> = serde_json::from_str(&listed)?;
    Ok(nodes.iter().filter_map(|node| node["name"].as_str()).map(str::to_owned).collect())
}
