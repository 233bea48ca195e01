//! The stage `cluster` of `cargo xtask test`: each suite starts a lab, runs checks on it, and removes it.

use anyhow::bail;
use tooling::tally::Tally;
use tooling::{setup, tree};

use super::checks::{self, Outcome};
use super::cluster::Cluster;
use super::lab::Lab;
use super::{TEST_IMAGE, Up};

/// The checks that run on every merge.
const SMOKE: &[&str] = &["values", "modes", "sanity", "nodes", "shared"];

/// Runs [`SMOKE`] on three nodes, with prebuilt Kubernetes binaries if they are available.
pub fn smoke(tally: &mut Tally) -> anyhow::Result<()> {
    run(tally, &Up { from_source: false, ..lab(3) }, SMOKE)
}

/// Runs checks on a lab with this many nodes, built from the Go modules in `e2e/tools`.
pub fn full(tally: &mut Tally, nodes: u8, checks: &[&str]) -> anyhow::Result<()> {
    run(tally, &lab(nodes), checks)
}

/// Runs the check `platforms`, which installs Holdfast itself, on an IPv6 lab.
pub fn platforms(tally: &mut Tally) -> anyhow::Result<()> {
    run(tally, &Up { ipv6: true, empty: true, ..lab(3) }, &["platforms"])
}

/// Runs the check `growth`, which installs Holdfast on one node of three.
pub fn growth(tally: &mut Tally) -> anyhow::Result<()> {
    run(tally, &Up { empty: true, ..lab(3) }, &["growth"])
}

/// Runs the check `release`, which installs Holdfast from a registry.
pub fn release(tally: &mut Tally) -> anyhow::Result<()> {
    run(tally, &Up { empty: true, ..lab(3) }, &["release"])
}

/// Runs the check `release-upgrade`, if there is a binary of the previous release.
pub fn release_upgrade(tally: &mut Tally) -> anyhow::Result<()> {
    setup::given("HOLDFAST_OLD_BINARY", "a binary of the previous release")?;
    run(tally, &Up { empty: true, ..lab(3) }, &["release-upgrade"])
}

/// Installs Prometheus, which no other check needs, and runs the check `monitoring`.
pub fn monitoring(tally: &mut Tally) -> anyhow::Result<()> {
    setup::packages(setup::PROMETHEUS)?;
    full(tally, 3, &["monitoring"])
}

fn lab(nodes: u8) -> Up {
    // Outside the scratch directory, which is cleared: this one is needed to stop the lab of an interrupted run.
    let dir = tree::target().join("lab");
    Up { dir, nodes, binary: None, empty: false, from_source: true, ipv6: false, no_priority_limit: false }
}

fn run(tally: &mut Tally, up: &Up, checks: &[&str]) -> anyhow::Result<()> {
    let dir = &up.dir;
    if dir.exists() {
        super::down(dir)?;
    }
    let tested = super::up(up).and_then(|()| {
        if checks.iter().any(|name| checks::NEED_SECOND_IMAGE.contains(name)) {
            super::load(dir, None, checks::SECOND_TAG)?;
        }
        let cluster = Cluster::new(&Lab::in_folder(dir)?.kubeconfig())?;
        for name in checks {
            tally.test("cluster", name, || match checks::run_one(&cluster, TEST_IMAGE, name)? {
                Outcome::Passed => Ok(()),
                // The lab provides everything that a check can need.
                Outcome::Skipped(need) => bail!("skipped: {need}"),
            });
        }
        Ok(())
    });
    if (tested.is_err() || tally.failed() > 0)
        && let Err(error) = Lab::in_folder(dir).and_then(|lab| lab.copy_logs(&tree::scratch()?))
    {
        println!("cluster: cannot keep the lab's logs: {error:#}");
    }
    let stopped = if dir.exists() { super::down(dir) } else { Ok(()) };
    tested.and(stopped)
}
