//! The CA is rotated under load, and the leading operator is deleted in the middle. No pod restarts, and no call fails.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::ours::{self, Part, Pod};
use super::work::{self, Work};
use super::{Outcome, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

const STEP_MAX: Duration = Duration::from_secs(300);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let work = Work::start(cluster, "ca-rotation", image, nodes::names(cluster)?)?;
    let (old, before) = (wait_past(cluster, "")?["authorities"][0].clone(), members(cluster)?);
    let began = Instant::now();
    let pause = work.pause(|| {
        cert(cluster, &["rotate-ca"])?;
        ensure!(wait_past(cluster, "trust")?["phase"] != "idle", "the rotation has ended too early");
        let operator = ours::leading_operator(cluster)?.context("no operator leads")?;
        ours::delete_pod(cluster, Part::Operator, &operator, false)?;
        wait_past(cluster, "renew")?;
        wait_past(cluster, "retire").map(drop)
    })?;
    let took = began.elapsed().as_secs();
    let new = wait_past(cluster, "")?["authorities"].clone();
    ensure!(new[0] != old && new[1].is_null(), "the old CA is still trusted: {new}");
    ensure!(members(cluster)? == before, "a pod has restarted");
    for (part, pod) in &before {
        let certificate = &ours::status_of(cluster, *part, pod)?["certificate"];
        ensure!(
            certificate["trusted"] == new && certificate["signed_by"] == new[0],
            "{}: {certificate}",
            pod.name
        );
        let since = format!("--since={}s", began.elapsed().as_secs());
        let log = cluster.ask(&["logs", "--namespace", NAMESPACE, &since, &pod.name])?;
        ensure!(!log.contains("another CA"), "a handshake of {} failed:\n{log}", pod.name);
    }
    // New connections work in both directions.
    ours::delete(cluster, Part::Agent, false)?;
    release::wait_ready(cluster)?;
    ours::wait_whole(cluster)?;
    work.finish()?;
    println!("ca-rotation: {} pods in {took} s, 0 errors; longest pause {pause:.2} s", before.len());
    Ok(Outcome::Passed)
}

fn members(cluster: &Cluster) -> anyhow::Result<Vec<(Part, Pod)>> {
    let mut all = Vec::new();
    for part in [Part::Metadata, Part::Agent, Part::Client] {
        all.extend(ours::pods(cluster, part)?.into_iter().map(|pod| (part, pod)));
    }
    Ok(all)
}

/// The first report with another phase.
fn wait_past(cluster: &Cluster, phase: &str) -> anyhow::Result<Value> {
    let mut last = String::new();
    let found = wait::pausing(Duration::from_secs(2)).until_some(STEP_MAX, "reached the next phase", || {
        last = cert(cluster, &["status", "--json"]).unwrap_or_else(|error| format!("{error:#}"));
        Ok(serde_json::from_str::<Value>(&last).ok().filter(|report| report["phase"] != phase))
    });
    found.context(last)
}

fn cert(cluster: &Cluster, words: &[&str]) -> anyhow::Result<String> {
    shell::read(
        shell::program(tree::holdfast())
            .arg("cert")
            .args(words)
            .arg("--kubeconfig")
            .arg(cluster.kubeconfig()),
    )
}
