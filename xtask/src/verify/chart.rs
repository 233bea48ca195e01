//! The chart has the version of the programs, and the files generated from it are current.

use std::path::Path;

use super::Findings;
use crate::manifests;
use tooling::{image, tree};

/// Checks the chart, and the files that `cargo xtask manifests` writes.
pub fn check() -> anyhow::Result<Findings> {
    let page = Path::new(tree::CHART).join("Chart.yaml");
    let mut findings = wrong_versions(&tree::text(&page)?.unwrap_or_default(), image::VERSION);
    let outdated = manifests::outdated()?;
    findings
        .extend(outdated.into_iter().map(|what| format!("{what}: `cargo xtask manifests` writes it anew")));
    Ok(findings)
}

fn wrong_versions(chart: &str, version: &str) -> Findings {
    let is_right = |name: &&str| chart.lines().any(|line| line == format!("{name}: {version}"));
    let wrong = ["version", "appVersion"].into_iter().filter(|name| !is_right(name));
    wrong.map(|name| format!("{name} in Chart.yaml is not the workspace's, {version}")).collect()
}

#[cfg(test)]
mod tests {
    use super::wrong_versions;

    #[test]
    fn both_versions_of_the_chart_are_the_workspaces() {
        assert!(wrong_versions("version: 1.2.3\nappVersion: 1.2.3\n", "1.2.3").is_empty());
        assert_eq!(wrong_versions("version: 1.2.3\nappVersion: 1.2.30\n", "1.2.3").len(), 1);
        assert_eq!(wrong_versions("name: a\n", "1.2.3").len(), 2);
    }
}
