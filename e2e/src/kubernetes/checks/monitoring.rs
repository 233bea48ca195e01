//! A real Prometheus scrapes the lab with the chart's ServiceMonitor and rules, at their default intervals.

mod service_monitor;

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{setup, shell, tree};

use super::ours::{self, Part, Pod};
use super::upgrade::Tags;
use super::{Outcome, loads, namespace_of};
use crate::harness::prometheus::{self, Prometheus};
use crate::harness::{scratch, wait};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::{NAMESPACE, release};
use crate::system::monitoring::dashboard_queries;

const TEST: &str = "monitoring";

/// The components that export metrics.
const SCRAPED: [Part; 4] = [Part::Metadata, Part::Agent, Part::Client, Part::Operator];

/// Light traffic, which leaves the processors to the upgrade.
const LOAD: &str = "set -e; until [ -e /test/stop ]; do
  dd if=/dev/urandom of=/data/file bs=64k count=1 conv=fsync; sleep 1
done";

const POLL: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(240);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else { return Ok(Outcome::Skipped("it needs a lab".to_owned())) };
    if !setup::missing(setup::PROMETHEUS).is_empty() {
        return Ok(Outcome::Skipped("Prometheus is missing: `apt-get install prometheus`".to_owned()));
    }
    let tags = match Tags::find(cluster, TEST)? {
        Ok(tags) => tags,
        Err(skipped) => return Ok(skipped),
    };
    let dir = scratch::empty(TEST)?;
    let spec = rendered(cluster, "metrics")?["spec"].take();
    let rules = rendered(cluster, "alerts")?["spec"].take();
    let server =
        Prometheus::start(&dir, &lab.network_path()?, service_monitor::job(cluster, &spec)?, &rules)?;
    let monitor = Monitor { cluster, spec, server };
    monitor.discover()?;

    let writers = loads::make(cluster, TEST, image, &[("writer".to_owned(), LOAD)])?;
    monitor.check_dashboard()?;
    monitor.check_scrapes(&dir)?;
    monitor.check_upgrade(tags.other)?;
    monitor.check_killed_agent(&lab)?;
    writers.iter().try_for_each(loads::Load::stop)?;
    let log = monitor.server.log()?;
    for problem in ["Evaluating rule failed", "Expanding alert template failed"] {
        ensure!(!log.contains(problem), "{problem}:\n{log}");
    }
    release::wait_ready(cluster)?;
    Ok(Outcome::Passed)
}

/// The last object of a template, as the chart renders it beside the Prometheus Operator.
fn rendered(cluster: &Cluster, template: &str) -> anyhow::Result<Value> {
    let chart = tree::root().join(tree::CHART);
    let kinds =
        "--api-versions=monitoring.coreos.com/v1/ServiceMonitor,monitoring.coreos.com/v1/PrometheusRule";
    let only = format!("--show-only=templates/{template}.yaml");
    let args = ["template", "holdfast", &chart.to_string_lossy(), "--namespace", NAMESPACE, kinds, &only];
    let text = cluster.helm(WAIT_MAX, &args, "")?;
    Ok(serde_yaml::from_str(text.rsplit("\n---\n").next().unwrap_or_default())?)
}

/// Prometheus, and the `spec` of the ServiceMonitor that it follows.
struct Monitor<'a> {
    cluster: &'a Cluster,
    spec: Value,
    server: Prometheus,
}

impl Monitor<'_> {
    fn discover(&self) -> anyhow::Result<()> {
        self.server.set_targets(&service_monitor::targets(self.cluster, &self.spec)?)
    }

    /// Waits until a query returns series, and keeps the targets current meanwhile.
    fn wait_for(&self, query: &str) -> anyhow::Result<()> {
        let waited = wait::until(WAIT_MAX, &format!("did `{query}` return series"), || {
            let is_found = !self.server.query(query)?.is_empty();
            if !is_found {
                self.discover()?;
                thread::sleep(POLL);
            }
            Ok(is_found)
        });
        waited.with_context(|| format!("alerts: {:?}", self.server.query("ALERTS")))
    }

    /// Waits until the current pod of every component has been scraped, and returns these pods.
    fn wait_scraped(&self) -> anyhow::Result<Vec<Pod>> {
        let mut all = Vec::new();
        for part in SCRAPED {
            let pods = ours::pods(self.cluster, part)?;
            ensure!(!pods.is_empty(), "no {part:?} pod is ready");
            all.extend(pods);
        }
        for Pod { name, node, .. } in &all {
            self.wait_for(&format!("up{{pod='{name}', pod_node='{node}'}} == 1"))?;
        }
        Ok(all)
    }

    fn check_scrapes(&self, dir: &Path) -> anyhow::Result<()> {
        let pods = self.wait_scraped()?;
        for Pod { name, .. } in &pods {
            let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}:7490/proxy/metrics");
            let scrape = self.cluster.ask(&["get", "--raw", &path])?;
            prometheus::lint(dir, &scrape).with_context(|| name.clone())?;
            ensure!(
                !scrape.contains("claim_namespace="),
                "{name} names claims to a scrape without the token"
            );
        }
        println!("{TEST}: Prometheus scrapes {} pods, and promtool accepts their metrics", pods.len());
        Ok(())
    }

    fn check_dashboard(&self) -> anyhow::Result<()> {
        let namespace = namespace_of(TEST);
        let claim = format!("holdfast:volume_claim{{claim='writer', claim_namespace='{namespace}'}}");
        self.wait_for(&format!("rate(holdfast_volume_written_bytes_total[2m]) > 0 and on (volume) {claim}"))?;
        let config_map = rendered(self.cluster, "dashboard")?;
        let mut queries =
            dashboard_queries(config_map["data"]["holdfast.json"].as_str().unwrap_or_default())?;
        // This lab has no other site, no gateway, no backup target, no read cache and no limits.
        queries.retain(|query| {
            !["_replication_", "_site_", "_gateway_", "_volume_backup_", "_cache", "_throttled_", "_queued_"]
                .iter()
                .any(|part| query.contains(part))
        });
        for query in &queries {
            let query = query.replace("$job", "holdfast-metrics").replace("$__rate_interval", "2m");
            self.wait_for(&query.replace("$namespace", &namespace))?;
        }
        println!("{TEST}: all {} queries of the dashboard return series", queries.len());
        Ok(())
    }

    fn check_upgrade(&self, tag: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        thread::scope(|scope| -> anyhow::Result<()> {
            let upgrade = scope
                .spawn(|| ours::upgrade(self.cluster, tag).and_then(|()| release::wait_ready(self.cluster)));
            while !upgrade.is_finished() {
                self.discover()?;
                thread::sleep(POLL);
            }
            upgrade.join().ok().context("the upgrade panicked")?
        })?;
        let took = began.elapsed();
        self.wait_scraped()?;
        // An alert that is still pending could fire later.
        self.wait_for("absent(ALERTS)")?;
        let fired = self.server.query("count_over_time(ALERTS{alertstate='firing'}[1h])")?;
        ensure!(fired.is_empty(), "the upgrade fired {fired:?}");
        println!("{TEST}: a rolling upgrade of {took:.0?} fired no alert");
        Ok(())
    }

    fn check_killed_agent(&self, lab: &Lab) -> anyhow::Result<()> {
        let agent = ours::pod(self.cluster, Part::Agent)?;
        let kubectl = |args: &[&str]| self.cluster.ask(&[&["--namespace", NAMESPACE], args].concat());
        // The quota keeps Kubernetes from replacing the pod.
        kubectl(&["create", "quota", "no-new-pods", "--hard=pods=0"])?;
        let killed = Instant::now();
        let fired = kill(lab, &agent).and_then(|()| {
            kubectl(&["delete", "pod", &agent.name, "--force", "--grace-period=0"])?;
            let node = &agent.node;
            self.wait_for(&format!(
                "ALERTS{{alertname='HoldfastDeviceFailed', alertstate='firing', disk_node='{node}'}}"
            ))
        });
        let (until_fired, released) = (killed.elapsed(), Instant::now());
        kubectl(&["delete", "quota", "no-new-pods"])?;
        // Any change ends the backoff of the DaemonSet's controller.
        for annotation in ["retry=now", "retry-"] {
            kubectl(&["annotate", "daemonset/holdfast-agent", annotation])?;
        }
        fired?;
        self.wait_for("absent(ALERTS) and on () min(holdfast_disk_state{state='ok'}) == 1")?;
        println!(
            "{TEST}: a killed agent fired its alert after {until_fired:.0?}, which cleared {:.0?} after the repair",
            released.elapsed()
        );
        Ok(())
    }
}

/// Sends SIGKILL to the container of a pod.
fn kill(lab: &Lab, pod: &Pod) -> anyhow::Result<()> {
    let (_, container) = pod.id.split_once("://").context("the pod has no container ID")?;
    let mut on_node = Command::new(lab.dir().join("bin/on-node"));
    on_node.arg(pod.node.trim_start_matches("node"));
    shell::read(on_node.args(["ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=SIGKILL", container]))
        .map(drop)
}
