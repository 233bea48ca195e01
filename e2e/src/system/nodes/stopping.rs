//! A client is told to stop while it has writes that no agent can take.

use std::fs;

use anyhow::{Context, ensure};
use random::content;
use rustix::process::{Pid, Signal, kill_process};
use tooling::tree;

use super::{GOES_ON_WITHIN, Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until_some;

/// The first client waits for the agent, and the second is told to give up.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("stopping")?;
    let redundancy = "replica:1".to_string();
    let shape = Shape { agents: 1, clients: 0, redundancy, plain_disks: true, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let passed =
        tally.test("nodes", "a stopping client waits for the disks until it is told to quit", || {
            let (agent, data) = (target("agent-1")?, content(run.seed, 300_000));
            let mounts = [lab.add_client(1, "kept")?, lab.add_client(2, "dropped")?];
            lab.freeze(&agent)?;
            mounts.iter().try_for_each(|mount| fs::write(mount.join("file"), &data))?;
            begin_stop(&lab, "client-1")?;
            signal(lab.pid("client-1")?, Signal::TERM)?;
            signal(begin_stop(&lab, "client-2")?, Signal::QUIT)?;
            lab.remove_client(2).context("SIGQUIT does not end the wait")?;
            lab.status("client-1").context("the waiting client does not answer")?;
            lab.thaw(&agent)?;
            lab.remove_client(1)?;
            ensure!(fs::read(lab.add_client(3, "kept")?.join("file"))? == data, "the file differs");
            Ok(())
        });
    if passed { lab.down() } else { Ok(()) }
}

/// Sends SIGTERM, and returns the process that the client's warning names.
fn begin_stop(lab: &Lab, client: &str) -> anyhow::Result<u32> {
    signal(lab.pid(client)?, Signal::TERM)?;
    until_some(GOES_ON_WITHIN, "a warning that names the way out", || {
        let log = fs::read_to_string(lab.home(client).join("log"))?;
        let rest = log.split_once("kill -QUIT ").map_or("", |(_, rest)| rest);
        Ok(rest.split_once(|c: char| !c.is_ascii_digit()).and_then(|(pid, _)| pid.parse().ok()))
    })
}

fn signal(pid: u32, signal: Signal) -> anyhow::Result<()> {
    Ok(kill_process(Pid::from_raw(pid as i32).context("it does not run")?, signal)?)
}
