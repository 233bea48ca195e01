//! A node that is revoked by mistake loses nothing: its writers wait until it is admitted again.

use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::tree;

use super::{GOES_ON_WITHIN, Run, Tally, goes_on};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::crash::Load;

/// The suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("revoked")?.join("lab");
    let lab = Lab::start(&dir, &tree::holdfast(), &Shape::for_tests())?;
    let is_right = tally.test("nodes", "the writers of a revoked node wait until it is admitted", || {
        revoke_and_admit(run, &lab).with_context(|| format!("logs are in {}", dir.display()))
    });
    if is_right { lab.down() } else { Ok(()) }
}

fn revoke_and_admit(run: &Run, lab: &Lab) -> anyhow::Result<()> {
    let (leader, mount) = (lab.leader()?, lab.mount(1));
    let mut load = Load::new(&mount, run.seed)?;
    load.run(&mount, |running| {
        goes_on(running)?;
        // The command needs the feature level, which a new cluster raises within seconds.
        until(GOES_ON_WITHIN, "the revocation", || {
            Ok(lab.command(&leader, &["node", "revoke", "node-1"]).is_ok())
        })?;
        let listed = lab.command(&leader, &["node", "revoked"])?;
        ensure!(listed.contains("node-1"), "the node is not listed: {listed}");
        until(GOES_ON_WITHIN, "the agent of the revoked node offline", || {
            let nodes: serde_json::Value =
                serde_json::from_str(&lab.command(&leader, &["node", "list", "--json"])?)?;
            Ok(nodes[0]["name"] == "node-1" && nodes[0]["online"] == false)
        })?;
        let before = running.syncs();
        std::thread::sleep(Duration::from_secs(2));
        ensure!(running.syncs() == before, "the revoked node still syncs");
        ensure!(lab.status(&leader)?["refused"]["removed-node"].as_u64() > Some(0), "nothing was counted");
        std::fs::write(lab.mount(2).join("beside"), [1; 20_000]).context("write on another node")?;
        lab.command(&leader, &["node", "admit", "node-1"])?;
        goes_on(running)?;
        running.begin();
        Ok(())
    })?;
    load.check().map(drop)
}
