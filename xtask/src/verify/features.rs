//! Cargo features: no release contains planted bugs, and builds of one crate use the features of the whole workspace.

use std::collections::BTreeSet;

use super::{Findings, layers};
use crate::dev_build::FEATURE_SET;
use tooling::shell;

const CRATE: &str = "planted-bugs";
const FEATURE: &str = "enabled";

/// Checks which features a build of the program switches on, and which crates can switch on planted bugs at all.
pub fn check() -> anyhow::Result<Findings> {
    let mut findings = Findings::new();
    let tree = shell::read(shell::cargo().args([
        "tree",
        "--package",
        "holdfast",
        "--edges",
        "features,normal,build",
        "--prefix",
        "none",
    ]))?;
    if !tree.contains(CRATE) {
        findings.push(format!("holdfast does not depend on {CRATE}: is this check still right?"));
    }
    if tree.contains(&format!("{CRATE} feature \"{FEATURE}\"")) {
        findings.push(format!("the build of holdfast enables {CRATE}"));
    }
    for package in layers::metadata()?.workspace_packages() {
        let enables =
            |name: &String| name.contains(CRATE) || (package.name.as_str() == CRATE && name == FEATURE);
        if package.features.get("default").is_some_and(|on| on.iter().any(enables)) {
            findings.push(format!("{} enables {CRATE} by default", package.name));
        }
        for dependency in &package.dependencies {
            let switched = dependency.name == CRATE && dependency.features.iter().any(|name| name == FEATURE);
            let normal = dependency.kind == cargo_metadata::DependencyKind::Normal;
            if switched && normal && layers::layer(package) != Some("tool") {
                findings.push(format!("{} enables {CRATE}", package.name));
            }
        }
    }
    findings.extend(missing_in_feature_set()?);
    Ok(findings)
}

/// The dependencies that a build with the crate `feature-set` would compile with other features than a workspace build.
fn missing_in_feature_set() -> anyhow::Result<Findings> {
    let resolved = |selection: &[&str]| {
        let mut tree = shell::cargo();
        tree.arg("tree").args(selection).args(["--prefix", "none", "--format", "{p} with features {f}"]);
        let text = shell::read(&mut tree)?;
        // Crates of the workspace are printed with their path.
        let external = text.lines().filter(|line| !line.is_empty() && !line.contains(" (/"));
        anyhow::Ok(external.map(|line| line.trim_end_matches(" (*)").to_owned()).collect::<BTreeSet<_>>())
    };
    let (of_workspace, of_set) = (resolved(&["--workspace"])?, resolved(&["--package", FEATURE_SET])?);
    let missing = of_workspace.difference(&of_set);
    Ok(missing.map(|line| format!("crates/testing/{FEATURE_SET}/Cargo.toml does not reach {line}")).collect())
}
