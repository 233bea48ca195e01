//! The CA's Secret is deleted under load. A running operator restores it; a restarted one reports the loss and waits for one of
//! the manual's two remedies.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;

use super::work::{self, PAUSE_MAX, Work};
use super::{Outcome, nodes, ours};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

const SECRET: &str = "secret/holdfast-ca";
const CLUSTER: &str = "clusters.holdfast.io/holdfast";

/// The timeout of each step.
const STEP_MAX: Duration = Duration::from_secs(150);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)?.or_else(work::missing) {
        return Ok(Outcome::Skipped(need));
    }
    let work = Work::start(cluster, "ca-secret", image, nodes::names(cluster)?)?;
    let original = certificate(cluster)?;
    ensure!(!original.is_empty(), "{SECRET} does not exist");
    let mut backup: Value = serde_json::from_str(&ask(cluster, &["get", SECRET, "--output=json"])?)?;
    backup["metadata"]["resourceVersion"].take();

    let pause = work.pause(|| {
        ask(cluster, &["delete", SECRET])?;
        wait::until(STEP_MAX, "was the Secret restored", || Ok(!certificate(cluster)?.is_empty()))?;
        ensure!(certificate(cluster)? == original, "the operator created a new CA");
        wait_event(cluster, "CARestored")?;

        lose(cluster)?;
        cluster.feed(&["create", "--filename=-"], backup.to_string().as_bytes())?;
        release::wait_ready(cluster)
    })?;
    println!("ca-secret: restored from memory and from a backup; longest pause {pause:.2} s");
    ensure!(pause <= PAUSE_MAX, "pods waited for more than {PAUSE_MAX} s");

    let pause = work.pause(|| {
        lose(cluster)?;
        for workload in
            ["daemonset/holdfast-client", "daemonset/holdfast-agent", "statefulset/holdfast-metadata"]
        {
            cluster
                .wait(STEP_MAX, &["--namespace", NAMESPACE, "delete", "--cascade=foreground", workload])?;
        }
        wait_event(cluster, "CAReplaced")?;
        release::wait_ready(cluster)?;
        ours::wait_whole(cluster)
    })?;
    ensure!(certificate(cluster)? != original, "the CA was not replaced");
    println!("ca-secret: replaced the CA; longest pause {pause:.2} s");
    work.finish()?;
    Ok(Outcome::Passed)
}

/// Deletes the Secret while no operator runs, and waits until the new operators report the loss.
fn lose(cluster: &Cluster) -> anyhow::Result<()> {
    ask(cluster, &["scale", "deployment/holdfast-operator", "--replicas=0"])?;
    wait::until(STEP_MAX, "had the operators stopped", || {
        Ok(ask(
            cluster,
            &["get", "pods", "--selector=app.kubernetes.io/component=operator", "--output=name"],
        )?
        .is_empty())
    })?;
    ask(cluster, &["delete", SECRET])?;
    ask(cluster, &["scale", "deployment/holdfast-operator", "--replicas=2"])?;
    let state = r#"--output=jsonpath={.status.phase} {.status.conditions[?(@.type=="Ready")].reason}"#;
    wait::until(STEP_MAX, "did the Cluster report the missing CA", || {
        Ok(ask(cluster, &["get", CLUSTER, state])? == "Degraded CAMissing")
    })?;
    ensure!(certificate(cluster)?.is_empty(), "the operator created a new CA");
    wait_event(cluster, "CAMissing")
}

/// The CA certificate in the Secret; empty if there is no Secret.
fn certificate(cluster: &Cluster) -> anyhow::Result<String> {
    ask(cluster, &["get", SECRET, "--ignore-not-found", r"--output=jsonpath={.data.ca\.crt}"])
}

fn wait_event(cluster: &Cluster, reason: &str) -> anyhow::Result<()> {
    let selector = format!("--field-selector=reason={reason}");
    wait::until(STEP_MAX, &format!("was there an event {reason}"), || {
        Ok(!ask(cluster, &["get", "events", &selector, "--output=name"])?.is_empty())
    })
}

fn ask(cluster: &Cluster, args: &[&str]) -> anyhow::Result<String> {
    cluster.ask(&[&["--namespace", NAMESPACE], args].concat())
}
