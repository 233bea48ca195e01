//! All metadata replicas are lost, and the cluster is restored from a scheduled backup as
//! docs/operate/backup-and-restore.md describes.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::file_sets::{FILES, check_set, write_set};
use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;

const REPLICAS: [&str; 3] = ["metadata-1", "metadata-2", "metadata-3"];

const DEADLINE: Duration = Duration::from_secs(60);

/// The cases, on a cluster of their own. Each builds on the previous one.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("restore")?;
    let shape = Shape { metadata: 3, clients: 1, plain_disks: true, ..Shape::for_tests() };
    let mut lab = Lab::start(&scratch.join("lab"), &tree::holdfast(), &shape)?;
    let backup = scratch.join("holdfast.backup");
    let logs = || format!("logs are in {}", scratch.display());
    let right =
        tally.prerequisite("nodes", "every replica writes a scheduled backup, once", || {
            back_up(&mut lab, &backup).with_context(logs)
        }) && tally.prerequisite(
            "nodes",
            "all replicas are lost, and a backup brings the files back",
            || all_are_lost(&mut lab, &backup).with_context(logs),
        ) && tally.test("nodes", "the backup is restored again, and old replicas do not take over", || {
            again(&mut lab, &backup).with_context(logs)
        });
    if right { lab.down() } else { Ok(()) }
}

fn back_up(lab: &mut Lab, backup: &Path) -> anyhow::Result<()> {
    write_set(&lab.mount(1), "kept")?;
    for name in REPLICAS {
        lab.add_argument(name, format!("--backup-dir={}", lab.home(name).join("backups").display()))?;
        lab.restart(&target(name)?)?;
        until(DEADLINE, "a scheduled backup", || {
            Ok(lab.status(name)?["metadata"]["backup_age_seconds"].is_u64())
        })?;
    }
    for name in REPLICAS {
        lab.restart(&target(name)?)?;
        until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    }
    for name in REPLICAS {
        let files = scheduled(lab, name)?;
        ensure!(files.len() == 1, "{name} has written {files:?} within one interval");
        let listed: Value = serde_json::from_str(&lab.command(name, &["metadata", "backups", "--json"])?)?;
        ensure!(listed[0]["protection_id"].is_u64(), "the backup of {name} is not protected: {listed}");
    }
    fs::copy(&scheduled(lab, REPLICAS[2])?[0], backup).context("copy the backup")?;
    shell::read(Command::new(tree::holdfast()).args(["metadata", "verify"]).arg(backup)).map(drop)
}

fn scheduled(lab: &Lab, name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(lab.home(name).join("backups")).context("list the backups")?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// The agents and the client keep running.
fn all_are_lost(lab: &mut Lab, backup: &Path) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    write_set(&mount, "forgotten")?;
    for name in REPLICAS {
        lab.stop(&target(name)?)?;
        lab.wipe(&target(name)?)?;
    }
    lab.command(REPLICAS[0], &["metadata", "restore", &backup.to_string_lossy()])?;
    lab.resume(&target("all")?)?;
    ensure!(write_set(&mount, "fenced").is_err(), "a mount from before the restore can still write");
    finish(lab, "first")?;
    ensure!(!mount.join("forgotten").exists(), "a directory from after the backup exists");
    Ok(())
}

/// Restores over a directory, from standard input. The other two replicas are started by mistake, and elect a leader.
fn again(lab: &mut Lab, backup: &Path) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let newest = fs::metadata(mount.join("first").join((FILES - 1).to_string()))?.ino();
    REPLICAS.into_iter().try_for_each(|name| lab.stop(&target(name)?))?;
    let mut restore = Command::new(tree::holdfast());
    restore.args(["metadata", "restore", "-", "--data"]).arg(lab.data(REPLICAS[0])?);
    let restored = restore.stdin(File::open(backup)?).stdout(Stdio::null()).status().context("restore")?;
    ensure!(restored.success(), "the restore ended with {restored}");
    lab.resume(&target("all")?)?;
    let old = [lab.data(REPLICAS[1])?.to_owned(), lab.data(REPLICAS[2])?.to_owned()];
    until(DEADLINE, "the leader of the old replicas stops", || {
        Ok(old.iter().any(|data| data.join("meta/superseded").exists()))
    })?;
    for name in &REPLICAS[1..] {
        lab.stop(&target(name)?)?;
        lab.wipe(&target(name)?)?;
    }
    lab.resume(&target("all")?)?;
    finish(lab, "second")?;
    ensure!(!mount.join("first").exists(), "a directory from after the first restore exists");
    ensure!(fs::metadata(mount.join("second"))?.ino() > newest, "inode numbers are used again");
    Ok(())
}

/// The last steps of the manual. Then writes a new set, and reads it and the one in the backup from the disks.
fn finish(lab: &mut Lab, set: &str) -> anyhow::Result<()> {
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    let (mount, client) = (lab.mount(1), target("client-1")?);
    lab.restart(&client)?;
    until(DEADLINE, "the end of the restore job", || {
        let jobs: Value = serde_json::from_str(&lab.ask_leader(&["job", "list", "--json"])?)?;
        let jobs = jobs.as_array().context("a list of jobs")?;
        Ok(jobs.iter().rfind(|job| job["kind"] == "restore").is_some_and(|job| job["state"] == "done"))
    })?;
    write_set(&mount, set)?;
    lab.restart(&client)?;
    for set in ["kept", set] {
        check_set(&mount, set)?;
    }
    // It also reports missing copies, which are still being rebuilt if an agent was slow to return.
    until(DEADLINE, "a clean fsck", || Ok(lab.ask_leader(&["fsck"]).is_ok()))
}
