//! Loss of the metadata's quorum. If the majority comes back, writers have only waited; if it is gone for good, the replica that is
//! left is recovered as docs/troubleshooting.md describes.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tooling::tree;

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape, Target};
use crate::harness::wait::until;
use crate::system::crash::Load;

/// The cases, on a cluster of their own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("quorum")?.join("lab");
    let shape = Shape { metadata: 3, clients: 1, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let mut load = Load::new(&lab.mount(1), run.seed)?;
    let logs = || format!("with seed {}; logs are in {}", run.seed, dir.display());
    // Longer than a client may be silent.
    let outage = Duration::from_secs(run.count(12, 90));
    let right =
        tally.test("nodes", "writers wait for a majority of the metadata that is away", || {
            comes_back(&mut lab, &mut load, outage).with_context(logs)
        }) && tally.test("nodes", "the last replica of three is recovered, and grows to three", || {
            is_recovered(&mut lab, &mut load).with_context(logs)
        });
    if right { lab.down() } else { Ok(()) }
}

/// The two replicas beside this one.
fn others(kept: &str) -> anyhow::Result<Vec<Target>> {
    let all = (1..=3).map(|number| format!("metadata-{number}"));
    all.filter(|name| name != kept).map(|name| target(&name)).collect()
}

fn comes_back(lab: &mut Lab, load: &mut Load, outage: Duration) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    load.run(&mount, |running| {
        goes_on(running)?;
        let followers = others(&lab.leader()?)?;
        followers.iter().try_for_each(|one| lab.stop(one))?;
        let path = mount.join("without-quorum");
        let sync = std::thread::spawn(|| File::create(path)?.sync_all());
        // The outage itself: nothing is waited for.
        std::thread::sleep(outage);
        let was_answered = sync.is_finished();
        followers.iter().try_for_each(|one| lab.resume(one))?;
        sync.join().map_err(|_| anyhow!("a thread panicked"))?.context("sync during the outage")?;
        ensure!(!was_answered, "a leader without a quorum has acknowledged a sync");
        goes_on(running)?;
        running.begin();
        Ok(())
    })?;
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    load.check().map(drop)
}

/// The leader is what is left, so its log has all that was acknowledged.
fn is_recovered(lab: &mut Lab, load: &mut Load) -> anyhow::Result<()> {
    let (mount, client) = (lab.mount(1), target("client-1")?);
    let (kept, _) = load.run(&mount, |running| {
        goes_on(running)?;
        let kept = lab.leader()?;
        running.begin();
        lab.stop(&client)?;
        Ok(kept)
    })?;
    for lost in others(&kept)? {
        lab.stop(&lost)?;
        lab.wipe(&lost)?;
    }
    lab.stop(&target(&kept)?)?;
    lab.command(&kept, &["metadata", "recover", "--give-up-others"])?;
    lab.resume(&target("all")?)?;
    load.check().context("after the recovery")?;
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    lab.stop(&target(&kept)?)?;
    load.run(&mount, |running| goes_on(running).map(|()| running.begin()))?;
    load.check().map(drop).context("by the new replicas alone")
}
