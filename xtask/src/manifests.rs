//! `cargo xtask manifests`: generates the manifests in the tree from the chart and the CRDs, for installations without
//! Helm.
//!
//! `crds/` goes into the chart, since a package of it holds no files from elsewhere, and into `manifests/crds.yaml`. What
//! `helm template` makes of the chart without values is `manifests/holdfast.yaml`. That file has a checksum of itself and of
//! all that it was made of: so `verify` sees that it is current, and needs no Helm. The chart as rendered for
//! OpenShift is kept in the same way, for the operator's tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::tree::{CHART, NAMESPACE};
use tooling::{kubernetes, shell, tree};

const CRDS: &str = "crds";
const CRDS_MANIFEST: &str = "manifests/crds.yaml";
const MANIFEST: &str = "manifests/holdfast.yaml";

/// What stands before the checksum in the first line of the manifest.
const SUM: &str =
    "# Holdfast for `kubectl apply`, after crds.yaml. `cargo xtask manifests` made it from the chart; sum ";

const OPENSHIFT: &str = "operator/testdata/chart-openshift.yaml";
const OPENSHIFT_SUM: &str = "# The chart on OpenShift. `cargo xtask manifests` generated this file; sum ";

/// Helm leaves the namespace to its user.
const NAMESPACE_MANIFEST: &str = r#"---
apiVersion: v1
kind: Namespace
metadata:
  name: NAMESPACE
  labels:
    # Only privileged pods may mount for other pods.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
  annotations:
    # Deleting the namespace would delete the Cluster.
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
"#;

/// Writes all of it anew.
pub fn run() -> anyhow::Result<()> {
    let crds = crds()?;
    let of_chart = tree::root().join(CHART).join("crds");
    if of_chart.exists() {
        fs::remove_dir_all(&of_chart).context("clear the CRDs of the chart")?;
    }
    fs::create_dir_all(&of_chart).context("make the folder of the chart's CRDs")?;
    for (name, text) in &crds {
        fs::write(of_chart.join(name), text).with_context(|| format!("write {}", name.display()))?;
    }
    fs::write(tree::root().join(CRDS_MANIFEST), joined(&crds)).context("write the manifest of the CRDs")?;
    let namespace = NAMESPACE_MANIFEST.replace("NAMESPACE", NAMESPACE);
    for (file, heading, options) in [
        (MANIFEST, SUM, ["--no-hooks", "--skip-tests"]),
        (OPENSHIFT, OPENSHIFT_SUM, ["--api-versions", "security.openshift.io/v1"]),
    ] {
        let body = format!("{namespace}{}", rendered(&options)?);
        let text = format!("{heading}{}\n{body}", sum(&body)?);
        fs::write(tree::root().join(file), text).with_context(|| format!("write {file}"))?;
    }
    Ok(())
}

/// What is not as [`run`] writes it.
pub fn outdated() -> anyhow::Result<Vec<String>> {
    let crds = crds()?;
    let mut outdated = Vec::new();
    if files(Path::new(CHART).join("crds"))? != crds {
        outdated.push(format!("{CHART}/crds is not {CRDS}"));
    }
    if read(CRDS_MANIFEST)? != joined(&crds) {
        outdated.push(format!("{CRDS_MANIFEST} is not what lies in {CRDS}"));
    }
    for (file, heading) in [(MANIFEST, SUM), (OPENSHIFT, OPENSHIFT_SUM)] {
        let manifest = read(file)?;
        let (first, body) = manifest.split_once('\n').unwrap_or_default();
        if first.strip_prefix(heading) != Some(&sum(body)?) {
            outdated.push(format!("{file} was not generated from this chart"));
        }
    }
    Ok(outdated)
}

/// Renders the chart with its default values and these options of `helm template`.
fn rendered(options: &[&str]) -> anyhow::Result<String> {
    let helm = kubernetes::helm()?;
    let mut template = Command::new(helm);
    template.args(["template", "holdfast", "--namespace", NAMESPACE]).args(options);
    let text = shell::read(template.arg(tree::root().join(CHART)))?;
    let lines = text.lines().filter(|line| !line.starts_with("# Source: "));
    Ok(lines.flat_map(|line| [line.trim_end(), "\n"]).collect())
}

/// A checksum of the manifest's `body` and of the chart.
fn sum(body: &str) -> anyhow::Result<String> {
    let mut pieces = vec![body.to_owned()];
    for file in tree::files()?.into_iter().filter(|file| file.starts_with(CHART)) {
        pieces.push(file.display().to_string());
        pieces.push(read(&file)?);
    }
    // With their lengths, nothing can move from one to the next.
    let lengths: Vec<String> = pieces.iter().map(|piece| piece.len().to_string()).collect();
    let all = pieces.iter().chain(&lengths).map(|piece| piece.as_bytes());
    Ok(format!("{:08x}", checksum::crc32c_of(all)))
}

/// The CRDs with their names.
fn crds() -> anyhow::Result<Vec<(PathBuf, String)>> {
    let crds = files(CRDS)?;
    ensure!(!crds.is_empty(), "there are no CRDs in {CRDS}");
    Ok(crds)
}

fn files(folder: impl AsRef<Path>) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let of_tree = tree::files()?.into_iter();
    let here = of_tree.filter_map(|file| Some((file.strip_prefix(&folder).ok()?.to_owned(), file)));
    here.map(|(name, file)| Ok((name, read(file)?))).collect()
}

fn joined(crds: &[(PathBuf, String)]) -> String {
    crds.iter().map(|(_, text)| format!("---\n{}", text.trim_start_matches("---\n"))).collect()
}

fn read(file: impl AsRef<Path>) -> anyhow::Result<String> {
    let file = file.as_ref();
    fs::read_to_string(tree::root().join(file)).with_context(|| format!("read {}", file.display()))
}
