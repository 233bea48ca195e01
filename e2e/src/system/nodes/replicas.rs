//! Failover between three replicas of the metadata: whatever happens to the leader, applications wait a moment, and
//! nothing that was acknowledged is lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tooling::tree;

use super::{Pauses, Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::crash::Load;

/// An emptied or new replica has all rows and a vote within this.
pub const REPLACED_WITHIN: Duration = Duration::from_secs(60);

/// A grace period for disks that no test outlasts.
const TUNING: &str = "cold_ms=3600000";

/// The cases, on a cluster of their own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("replicas")?.join("lab");
    let shape = Shape { metadata: 3, clients: 1, tuning: TUNING.to_string(), ..Shape::for_tests() };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let logs = || format!("with seed {}; logs are in {}", run.seed, dir.display());
    let mut load = Load::new(&lab.mount(1), run.seed)?;
    let right =
        tally.test(
            "nodes",
            "writers go on without an agent, and without the leader's node, right after a start",
            || nodes_go(&mut lab, &mut load).with_context(logs),
        ) && tally.test("nodes", "whatever becomes of the leader of three replicas, writers go on", || {
            leaders_go(run, &mut lab, &mut load).with_context(logs)
        });
    if right { lab.down() } else { Ok(()) }
}

/// The grace period for disks is for the start of a whole cluster: not for a disk that was there since, not for a leader
/// that returns after a stall, and not for a failover.
fn nodes_go(lab: &mut Lab, load: &mut Load) -> anyhow::Result<()> {
    load.run(&lab.mount(1), |running| {
        for (with_stall, with_leader) in [(false, false), (true, false), (false, true)] {
            goes_on(running)?;
            until(REPLACED_WITHIN, "all copies and replicas", || {
                Ok(is_whole(lab, 3)? && data(lab)["at_risk"] == false)
            })?;
            let leader = lab.leader()?;
            let mut gone = vec![target(&leader.replace("metadata", "agent"))?];
            gone.extend(with_leader.then_some(target(&leader)?));
            gone.iter().try_for_each(|part| lab.stop(part))?;
            if with_stall {
                stall(lab, &leader)?;
            }
            let went_on = until(REPLACED_WITHIN, "a disk that is given up", || {
                Ok(data(lab)["slots_absent"].as_u64() > Some(0))
            })
            .and_then(|()| goes_on(running));
            gone.iter().try_for_each(|part| lab.resume(part))?;
            went_on.with_context(|| format!("without {gone:?}"))?;
        }
        running.begin();
        Ok(())
    })?;
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    load.check().map(drop)
}

/// Freezes the followers until the leader has stopped serving. It then usually serves again in the same term.
fn stall(lab: &Lab, leader: &str) -> anyhow::Result<()> {
    let names = (1..=3).map(|number| format!("metadata-{number}")).filter(|name| name != leader);
    let followers: Vec<_> = names.map(|name| target(&name)).collect::<anyhow::Result<_>>()?;
    followers.iter().try_for_each(|part| lab.freeze(part))?;
    // Only a serving leader reports the scrub.
    let stopped = until(REPLACED_WITHIN, "a leader that stops serving", || {
        Ok(lab.status(leader).is_ok_and(|status| status["scrub"].is_null()))
    });
    followers.iter().try_for_each(|part| lab.thaw(part))?;
    stopped
}

/// What the leader tells of the copies of the data; null while there is none.
fn data(lab: &Lab) -> serde_json::Value {
    lab.leader()
        .and_then(|leader| lab.status(&leader))
        .map(|status| status["data"].clone())
        .unwrap_or_default()
}

fn leaders_go(run: &Run, lab: &mut Lab, load: &mut Load) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let rounds = run.size(1, 2, 25);
    let pauses = Pauses::default();
    let (told, syncs) = std::thread::scope(|scope| {
        let probe = scope.spawn(|| pauses.probe(&mount.join("probe")));
        let done = load.run(&mount, |running| {
            let mut told = Vec::new();
            for _ in 0..rounds {
                for what in ["killed", "cut from power", "frozen", "cut off", "stopped in order", "emptied"] {
                    let leader = lab.leader()?;
                    let part = target(&leader)?;
                    pauses.longest.store(0, Ordering::Release);
                    match what {
                        "killed" => lab.kill(&part)?,
                        "cut from power" => lab.power(&part).map(|_| ())?,
                        "frozen" => lab.freeze(&part)?,
                        "cut off" => lab.cut(&part)?,
                        "stopped in order" => lab.restart(&part)?,
                        _ => {
                            lab.stop(&part)?;
                            lab.wipe(&part)?;
                            lab.resume(&part)?;
                        }
                    }
                    goes_on(running).with_context(|| format!("after this: {leader} {what}"))?;
                    match what {
                        "frozen" => lab.thaw(&part)?,
                        "cut off" => lab.heal(&part)?,
                        _ => {}
                    }
                    goes_on(running).with_context(|| format!("after the end of this: {leader} {what}"))?;
                    told.push((what, pauses.longest.load(Ordering::Acquire)));
                    // With two away none could go on.
                    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
                }
            }
            running.begin();
            Ok(told)
        });
        pauses.ended.store(true, Ordering::Release);
        match probe.join() {
            Ok(probed) => probed.context("the probe failed")?,
            Err(_) => bail!("the probe panicked"),
        }
        done
    })?;
    for (what, longest) in told {
        println!("nodes: leader {what}: the longest write and fsync took {longest} ms");
    }
    ensure!(syncs > 100, "only {syncs} syncs: the writers did not write");
    load.check().map(drop)
}

/// Whether so many replicas have votes, and none of them is away or lags far behind.
pub fn is_whole(lab: &Lab, count: usize) -> anyhow::Result<bool> {
    let Ok(leader) = lab.leader() else { return Ok(false) };
    Ok(lab.status(&leader).is_ok_and(|status| has_voters(&status, count)))
}

/// As [`is_whole`], by the status document of a replica.
pub fn has_voters(status: &serde_json::Value, count: usize) -> bool {
    let Some(all) = status["metadata"]["replicas"].as_array() else { return false };
    let is_there = |one: &serde_json::Value| {
        ["leads", "follows"].iter().any(|state| one["state"] == *state)
            && one["behind"].as_u64().is_some_and(|behind| behind < 1_000)
    };
    all.len() == count && all.iter().all(is_there)
}
