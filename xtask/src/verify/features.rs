//! Planted bugs are in no release: the feature is on only where the simulation asks for it.

use super::{Findings, layers};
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
    Ok(findings)
}
