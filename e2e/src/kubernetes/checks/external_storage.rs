//! Kubernetes' own tests of storage drivers, the suite External.Storage: with claims for one node, and with claims for many.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use tooling::image::Image;
use tooling::shell;

use super::Outcome;
use super::sanity::Report;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::snapshotter;
use tooling::go_tools::Module;

/// The access modes that all claims of a run have, and whether many nodes may write.
const MODES: [(&str, &str); 2] = [("ReadWriteOnce", "false"), ("ReadWriteMany", "true")];

/// Tests at a time.
const AT_ONCE: &str = "--procs=4";

/// All tests with one access mode.
const SUITE_MAX: &str = "--timeout=90m";

/// The program has others too, which belong to what these need.
const SUITE: &str = "--focus=External.Storage";

/// The words in the name of each test with a block claim.
const BLOCK: &str = "block volmode";

/// This variable may hold a regular expression that selects tests by name.
const CHOSEN: &str = "HOLDFAST_STORAGE_TESTS";

/// These stop the kubelet of a node by ssh; and one that tests a volume populator, with images that the lab cannot pull.
const SKIPPED: &str = r"--skip=\[Disruptive\]|any volume data source";

/// The registry in the names of the test images.
const REGISTRY: &str = "holdfast.test/e2e";

/// Runs the tests with filesystem claims.
pub fn run(cluster: &Cluster, _image: &str) -> anyhow::Result<Outcome> {
    run_part(cluster, false)
}

/// Runs the tests with block claims. Only these need an expansion on the node, which the tests must know.
pub fn block(cluster: &Cluster, _image: &str) -> anyhow::Result<Outcome> {
    run_part(cluster, true)
}

fn run_part(cluster: &Cluster, is_block: bool) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is no lab of this machine".to_owned()));
    };
    let tools = Module::ExternalStorage.build()?;
    load_images(&lab, &tools)?;
    let folder = lab.dir().join("external-storage");
    if folder.exists() {
        fs::remove_dir_all(&folder).context("clear what an earlier run left")?;
    }
    fs::create_dir(&folder).context("make a folder for the tests")?;
    fs::write(folder.join("registries.yaml"), format!("promoterE2eRegistry: {REGISTRY}\n"))?;
    // By its name ginkgo knows that it is compiled.
    symlink(tools.join("external-storage"), folder.join("e2e.test")).context("link the tests")?;
    snapshotter::with(cluster, &lab, || {
        let mut failed = Vec::new();
        for (mode, is_shared) in MODES {
            let driver = include_str!("external-storage.yaml");
            let driver = driver.replace("MODE", mode).replace("SHARED", is_shared);
            let driver = driver.replace("BLOCK", &is_block.to_string());
            fs::write(folder.join(format!("{mode}.yaml")), driver)?;
            failed.extend(test(cluster, &folder, &tools, mode, is_block)?);
        }
        ensure!(failed.is_empty(), "Kubernetes' storage tests found:\n{}", failed.join("\n"));
        Ok(())
    })?;
    Ok(Outcome::Passed)
}

/// Runs all tests with one access mode; returns the complaints.
fn test(
    cluster: &Cluster,
    folder: &Path,
    tools: &Path,
    mode: &str,
    is_block: bool,
) -> anyhow::Result<Vec<String>> {
    let (report, began) = (format!("{mode}.json"), Instant::now());
    let mut ginkgo = Command::new(tools.join("ginkgo"));
    ginkgo.current_dir(folder).env("KUBE_TEST_REPO_LIST", folder.join("registries.yaml"));
    ginkgo.args([AT_ONCE, SUITE_MAX, SKIPPED, "--no-color", "--poll-progress-after=0"]);
    let chosen = std::env::var(CHOSEN).unwrap_or_default();
    match is_block {
        true => ginkgo.arg(format!("{SUITE}.*{BLOCK}.*({chosen})")),
        false => ginkgo.args([format!("{SUITE}.*({chosen})"), format!("--skip={BLOCK}")]),
    };
    ginkgo.arg(format!("--json-report={report}")).args(["./e2e.test", "--", "-provider=skeleton"]);
    ginkgo.arg(format!("-kubeconfig={}", cluster.kubeconfig().display()));
    ginkgo.arg(format!("-kubectl-path={}", folder.with_file_name("bin/kubectl").display()));
    ginkgo.arg(format!("-storage.testdriver={}", folder.join(format!("{mode}.yaml")).display()));
    let output = shell::output(&mut ginkgo)?;
    fs::write(folder.join(format!("{mode}.log")), &output.stdout).context("keep what the tests printed")?;
    let report = fs::read(folder.join(&report))
        .with_context(|| format!("the tests wrote no report: {}", shell::printed(&output)))?;
    let report = Report::read(&serde_json::from_slice(&report).context("read the report of the tests")?);
    println!(
        "external-storage: {mode}: {} passed, {} failed, in {:.0} s",
        report.passed,
        report.failed.len(),
        began.elapsed().as_secs_f64()
    );
    for (reason, tests) in &report.skipped {
        println!("external-storage: {mode}: {tests} skipped: {reason}");
    }
    ensure!(report.passed > 0, "no test ran: {}", shell::printed(&output));
    Ok(report.failed.iter().map(|complaint| format!("{mode}: {complaint}")).collect())
}

/// Gives the nodes what the tests' pods are made of: the lab reaches no registry.
fn load_images(lab: &Lab, tools: &Path) -> anyhow::Result<()> {
    let (agnhost, bash) = (tools.join("agnhost"), Path::new("/bin/bash"));
    let images = [
        ("agnhost:2.63.0", vec![agnhost.as_path(), bash], Some("/bin/agnhost")),
        ("busybox:1.37.0-1", vec![bash], None),
        // Its pods write block devices with `oflag=nocache`, which the `dd` of busybox lacks. Its shell prefers that `dd`.
        ("glibc-dns-testing:2.0.0", vec![bash, Path::new("/bin/dd"), Path::new("/bin/sh")], None),
        // Any shell will do: its pods only sleep.
        ("nginx:1.15-4", vec![bash], None),
    ];
    for (name, programs, entrypoint) in images {
        let archive = lab.images().join("test.tar");
        Image { name: &format!("{REGISTRY}/{name}"), programs, shell: true, entrypoint, ..Image::default() }
            .write(&archive)?;
        lab.import(&archive)?;
        fs::remove_file(&archive).context("clear the archive of the image")?;
    }
    Ok(())
}
