//! csi-sanity, the tests of the CSI specification, on the node whose driver also makes volumes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tooling::shell;

use super::ours::{self, Part};
use super::{Outcome, namespace_of};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;
use tooling::go_tools::Module;

const START_MAX: Duration = Duration::from_secs(60);

/// All of its tests together; they take seconds each at most.
const TESTS_MAX: Duration = Duration::from_secs(300);

/// Where the driver mounts, as its node sees it.
const SOCKET: &str = "/var/lib/kubelet/plugins/csi.holdfast.io/csi.sock";

/// Where it makes volumes: in an emptyDir of the pod with this id.
const CONTROLLER: &str = "/var/lib/kubelet/pods/ID/volumes/kubernetes.io~empty-dir/socket/csi.sock";

/// The parameters with which it modifies volumes.
const MUTABLE: &str = "{snapshotLimit: 1Gi, trashRetention: \"0\"}";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    test(cluster, image, "sanity", "mount")
}

/// The same tests with block volumes.
pub fn block(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    test(cluster, image, "block-sanity", "block")
}

fn test(cluster: &Cluster, image: &str, check: &str, access_type: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let program = Module::CsiSanity.build()?.join("csi-sanity");
    let program = std::fs::read(&program).with_context(|| format!("read {}", program.display()))?;
    let namespace = namespace_of(check);
    let selector = "--selector=app.kubernetes.io/component=csi-controller";
    let place = "--output=jsonpath={.items[0].metadata.uid} {.items[0].spec.nodeName}";
    let place = cluster.ask(&["get", "pods", "--namespace", NAMESPACE, selector, place])?;
    let (id, node) = place.split_once(' ').context("there is no pod that makes volumes")?;
    let _exemption = Exemption::of(cluster, node)?;
    let pod = include_str!("sanity.yaml").replace("IMAGE", image).replace("NODE", node);
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], pod.as_bytes())?;
    cluster.wait(START_MAX, &["wait", "pod/sanity", "--namespace", &namespace, "--for=condition=Ready"])?;
    let exec = ["exec", "--stdin", "--namespace", &namespace, "sanity", "--"];
    let put = [&exec[..], &["sh", "-c", "cat > /csi-sanity && chmod +x /csi-sanity"]].concat();
    cluster.feed(&put, &program)?;

    // The driver mounts below kubelet's folder only. A test that fails may leave what the next run would trip over.
    let folder = "/var/lib/kubelet/plugins/csi.holdfast.io/sanity";
    cluster.ask(&[&exec[..], &["sh", "-c", &format!("rm -rf {folder} && mkdir {folder}")]].concat())?;
    let endpoint = format!("--csi.endpoint=unix://{SOCKET}");
    let controller = format!("--csi.controllerendpoint=unix://{}", CONTROLLER.replace("ID", id));
    let (target, staging) =
        (format!("--csi.mountdir={folder}/target"), format!("--csi.stagingdir={folder}/staging"));
    cluster.feed(&[&exec[..], &["sh", "-c", "cat > /mutable.yaml"]].concat(), MUTABLE.as_bytes())?;
    let mutable = "--csi.testvolumemutableparameters=/mutable.yaml";
    let access_type = format!("--csi.testvolumeaccesstype={access_type}");
    let tests = [
        "/csi-sanity",
        &endpoint,
        &controller,
        &target,
        &staging,
        mutable,
        &access_type,
        "--ginkgo.json-report=/report.json",
    ];
    let output = shell::output(&mut cluster.kubectl(TESTS_MAX, &[&exec[..], &tests].concat()))?;
    let report = cluster
        .ask(&[&exec[..], &["cat", "/report.json"]].concat())
        .with_context(|| format!("csi-sanity wrote no report: {}", shell::printed(&output)))?;
    cluster.ask(&[&exec[..], &["rm", "-rf", folder]].concat())?;

    let report = Report::read(&serde_json::from_str(&report).context("read the report of csi-sanity")?);
    println!("{check}: {} passed, {} failed", report.passed, report.failed.len());
    for (reason, tests) in &report.skipped {
        println!("{check}: {tests} skipped: {reason}");
    }
    ensure!(report.failed.is_empty(), "csi-sanity found:\n{}", report.failed.join("\n"));
    ensure!(report.passed > 0 && output.status.success(), "csi-sanity ended: {}", shell::printed(&output));
    Ok(Outcome::Passed)
}

/// Lets a node open volumes without a pod, as csi-sanity has it do, until this is dropped.
struct Exemption<'a>(&'a Cluster);

impl<'a> Exemption<'a> {
    fn of(cluster: &'a Cluster, node: &str) -> anyhow::Result<Exemption<'a>> {
        let exemption = Exemption(cluster);
        exemption.set(json!([node]))?;
        wait::until(START_MAX, "was the node exempt", || {
            Ok(ours::status(cluster, Part::Metadata)?["metadata"]["node_access"]["exempt"] == json!([node]))
        })?;
        Ok(exemption)
    }

    fn set(&self, nodes: Value) -> anyhow::Result<()> {
        let name = self.0.ask(&["get", "clusters.holdfast.io", "--namespace", NAMESPACE, "--output=name"])?;
        let patch = format!("--patch={}", json!({"spec": {"nodeAccess": {"exemptNodes": nodes}}}));
        self.0.ask(&["patch", name.trim(), "--namespace", NAMESPACE, "--type=merge", &patch]).map(drop)
    }
}

impl Drop for Exemption<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.set(Value::Null) {
            println!("cannot end the exemption of a node: {error:#}");
        }
    }
}

/// What ginkgo's report says of the tests.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Report {
    /// How many were right.
    pub passed: u64,
    /// Name and complaint of each.
    pub failed: Vec<String>,
    /// How many for each reason.
    pub skipped: BTreeMap<String, u64>,
}

impl Report {
    /// Reads the report that ginkgo writes as JSON.
    pub fn read(suites: &Value) -> Report {
        let mut report = Report::default();
        let tests =
            suites.as_array().into_iter().flatten().filter_map(|suite| suite["SpecReports"].as_array());
        for test in tests.flatten() {
            let why = test["Failure"]["Message"].as_str().unwrap_or_default();
            match test["State"].as_str().unwrap_or_default() {
                // What only prepares tests has a report too.
                "passed" => report.passed += u64::from(test["LeafNodeType"] == "It"),
                "skipped" => *report.skipped.entry(why.to_owned()).or_default() += 1,
                "pending" => {
                    *report.skipped.entry("switched off by its authors".to_owned()).or_default() += 1
                }
                state => {
                    let texts = test["ContainerHierarchyTexts"].as_array().into_iter().flatten();
                    let name: Vec<&str> =
                        texts.chain([&test["LeafNodeText"]]).filter_map(Value::as_str).collect();
                    report.failed.push(format!("{} ({state}): {why}", name.join(" ")));
                }
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::Report;
    use serde_json::json;

    #[test]
    fn a_report_tells_what_failed_and_why_tests_were_skipped() {
        let skipped =
            |why: &str| json!({"LeafNodeType": "It", "State": "skipped", "Failure": {"Message": why}});
        let report = Report::read(&json!([{"SpecReports": [
            {"LeafNodeType": "BeforeSuite", "State": "passed"},
            {"LeafNodeType": "It", "State": "passed"},
            {"LeafNodeType": "It", "State": "panicked", "ContainerHierarchyTexts": ["Node", "Stage"],
             "LeafNodeText": "works", "Failure": {"Message": "boom"}},
            skipped("no snapshots"),
            skipped("no snapshots"),
        ]}]));
        assert_eq!(report.passed, 1);
        assert_eq!(report.failed, ["Node Stage works (panicked): boom"]);
        assert_eq!(report.skipped.into_iter().collect::<Vec<_>>(), [("no snapshots".to_owned(), 2)]);
    }
}
