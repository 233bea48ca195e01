//! `holdfast volume` on one machine, and volumes and the status of each kind of process in a cluster.

mod cluster;
pub mod commands;

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::{Run, Tally};
use crate::harness::launch::Launcher;
use crate::harness::served::Up;

pub use cluster::run as in_cluster;

const MIB: u64 = 1 << 20;

/// Runs the tests on one machine.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("volumes", "a volume is created, grown, mounted and deleted", || {
        lifecycle(&run.scratch("volumes")?)
    });
    Ok(())
}

fn lifecycle(dir: &Path) -> anyhow::Result<()> {
    let (mut up, mount) = (Up::in_folder(dir, "256MiB"), dir.join("photos"));
    let data = up.data.clone();
    let holdfast = |line: &str| Launcher::built().ask(&data, line.split(' '));
    let served = up.start()?;
    holdfast("volume create photos --size 8MiB")?;
    refused(holdfast("volume create photos --size 9MiB"), "already exists")?;
    refused(holdfast("volume delete default --yes"), "while it is mounted")?;
    served.stop()?;

    fs::create_dir(&mount)?;
    up.args.push(format!("--mount=photos={}", mount.display()));
    let served = up.start()?;
    let write = |mebibytes: u64| fs::write(mount.join("file"), vec![7; (mebibytes * MIB) as usize]);
    ensure!(write(12).is_err(), "the volume did not keep its size when it was mounted");
    holdfast("volume resize photos --size 16MiB")?;
    write(12).context("write after `volume resize`")?;
    refused(holdfast("volume resize photos --size 15MiB"), "cannot shrink")?;
    holdfast(&format!("quota set {} --bytes 32MiB", mount.display()))?;
    write(24).context("write after `quota set`")?;
    let listed: Value = serde_json::from_str(&holdfast("volume list --json")?)?;
    ensure!(listed[1]["name"] == "photos" && listed[1]["size_bytes"] == 32 * MIB, "wrong listing: {listed}");
    served.stop()?;

    up.args.pop();
    let served = up.start()?;
    refused(holdfast("volume delete photos"), "--yes")?;
    holdfast("volume delete photos --yes")?;
    ensure!(!holdfast("volume list")?.contains("photos"), "the deleted volume is still listed");
    served.stop()?;
    up.fsck()
}

/// Checks that a command failed with an error that contains `says`.
pub(super) fn refused<T>(done: anyhow::Result<T>, says: &str) -> anyhow::Result<()> {
    let error = done.err().with_context(|| format!("the command succeeded; expected {says:?}"))?;
    ensure!(format!("{error:#}").contains(says), "expected {says:?}, got: {error:#}");
    Ok(())
}
