//! Each node in turn is drained, and then loses its power, under a StatefulSet of databases: they run on other nodes soon, with all that they
//! had committed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tooling::image::Image;
use tooling::shell;

use super::apps::{Apps, Pod, START_MAX};
use super::failover::{ELSEWHERE_MAX, wait_back};
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

const SQLITE: &str = "/usr/bin/sqlite3";

/// The image of the test with SQLite.
const IMAGE: &str = "holdfast.test/sqlite:1";

const DATABASES: usize = 3;

/// Each replica of the metadata waits for the one before it to be back.
const DRAINED_MAX: Duration = Duration::from_secs(180);

/// Until Kubernetes has a node again that was turned on.
const BOOT_MAX: Duration = Duration::from_secs(90);

pub fn run(cluster: &Cluster, _image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    if !Path::new(SQLITE).exists() {
        return Ok(Outcome::Skipped(format!("there is no {SQLITE}: `apt-get install sqlite3`")));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let nodes = nodes::names(cluster)?;
    if nodes.len() < DATABASES {
        return Ok(Outcome::Skipped(format!("the cluster has {} nodes, not {DATABASES}", nodes.len())));
    }
    let archive = lab.images().join("sqlite.tar");
    let programs = vec![Path::new(SQLITE), Path::new("/bin/bash")];
    Image { name: IMAGE, programs, shell: true, ..Image::default() }.write(&archive)?;
    lab.import(&archive)?;
    std::fs::remove_file(&archive).context("clear the archive of the image")?;

    let apps = Apps::databases(cluster, "drain", IMAGE, DATABASES)?;
    for node in &nodes {
        drain(cluster, &lab, &apps, node)?;
    }
    for node in &nodes {
        power_cut(cluster, &lab, &apps, node)?;
    }
    for pod in apps.pods()? {
        let whole = apps.exec(
            &pod,
            "sqlite3 -batch -cmd '.timeout 60000' /data/db 'pragma integrity_check; select count(*) = max(n) from t'",
        )?;
        ensure!(whole == "ok\n1\n", "the database of {} is damaged: {whole}", pod.name);
    }
    Ok(Outcome::Passed)
}

fn drain(cluster: &Cluster, lab: &Lab, apps: &Apps<'_>, node: &str) -> anyhow::Result<()> {
    let drain = ["drain", node, "--ignore-daemonsets", "--delete-emptydir-data"];
    let old = gather(apps, node)?;
    // It returns when all pods of the node have ended; the databases need not wait for the others.
    let moved = std::thread::scope(|scope| {
        let drained = scope.spawn(|| shell::read(&mut cluster.kubectl(DRAINED_MAX, &drain)));
        let moved = moved(lab, apps, &old, (node, "drained"), || Ok(()));
        let drained = drained.join().unwrap_or_else(|_| bail!("the thread of `kubectl drain` panicked"));
        drained.and(moved)
    });
    cluster.ask(&["uncordon", node])?;
    moved?;
    ours::wait_replicas(cluster, DATABASES)
}

fn power_cut(cluster: &Cluster, lab: &Lab, apps: &Apps<'_>, node: &str) -> anyhow::Result<()> {
    let old = gather(apps, node)?;
    let lost = moved(lab, apps, &old, (node, "without power"), || {
        // Without power it does not refuse connections either.
        lab.cut_off(node)?;
        lab.power_off(node)
    });
    lab.rejoin(node)?;
    lab.power_on(node)?;
    lost?;
    cluster.wait(BOOT_MAX, &["wait", "--for=condition=Ready", &format!("node/{node}")])?;
    wait_back(cluster, lab, node)?;
    ours::wait_replicas(cluster, DATABASES)
}

/// All databases, once one of them is on this node. If none is, one is started anew: the scheduler spreads them.
fn gather(apps: &Apps<'_>, node: &str) -> anyhow::Result<Vec<Pod>> {
    wait::until_some(START_MAX, &format!("was a database on {node}"), || {
        let pods = apps.pods()?;
        let on = |node: &str| pods.iter().filter(|pod| pod.node == node).count();
        if pods.len() < DATABASES {
            return Ok(None);
        }
        match pods.iter().max_by_key(|pod| on(&pod.node)) {
            Some(crowded) if on(node) == 0 => apps.delete(crowded).map(|()| None),
            _ => Ok(Some(pods)),
        }
    })
}

/// Ends a node, and waits until all of its databases run elsewhere with what they had.
fn moved(
    lab: &Lab,
    apps: &Apps<'_>,
    old: &[Pod],
    (node, how): (&str, &str),
    end: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let moving: BTreeSet<&str> =
        old.iter().filter(|pod| pod.node == node).map(|pod| pod.name.as_str()).collect();
    let began = Instant::now();
    end()?;
    let next =
        wait::until_some(ELSEWHERE_MAX, &format!("did the databases of {node} run elsewhere"), || {
            let next: Vec<Pod> = apps.pods()?.into_iter().filter(|pod| pod.node != node).collect();
            Ok((next.len() == DATABASES).then_some(next))
        })?;
    println!(
        "drain: {node} is {how}; {} of its databases run elsewhere after {:.1} s",
        moving.len(),
        began.elapsed().as_secs_f64()
    );
    next.iter().filter(|pod| moving.contains(pod.name.as_str())).try_for_each(|pod| apps.check(pod, old, lab))
}
