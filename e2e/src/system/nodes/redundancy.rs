//! The redundancy of a volume changes under writers that verify, while agents and the metadata leader are killed.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use tooling::tree;

use super::replicas::is_whole;
use super::{Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::{until, until_some};
use crate::system::crash::{Load, Running};

/// The data that exists before the first change.
const KEPT: usize = 64 << 20;

/// The rate limit that keeps a job running until the faults are injected.
const SLOW: &str = "1MiB";

const WITHIN: Duration = Duration::from_secs(120);

/// Runs the test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("redundancy")?.join("lab");
    let shape = Shape { metadata: 3, agents: 4, clients: 1, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let right = tally.test("nodes", "a volume in use goes from two copies to three and back", || {
        there_and_back(run, &mut lab)
            .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
    });
    if right { lab.down() } else { Ok(()) }
}

fn there_and_back(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let kept = mount.join("kept");
    fs::write(&kept, content(run.seed, KEPT)).context("write the first file")?;
    File::open(&kept).and_then(|file| file.sync_all()).context("sync the first file")?;
    let mut load = Load::new(&mount, run.seed)?;
    // Three copies must survive the loss of any two agents, and two copies that of one.
    for (copies, stopped) in [(3, &["agent-1", "agent-2"][..]), (2, &["agent-3"][..])] {
        load.run(&mount, |running| {
            change(lab, running, copies)?;
            running.begin();
            Ok(())
        })
        .with_context(|| format!("change to replica:{copies}"))?;
        // A new engine has cached nothing.
        lab.kill(&target("client-1")?)?;
        load.check()?;
        until(WITHIN, "all copies", || Ok(has_copies(lab, copies)))?;
        stopped.iter().try_for_each(|agent| lab.stop(&target(agent)?))?;
        let read = fs::read(&kept).with_context(|| format!("read without {stopped:?}"))?;
        ensure!(read == content(run.seed, KEPT), "the first file differs at replica:{copies}");
        stopped.iter().try_for_each(|agent| lab.resume(&target(agent)?))?;
        until(WITHIN, "all copies after the restart", || Ok(has_copies(lab, copies)))?;
    }
    Ok(())
}

fn change(lab: &mut Lab, running: &Running<'_>, copies: u64) -> anyhow::Result<()> {
    goes_on(running)?;
    let undisturbed = sync_rate(running, || {
        std::thread::sleep(Duration::from_secs(5));
        Ok(())
    })?;
    ask(lab, &["job", "limit", SLOW])?;
    ask(lab, &["policy", "set", "volume-1", "--redundancy", &format!("replica:{copies}")])?;
    for part in ["agent-1", "leader", "agent-3"] {
        let before = job(lab)?["done_bytes"].as_u64();
        until(WITHIN, "progress of the job", || Ok(job(lab)?["done_bytes"].as_u64() != before))?;
        ensure!(job(lab)?["state"] == "running", "void: the job ended before {part} was killed");
        lab.kill(&target(part)?)?;
        goes_on(running).with_context(|| format!("after {part} was killed"))?;
        until(WITHIN, "three metadata replicas", || is_whole(lab, 3))?;
    }
    // The rate is measured beside the job alone, without the rebuild that follows the kills.
    let data = || lab.leader().and_then(|leader| lab.status(&leader)).map(|status| status["data"].clone());
    until(WITHIN, "the end of the rebuild", || {
        Ok(data().is_ok_and(|data| data["slots_filling"] == 0 && data["slots_absent"] == 0))
    })?;
    ask(lab, &["job", "limit", "none"])?;
    let has_ended = || {
        // Each look starts processes, which would slow the writers down too.
        std::thread::sleep(Duration::from_secs(1));
        Ok(job(lab)?["state"] != "running")
    };
    let during = sync_rate(running, || until(WITHIN, "the end of the job", has_ended))?;
    let job = job(lab)?;
    ensure!(job["state"] == "done", "the job did not succeed: {job}");
    let ratio = during / undisturbed;
    println!(
        "nodes: during the job for replica:{copies}, writers synced at {ratio:.2} of their undisturbed rate"
    );
    Ok(())
}

/// Syncs per second while `during` runs.
fn sync_rate(running: &Running<'_>, during: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let (before, began) = (running.syncs(), Instant::now());
    during()?;
    Ok((running.syncs() - before) as f64 / began.elapsed().as_secs_f64())
}

/// Runs a command on the leader. It is repeated during an election, and until the feature level is raised.
fn ask(lab: &Lab, args: &[&str]) -> anyhow::Result<String> {
    let mut last = String::new();
    let answer = until_some(WITHIN, "an answer", || {
        let answer = lab.leader().and_then(|leader| lab.command(&leader, args));
        Ok(answer.map_err(|error| last = format!("{error:#}")).ok())
    });
    answer.context(last)
}

/// The latest change of the volume's redundancy.
fn job(lab: &Lab) -> anyhow::Result<Value> {
    let mut jobs: Vec<Value> =
        serde_json::from_str(&ask(lab, &["policy", "history", "volume-1", "--json"])?)?;
    jobs.pop().context("there is no job")
}

fn has_copies(lab: &Lab, copies: u64) -> bool {
    lab.leader().and_then(|leader| lab.status(&leader)).is_ok_and(|status| {
        let data = &status["data"];
        data["at_risk"] == false && data["copies"] == copies && data["copies_now"] == copies
    })
}
