//! A replica of the metadata that was away for more commands than the log has, and whose leader has changed: it gets all rows instead, and counts again.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, ensure};
use tooling::tree;

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;

/// Small logs, that are purged often.
const TUNING: &str = "beat_commands=50,raft_log_bytes=16777216,journal_bytes=8388608,segment_bytes=1048576";

/// Of an agent's disk: nearly nothing is stored.
const CAPACITY: u64 = 256 << 20;

/// What the replica misses.
const COMMANDS: u64 = 1_000_000;

/// So many commands are made durable together.
const SYNCED: u64 = 500;

/// The case, on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("missed")?.join("lab");
    let shape = Shape {
        metadata: 3,
        agents: 1,
        clients: 1,
        capacity: CAPACITY,
        redundancy: "replica:1".to_string(),
        plain_disks: true,
        tuning: TUNING.to_string(),
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let right = tally.test("nodes", "a replica that missed more than the log has comes back", || {
        misses(COMMANDS, &mut lab).with_context(|| format!("logs are in {}", dir.display()))
    });
    if right { lab.down() } else { Ok(()) }
}

fn misses(commands: u64, lab: &mut Lab) -> anyhow::Result<()> {
    let (mount, leader) = (lab.mount(1), lab.leader()?);
    let others = (1..=3).map(|number| format!("metadata-{number}"));
    let away = others.into_iter().find(|name| *name != leader).context("there are others")?;
    // It names the rows that came with a snapshot, see docs/FORMATS/raft-log.md.
    let pointer = lab.data(&away)?.join("meta/rows.current");
    let before = fs::read(&pointer).ok();
    fs::write(mount.join("0"), "moved").context("make a file")?;
    lab.stop(&target(&away)?)?;
    rename(&mount, 0..commands)?;
    // The leader's backlog ends with it.
    lab.stop(&target(&leader)?)?;
    lab.resume(&target(&leader)?)?;
    lab.resume(&target(&away)?)?;
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    ensure!(fs::read(&pointer).ok() != before, "void: the log had all that {away} missed");
    // Nothing goes on without its vote now.
    let leader = target(&lab.leader()?)?;
    lab.stop(&leader)?;
    rename(&mount, commands..commands + SYNCED)?;
    lab.resume(&leader)?;
    let names: Vec<_> =
        fs::read_dir(&mount).context("list the mount")?.flatten().map(|one| one.file_name()).collect();
    ensure!(names == [(commands + SYNCED).to_string().as_str()], "these files are there: {names:?}");
    Ok(())
}

/// Renames the file whose name is a number to the next one, again and again: a command each.
fn rename(mount: &Path, numbers: std::ops::Range<u64>) -> anyhow::Result<()> {
    let folder = File::open(mount).context("open the mount")?;
    for number in numbers {
        let next = number + 1;
        fs::rename(mount.join(number.to_string()), mount.join(next.to_string()))
            .with_context(|| format!("rename to {next}"))?;
        if next % SYNCED == 0 {
            folder.sync_all().context("sync the folder")?;
        }
    }
    Ok(())
}
