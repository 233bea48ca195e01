//! An agent that starts while one of its disks hangs.

use std::time::Duration;

use anyhow::ensure;

use super::{Run, Tally};
use crate::harness::disk::Disk;
use crate::harness::launch::Launcher;
use crate::harness::loopback::Loopback;
use crate::harness::wait::every;

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("nodes", "an agent serves its other disks while one hangs at its start", || {
        let dir = run.scratch("late-disk")?;
        let sick = Disk::new(&dir.join("sick"), 1 << 30)?;
        let mut servers = Loopback::start(&dir, Launcher::built(), "node", &[], None)?;
        let disks = [sick.folder(), &dir].map(|folder| format!("--disk={}", folder.join("image").display()));
        servers.add_agent("agent", "node", &[&disks[..], &["--capacity=256MiB".into()]].concat())?;
        serves(&servers, 2)?;

        servers.agents[0].daemon.stop()?;
        sick.hang()?;
        let restarted = servers.agents[0].daemon.restart().and_then(|()| serves(&servers, 1));
        let delayed = sick.recover();
        restarted?;
        ensure!(delayed > 0, "no request has reached the hung disk");
        serves(&servers, 2)?;
        servers.agents[0].daemon.stop()
    });
    Ok(())
}

/// Waits until the leader has exactly this many working disks.
fn serves(servers: &Loopback, count: usize) -> anyhow::Result<()> {
    every(Duration::from_millis(200)).until_ok(Duration::from_secs(60), || {
        let status: serde_json::Value = serde_json::from_str(&servers.ask(["status", "--json"])?)?;
        let disks = &status["disks"];
        let working = disks.as_array().into_iter().flatten().filter(|disk| disk["state"] == "ok");
        ensure!(working.count() == count, "not {count} working disks: {disks}");
        Ok(())
    })
}
