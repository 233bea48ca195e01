//! Runs the operators that people use beside Holdfast, with the commands of the manual. The steps are in `neighbor-*.sh`.

mod images;

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use tooling::go_tools::Module;
use tooling::{conda, setup};

use super::steps::Steps;
use super::{Outcome, nodes, ours};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::{release, snapshotter};

const CNPG: &str = "github.com/cloudnative-pg/cloudnative-pg";
const PROMETHEUS_OPERATOR: &str = "github.com/prometheus-operator/prometheus-operator";

/// CloudNativePG keeps every commit when its primary's node loses power, and recovers from a volume snapshot.
pub fn cnpg(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    setup::packages(setup::CNPG)?;
    let version = Module::Cnpg.version_of(CNPG)?;
    let version = version.trim_start_matches('v');
    let postgres = images::cnpg(&lab, version)?;
    let check = Check::new(&lab, "neighbor-cnpg", "docs/use/cloudnative-pg.md", image)?;
    check
        .add(&Module::Cnpg.source_of(CNPG)?.join(format!("releases/cnpg-{version}.yaml")), "operator.yaml")?;
    // Otherwise the node could take the only metadata replica with it.
    ours::wait_replicas(cluster, 3)?;
    snapshotter::with(cluster, &lab, || {
        check.run(&[&format!("install {postgres}"), "create", "back_up", "recover", "start_writer"])?;
        let node = check.steps.run("node_of_primary")?;
        lab.power_off(&node)?;
        let failed_over = check.run(&["fails_over"]);
        lab.power_on(&node)?;
        failed_over?;
        check.run(&["rejoins", "clean_up"])?;
        release::wait_ready(cluster)
    })?;
    Ok(Outcome::Passed)
}

/// Velero's data mover backs up claims of every kind, and restores them after their namespace is deleted.
pub fn velero(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    let tools = Module::Velero.build()?;
    images::velero(&lab, &tools)?;
    let check = Check::new(&lab, "neighbor-velero", "docs/operate/velero.md", image)?;
    check.add(&tools.join("velero"), "bin/velero")?;
    check.add(&conda::minio()?, "bin/minio")?;
    snapshotter::with(cluster, &lab, || {
        check.run(&["install", "fill_claims", "back_up", "lose_namespace", "restore", "clean_up"])
    })?;
    Ok(Outcome::Passed)
}

/// The Prometheus Operator picks up the chart's ServiceMonitor and PrometheusRule, and every target is up.
pub fn prometheus(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else { return Ok(Outcome::Skipped("it needs a lab".to_owned())) };
    let module = Module::PrometheusOperator;
    images::prometheus(&lab, &module.version_of(PROMETHEUS_OPERATOR)?)?;
    let check = Check::new(&lab, "neighbor-prometheus", "docs/operate/prometheus-operator.md", image)?;
    let source = module.source_of(PROMETHEUS_OPERATOR)?;
    check.add(&source.join("bundle.yaml"), "operator.yaml")?;
    check.add(&source.join("example/rbac/prometheus/prometheus-cluster-role.yaml"), "role.yaml")?;
    check.run(&[&format!("install v{}", conda::PROMETHEUS), "connect", "verify", "clean_up"])?;
    Ok(Outcome::Passed)
}

/// The steps of one check, and its directory in the lab.
struct Check<'a> {
    lab: &'a Lab,
    name: &'a str,
    steps: Steps<'a>,
}

impl<'a> Check<'a> {
    fn new(lab: &'a Lab, name: &'a str, manual: &str, image: &str) -> anyhow::Result<Check<'a>> {
        Ok(Check { lab, name, steps: Steps::new(lab, name, manual, image)? })
    }

    /// Copies a file of this machine into the directory.
    fn add(&self, file: &Path, name: &str) -> anyhow::Result<()> {
        let copy = self.lab.dir().join(self.name).join(name);
        fs::copy(file, copy).map(drop).with_context(|| format!("copy {}", file.display()))
    }

    /// Runs steps in turn, and prints the time of each and what it reports.
    fn run(&self, steps: &[&str]) -> anyhow::Result<()> {
        for step in steps {
            let began = Instant::now();
            let printed = self.steps.run(step)?;
            println!("{}: {step}: {:.1} s", self.name, began.elapsed().as_secs_f64());
            for result in printed.lines().filter_map(|line| line.strip_prefix("result: ")) {
                println!("{}: {result}", self.name);
            }
        }
        Ok(())
    }
}
