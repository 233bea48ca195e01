//! The disks of set 1 hang or fill up. The reports must say so, and set 0 must not suffer.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::{DEADLINE, Lab, Run, Shape, Tally, await_home, eventually, report, shape, start, volume};
use crate::harness::cluster::while_disks_hang;
use crate::harness::wait;
use crate::system::nodes::metadata_space::{LEFT, fill, free, is_full, put};

/// The server whose disk hangs.
const SICK: &str = "metadata-6";

/// Runs each test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("nodes", "hung and full disks in set 1 are reported, and affect only its volumes", || {
        let mut lab = start(&run.scratch("set-disks")?, Shape { plain_disks: false, ..shape() }, 2)?;
        lab.start_client(1, &[volume(0), volume(1)], &[])?;
        hung_target(&mut lab)?;
        full_set(&lab)?;
        lab.down()
    });
    tally.test("nodes", "a disk that hangs before its server has stored the table is reported", || {
        let mut lab = start(&run.scratch("table-disk")?, Shape { plain_disks: false, ..shape() }, 2)?;
        lab.start_servers(6)?;
        while_disks_hang(&[lab.home(SICK)], || {
            lab.request_servers(6)?;
            await_finding(&lab, "metadata-disks", "hangs")
        })?;
        await_home(&lab, 1, 1)?;
        lab.down()
    });
    Ok(())
}

/// Waits until `doctor` prints these words, and does not name the claim of set 0.
fn await_finding(lab: &Lab, check: &str, words: &str) -> anyhow::Result<()> {
    eventually(|| {
        let mut command = Command::new(tree::holdfast());
        command.args(["doctor", "--check", check, "--data"]).arg(lab.data(&lab.leader()?)?);
        let told = shell::printed(&shell::output(&mut command)?);
        ensure!(told.contains(words) && !told.contains(&volume(0)), "doctor says: {told}");
        Ok(())
    })
}

/// The disk hangs before the new replica has written to its log.
fn hung_target(lab: &mut Lab) -> anyhow::Result<()> {
    lab.start_servers(6)?;
    lab.request_servers(6)?;
    let lab = &*lab;
    wait::every(Duration::from_millis(5))
        .until(DEADLINE, "a new replica", || Ok(lab.stored_partitions(SICK)?.contains(&1)))?;
    while_disks_hang(&[lab.home(SICK)], || {
        await_finding(lab, "metadata-disks", "hangs")?;
        eventually(|| {
            let waiting = report(lab)?.servers.and_then(|servers| servers.waiting);
            ensure!(
                waiting.as_ref().is_some_and(|why| why.contains("hangs")),
                "the move waits for {waiting:?}"
            );
            Ok(())
        })
    })?;
    await_home(lab, 1, 1)
}

fn full_set(lab: &Lab) -> anyhow::Result<()> {
    let ([healthy, full], servers) = ([0, 1].map(|one| lab.mount(1).join(volume(one))), lab.servers_of(1));
    servers.iter().try_for_each(|name| fill(lab, name, LEFT))?;
    wait::until(DEADLINE, "a refused write", || Ok(is_full(&put(&full.join("refused")))))?;
    (0..5).try_for_each(|number| put(&healthy.join(number.to_string()))).context("write to set 0")?;
    eventually(|| {
        let (status, all) = (lab.status(&lab.leader()?)?, report(lab)?);
        ensure!(status["state"] == "read-only", "the state is {}", status["state"]);
        let sets = all.servers.iter().flat_map(|servers| &servers.sets);
        let short = sets.flat_map(|set| &set.servers).filter(|server| server.short_of_space).count();
        ensure!(short == servers.len(), "{short} servers are short of space");
        Ok(())
    })?;
    await_finding(lab, "space", "metadata partition 1 is read-only")?;
    for name in ["new-1", "new-2"] {
        lab.ask_leader(&["volume", "create", name, "--size=1GiB", "--redundancy=replica:2"])?;
    }
    servers.iter().try_for_each(|name| free(lab, name))?;
    wait::until(DEADLINE, "writable", || Ok(put(&full.join("again")).is_ok()))
}
