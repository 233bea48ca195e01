//! Folders depend one way, as the drawing in ARCHITECTURE.md shows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context;
use cargo_metadata::DependencyKind;
use tooling::tree;

use super::{Findings, layers, markdown};

const PAGE: &str = "ARCHITECTURE.md";

/// The node of the crates outside `crates`.
const PROCESSES: &str = "processes";

/// Not drawn: it may use any folder, and only tests may use it.
const TESTING: &str = "testing";

/// Checks the drawing for cycles, and each dependency against it.
pub fn check() -> anyhow::Result<Findings> {
    let page = tree::text(Path::new(PAGE))?.with_context(|| format!("{PAGE} is not text"))?;
    let (drawing, metadata) = (Drawing::parse(&page), layers::metadata()?);
    let ours = metadata.workspace_packages();
    let folders: BTreeMap<&str, &str> =
        ours.iter().map(|package| (package.name.as_str(), node_of(layers::folder(package)))).collect();
    let mut findings: Findings =
        drawing.cyclic().map(|folder| format!("{PAGE}: the arrows lead from {folder} back to it")).collect();
    for package in &ours {
        let from = folders[package.name.as_str()];
        for used in package.dependencies.iter().filter(|used| used.kind != DependencyKind::Development) {
            if let Some(to) = folders.get(used.name.as_str()).filter(|to| !drawing.allows(from, to)) {
                findings.push(format!(
                    "{} uses {}, but no arrows in {PAGE} lead from {from} to {to}; move what both need to a lower folder",
                    package.name, used.name
                ));
            }
        }
    }
    Ok(findings)
}

/// The node of the drawing that contains the crate in this directory.
fn node_of(directory: &Path) -> &str {
    let mut names = directory.iter().filter_map(|name| name.to_str());
    match (names.next(), names.next()) {
        (Some("crates"), Some(folder)) => folder,
        (Some("e2e" | "xtask"), _) => TESTING,
        _ => PROCESSES,
    }
}

/// The targets of each folder's arrows.
struct Drawing<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Drawing<'a> {
    /// Reads Mermaid lines such as `a["label"] --> b & c --> d`.
    fn parse(page: &'a str) -> Drawing<'a> {
        let name = |node: &'a str| node.split_once('[').map_or(node, |(name, _)| name).trim();
        let mut arrows = BTreeMap::<_, Vec<_>>::new();
        for (_, line) in markdown::section(page, "Folders").unwrap_or_default() {
            for (sources, targets) in line.split("-->").zip(line.split("-->").skip(1)) {
                for source in sources.split('&') {
                    arrows.entry(name(source)).or_default().extend(targets.split('&').map(name));
                }
            }
        }
        Drawing(arrows)
    }

    fn allows(&self, from: &str, to: &str) -> bool {
        from == to || from == TESTING || self.leads(from, to)
    }

    fn cyclic(&self) -> impl Iterator<Item = &str> {
        self.0.keys().copied().filter(|folder| self.leads(folder, folder))
    }

    fn leads(&self, from: &str, to: &str) -> bool {
        let (mut reached, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(folder) = pending.pop() {
            let targets = self.0.get(folder).into_iter().flatten().copied();
            pending.extend(targets.filter(|target| reached.insert(*target)));
        }
        reached.contains(to)
    }
}

#[cfg(test)]
mod tests {
    use super::Drawing;

    const PAGE: &str = "## Folders\n  top[\"x, y\"] --> left & right\n  left & right --> low --> base\n";

    #[test]
    fn a_dependency_must_follow_the_arrows() {
        let drawing = Drawing::parse(PAGE);
        for (from, to) in [("top", "right"), ("top", "base"), ("low", "low"), ("testing", "top")] {
            assert!(drawing.allows(from, to), "{from} may use {to}");
        }
        for (from, to) in [("base", "low"), ("left", "right"), ("new", "base"), ("top", "testing")] {
            assert!(!drawing.allows(from, to), "{from} must not use {to}");
        }
    }

    #[test]
    fn an_arrow_that_points_up_is_a_cycle() {
        assert_eq!(Drawing::parse(PAGE).cyclic().count(), 0);
        let page = format!("{PAGE}  low --> left\n");
        assert_eq!(Vec::from_iter(Drawing::parse(&page).cyclic()), ["left", "low"]);
    }
}
