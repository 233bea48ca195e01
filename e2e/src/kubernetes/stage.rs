//! Holdfast on a real Kubernetes of this machine: the tests of `cargo xtask e2e run`.

use std::path::Path;

use crate::kubernetes;
use crate::system::{Run, Tally};
use tooling::tree;

pub fn run(_run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    // Not in the scratch folder: what is cleared there could be all that tells of a lab that an interrupted run left.
    let dir = tree::target().join("lab");
    let on_three = [
        "values",
        "ephemeral",
        "by-hand",
        "sanity",
        "nodes",
        "shared",
        "bad-input",
        "rights",
        "reinstall",
        "secrets",
    ];
    for (nodes, tests) in [(1, &["claim"][..]), (3, &on_three[..])] {
        let tested = on_cluster(&dir, nodes, tests)?;
        tally.passed += tested.passed;
        // CI has all that a test can need: none may be skipped.
        for (test, error) in tested.failed.into_iter().chain(tested.skipped) {
            tally.fail(test, error);
        }
    }
    Ok(())
}

fn on_cluster(dir: &Path, nodes: u8, tests: &[&str]) -> anyhow::Result<kubernetes::Tally> {
    if dir.exists() {
        kubernetes::down(dir)?;
    }
    let up = kubernetes::Up { dir: dir.to_path_buf(), nodes, binary: None, empty: false };
    let tested = kubernetes::up(&up).and_then(|()| kubernetes::test(dir, tests));
    // Whatever happened: nothing of it may run on.
    let ended = kubernetes::down(dir);
    let tally = tested?;
    ended.map(|()| tally)
}
