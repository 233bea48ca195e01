//! Outages of the API server and of a storage node: pods on other nodes see a pause and nothing else.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::work::{self, PAUSE_MAX, Work};
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// So long is the API server away.
const API_AWAY: Duration = Duration::from_secs(120);

/// Until Kubernetes has a node again that was turned on.
const BOOT_MAX: Duration = Duration::from_secs(90);

/// Until the metadata service goes on without the node.
const NOTICED_MAX: Duration = Duration::from_secs(60);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let mut nodes = nodes::names(cluster)?;
    if nodes.len() < 3 {
        return Ok(Outcome::Skipped(format!("the cluster has {} nodes, not 3", nodes.len())));
    }
    // The test `leader` cuts the power of the node whose replica of the metadata leads; here another one loses it.
    let home = "--output=jsonpath={.status.metadataNode}";
    let home = cluster.ask(&["get", "clusters.holdfast.io", "holdfast", "--namespace", NAMESPACE, home])?;
    let at = nodes.iter().rposition(|node| *node != home).context("there are other nodes")?;
    let storage = nodes.remove(at);
    let work = Work::start(cluster, "outages", image, nodes)?;

    let frozen = work.pause(|| {
        lab.freeze_api()?;
        // The outage itself: nothing is waited for.
        sleep(API_AWAY);
        lab.thaw_api()?;
        wait::until(BOOT_MAX, "did the API server answer again", || {
            Ok(cluster.ask(&["get", "--raw=/readyz"]).is_ok())
        })
    })?;
    println!("outages: the API server was away for {} s; longest pause {frozen:.2} s", API_AWAY.as_secs());

    let off = work.pause(|| {
        lab.power_off(&storage)?;
        wait::until(NOTICED_MAX, &format!("did the cluster go on without {storage}"), || {
            Ok(ours::disks_here(cluster)? < ours::disks(cluster)?)
        })
    })?;
    println!("outages: {storage} has no power; longest pause {off:.2} s");
    let on = work.pause(|| {
        lab.power_on(&storage)?;
        let node = format!("node/{storage}");
        cluster.wait(BOOT_MAX, &["wait", "--for=condition=Ready", &node])?;
        ours::wait_whole(cluster)
    })?;
    println!("outages: {storage} is back, and has all copies again; longest pause {on:.2} s");
    ensure!(
        [frozen, off, on].iter().all(|pause| *pause <= PAUSE_MAX),
        "pods waited for more than {PAUSE_MAX} s"
    );
    work.finish()?;
    Ok(Outcome::Passed)
}
