//! The metadata grow from one replica to three and five, and shrink to three: writers wait, and nothing that was acknowledged is lost.

use anyhow::{Context, ensure};
use tooling::tree;

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::crash::{Load, Running};

/// The log is purged often, so that new replicas need snapshots.
const TUNING: &str = "beat_commands=50";

/// The case, on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("growth")?;
    let shape = Shape { clients: 1, places: 5, tuning: TUNING.to_string(), ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let right = tally.test("nodes", "the metadata grow from one replica to five and shrink to three", || {
        changes(run, &mut lab)
            .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
    });
    if right { lab.down() } else { Ok(()) }
}

fn changes(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let mut load = Load::new(&mount, run.seed)?;
    let ((), syncs) = load.run(&mount, |running| {
        for count in [3, 5] {
            lab.grow_metadata(count)?;
            survives_failover(lab, running, count).with_context(|| format!("growing to {count}"))?;
            // Until here the first one was started as it was alone. Blank it would begin another group.
            lab.name_replicas()?;
        }
        shrinks(lab, running).context("shrinking to 3")?;
        running.begin();
        Ok(())
    })?;
    ensure!(syncs > 100, "only {syncs} syncs: the writers did not write");
    load.check().map(drop)
}

/// So many replicas have all, writers go on, and do so without the one that leads.
fn survives_failover(lab: &mut Lab, running: &Running<'_>, count: u8) -> anyhow::Result<()> {
    until(REPLACED_WITHIN, "all replicas with a vote", || is_whole(lab, count.into()))?;
    goes_on(running)?;
    let leader = target(&lab.leader()?)?;
    lab.kill(&leader)?;
    goes_on(running).with_context(|| format!("without {leader}"))?;
    until(REPLACED_WITHIN, "all replicas again", || is_whole(lab, count.into()))
}

/// Two of five leave, the first one of all among them if it follows.
fn shrinks(lab: &mut Lab, running: &Running<'_>) -> anyhow::Result<()> {
    let leader = lab.leader()?;
    let others = (1..=5).map(|number| format!("metadata-{number}")).filter(|name| *name != leader);
    let gone: Vec<String> = others.take(2).collect();
    lab.remove_metadata(&leader, &gone)?;
    survives_failover(lab, running, 3)
}
