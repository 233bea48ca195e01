//! Each single disk is destroyed while the processes are killed, on one machine and on two nodes. The steps of
//! docs/operate/metadata-copies.md bring all files back.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::shell;

use super::files::{Damage, Files};
use crate::harness::launch::Launcher;
use crate::harness::loopback::Loopback;
use crate::harness::served::{self, Served, Up, number};
use crate::harness::wait::until;
use crate::system::{Run, Tally};

const PATIENCE: Duration = Duration::from_secs(120);

const CAPACITY: &str = "300MiB";

/// Small logs make the many starts quick.
const TUNING: &str = "raft_log_bytes=16777216,journal_bytes=8388608,segment_bytes=1048576";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("lost-disk")?;
    tally.test("backup", "one machine loses each disk in turn", || one_machine(&scratch, run.seed));
    let scratch = run.scratch("lost-node")?;
    tally.test("backup", "two nodes lose each disk in turn", || two_nodes(&scratch, run.seed));
    let scratch = run.scratch("empty-start")?;
    tally.test("backup", "empty metadata leaves the copies alone", || empty_start(&scratch));
    let scratch = run.scratch("advice")?;
    tally.test("backup", "up names the restore with all disks", || advice(&scratch, run.seed));
    let scratch = run.scratch("older-copy")?;
    tally.test("backup", "up refuses an older copy of its data directory", || older_copy(&scratch));
    Ok(())
}

/// The files of a volume, and a log whose last lines were synced but are still in the intent log.
struct Content {
    files: Files,
    log: Vec<u8>,
}

impl Content {
    fn write(mount: &Path, seed: u64) -> anyhow::Result<Content> {
        let files = Files::new(seed, 12);
        files.write_all(mount)?;
        Ok(Content { files, log: Vec::new() })
    }

    /// Overwrites and deletes files, and returns the open log once the old data has left the disks. So a copy of the metadata
    /// that lacked these changes would name data that is gone.
    fn change(&mut self, mount: &Path, status: &dyn Fn() -> anyhow::Result<Value>) -> anyhow::Result<File> {
        until(PATIENCE, "did two disks have the metadata and all data", || {
            let status = status()?;
            Ok(status["metadata"]["disk_copies"]["current"] == 2 && status["data"]["at_risk"] == false)
        })?;
        self.files.change(mount)?;
        let mut log = File::options().append(true).create(true).open(mount.join("log"))?;
        for line in 0..5 {
            let line = format!("line {line}\n").repeat(1_000);
            log.write_all(line.as_bytes()).and_then(|()| log.sync_all())?;
            self.log.extend(line.as_bytes());
        }
        // Reclaim frees the two of these in turn, so the second one only after all that is above.
        for _ in 0..2 {
            let (last, reclaimed) = (mount.join("last"), number(&status()?, "/data/reclaimed")?);
            fs::write(&last, [1; 100_000]).and_then(|()| File::open(&last)?.sync_all())?;
            fs::remove_file(last)?;
            until(PATIENCE, "was data freed", || Ok(number(&status()?, "/data/reclaimed")? > reclaimed))?;
        }
        Ok(log)
    }

    fn compare(&self, mount: &Path) -> anyhow::Result<()> {
        ensure!(fs::read(mount.join("log"))? == self.log, "the log has other lines");
        self.files.compare(mount, &[], Damage::None)
    }
}

fn kill(served: Served, log: File) -> anyhow::Result<()> {
    let mount = served.mount().to_owned();
    served.kill()?;
    drop(log);
    served::detach(&mount);
    Ok(())
}

fn restore(data: &Path, disks: &[&PathBuf]) -> anyhow::Result<String> {
    let mut args = vec!["metadata".to_owned(), "restore".to_owned()];
    args.extend(disks.iter().map(|disk| format!("--disk={}", disk.display())));
    shell::read(Launcher::built().tuned(TUNING).command(None).args(args).arg("--data").arg(data))
}

fn one_machine(scratch: &Path, seed: u64) -> anyhow::Result<()> {
    let with = |disks: &[PathBuf; 2]| {
        let mut up = Up { tuning: TUNING.into(), ..Up::in_folder(scratch, CAPACITY) };
        up.args.push("--redundancy=replica:2".into());
        up.args.extend(disks.iter().map(|disk| format!("--disk={}", disk.display())));
        up
    };
    let mut disks = ["first", "second"].map(|name| scratch.join(name));
    let mut served = with(&disks).start()?;
    let mut content = Content::write(served.mount(), seed)?;
    // The data directory alone, then with either disk, as if they shared a device, and then a disk alone.
    for (round, (loses_metadata, lost)) in
        [(true, None), (true, Some(0)), (true, Some(1)), (false, Some(0))].into_iter().enumerate()
    {
        let log = content.change(served.mount(), &|| served.status())?;
        kill(served, log)?;
        if let Some(lost) = lost {
            fs::remove_file(&disks[lost])?;
            disks[lost] = scratch.join(format!("new-{round}"));
        }
        let up = with(&disks);
        if loses_metadata {
            fs::remove_dir_all(&up.data)?;
            let refused = up.command().output()?;
            let advice = String::from_utf8_lossy(&refused.stderr);
            ensure!(!refused.status.success() && advice.contains("metadata restore --disk"), "{advice}");
            let said = restore(&up.data, &Vec::from_iter(disks.iter().filter(|disk| disk.exists())))?;
            ensure!(!said.contains("damaged"), "{said}");
        }
        served = up.start()?;
        content.compare(served.mount()).with_context(|| format!("in round {round}"))?;
    }
    until(PATIENCE, "was fsck clean", || Ok(with(&disks).fsck().is_ok()))?;
    served.stop()?;
    with(&disks).fsck()
}

/// Only two of three disks have a copy of the metadata, but the restore needs all to find the data.
fn advice(scratch: &Path, seed: u64) -> anyhow::Result<()> {
    let mut up = Up { tuning: TUNING.into(), ..Up::in_folder(scratch, CAPACITY) };
    let disks = ["first", "second", "third"].map(|name| scratch.join(name).display().to_string());
    up.args.push("--redundancy=replica:2".into());
    up.args.extend(disks.iter().map(|disk| format!("--disk={disk}")));
    let served = up.start()?;
    Content::write(served.mount(), seed)?.change(served.mount(), &|| served.status())?;
    served.stop()?;
    let refusal = || up.command().output().map(|output| shell::printed(&output));

    fs::remove_dir_all(up.data.join("meta/rows/tables"))?;
    let said = refusal()?;
    ensure!(said.contains("docs/operate/metadata-copies.md"), "{said}");
    fs::remove_dir_all(&up.data)?;
    let said = refusal()?;
    ensure!(said.contains(&format!("metadata restore --disk {} --data", disks.join(" --disk "))), "{said}");
    Ok(())
}

fn older_copy(scratch: &Path) -> anyhow::Result<()> {
    let mut up = Up { tuning: TUNING.into(), ..Up::in_folder(scratch, CAPACITY) };
    up.args.push(format!("--disk={}", scratch.join("disk").display()));
    let (copy, bytes) = (scratch.join("copy"), random::content(1, 100_000));
    let write = |name: &str| -> anyhow::Result<()> {
        let served = up.start()?;
        fs::write(served.mount().join(name), &bytes)?;
        served.stop().map(drop)
    };
    write("old")?;
    shell::read(Command::new("cp").args(["-a", "--sparse=always"]).arg(&up.data).arg(&copy))?;
    write("new")?;
    fs::remove_dir_all(&up.data)?;
    fs::rename(&copy, &up.data)?;
    ensure!(up.start().is_err(), "the older copy has started");
    let log = fs::read_to_string(&up.log)?;
    ensure!(log.contains("is older than the data on its disks"), "{log}");

    for verb in ["backup", "restore"] {
        up.ask(&format!("metadata {verb} {}", scratch.join("backup").display()))?;
    }
    let served = up.start()?;
    ensure!(fs::read(served.mount().join("old"))? == bytes, "the old file has other bytes");
    served.stop().map(drop)
}

fn two_nodes(scratch: &Path, seed: u64) -> anyhow::Result<()> {
    let capacity = [format!("--capacity={CAPACITY}")];
    let mut cluster = Loopback::start(scratch, Launcher::built().tuned(TUNING), "a", &[], None)?;
    cluster.add_agent("data-a", "a", &capacity)?;
    cluster.add_agent("data-b", "b", &capacity)?;
    let status =
        |cluster: &Loopback| anyhow::Ok(serde_json::from_str::<Value>(&cluster.ask(["status", "--json"])?)?);
    let disks =
        |cluster: &Loopback| anyhow::Ok(status(cluster)?["disks"].as_array().cloned().unwrap_or_default());
    until(PATIENCE, "did both disks join", || Ok(disks(&cluster)?.len() == 2))?;
    let mut args: Vec<String> = cluster.client_flags("operator", "b")?.into();
    args.push("--redundancy=replica:2".into());
    let up = Up { args, ..Up::in_folder(scratch, CAPACITY) };
    let mut served = up.start()?;
    let mut content = Content::write(served.mount(), seed)?;
    // The metadata is on the lost node each time: first on a, and after its restore on b.
    for (lost, left) in [(0, 1), (1, 0)] {
        let log = content.change(served.mount(), &|| status(&cluster))?;
        let (lost_node, left_node) = (cluster.agents[lost].node.clone(), cluster.agents[left].node.clone());
        let old = disks(&cluster)?.into_iter().find(|disk| disk["node"] == lost_node).context("no disk")?;
        cluster.metadata.kill()?;
        cluster.agents[lost].daemon.kill()?;
        kill(served, log)?;
        for data in ["metadata".to_owned(), format!("data-{lost_node}")] {
            fs::remove_dir_all(scratch.join(data))?;
        }

        let disk = scratch.join(format!("data-{left_node}/disks/disk-0"));
        ensure!(restore(&scratch.join("metadata"), &[&disk]).is_err(), "a disk that is in use was read");
        cluster.agents[left].daemon.stop()?;
        restore(&scratch.join("metadata"), &[&disk])?;
        cluster.metadata.restart()?;
        cluster.agents[left].daemon.restart()?;
        served = up.start()?;
        content.compare(served.mount()).with_context(|| format!("without node {lost_node}"))?;

        cluster.agents[lost].daemon.restart()?;
        let old = old["uuid"].as_str().context("a disk has no ID")?;
        until(PATIENCE, "was the lost disk retired", || {
            let is_listed = disks(&cluster)?.iter().any(|disk| disk["uuid"] == old);
            Ok(!is_listed || cluster.ask(["disk", "fail", old, "--yes"]).is_ok())
        })?;
    }
    until(PATIENCE, "was fsck clean", || Ok(cluster.ask(["fsck"]).is_ok()))?;
    served.stop().map(drop)
}

/// The only file is small, so the disks have nothing but the copies. Metadata in an empty directory must not take them.
fn empty_start(scratch: &Path) -> anyhow::Result<()> {
    let capacity = [format!("--capacity={CAPACITY}")];
    let mut cluster = Loopback::start(scratch, Launcher::built().tuned(TUNING), "a", &[], None)?;
    cluster.add_agent("data-a", "a", &capacity)?;
    cluster.add_agent("data-b", "b", &capacity)?;
    let data = scratch.join("metadata");
    // The command also prints the status when it fails.
    let status = || {
        let output =
            Launcher::built().command(None).args(["status", "--json", "--data"]).arg(&data).output()?;
        anyhow::Ok(serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default())
    };
    let list = |field: &str| anyhow::Ok(status()?[field].as_array().cloned().unwrap_or_default());
    until(PATIENCE, "did both disks join", || Ok(list("disks")?.len() == 2))?;
    let mut args: Vec<String> = cluster.client_flags("operator", "b")?.into();
    args.push("--redundancy=replica:2".into());
    let up = Up { args, ..Up::in_folder(scratch, CAPACITY) };
    let served = up.start()?;
    fs::write(served.mount().join("small"), "kept")?;
    until(PATIENCE, "were there two copies", || Ok(status()?["metadata"]["disk_copies"]["current"] == 2))?;
    served.stop()?;
    ensure!(list("disks")?.iter().all(|disk| disk["fragments"] == 0), "a disk has file data");
    cluster.metadata.stop()?;

    fs::remove_dir_all(&data)?;
    cluster.metadata.restart()?;
    until(PATIENCE, "were both disks refused", || {
        ensure!(list("disks")?.is_empty(), "the empty metadata has taken a disk");
        Ok(list("problems")?.iter().filter(|problem| problem["code"] == "disk-refused").count() == 2)
    })?;
    cluster.metadata.stop()?;
    cluster.agents[0].daemon.stop()?;
    restore(&data, &[&scratch.join("data-a/disks/disk-0")])?;
    cluster.metadata.restart()?;
    cluster.agents[0].daemon.restart()?;
    let served = up.start()?;
    ensure!(fs::read(served.mount().join("small"))? == b"kept", "the file has changed");
    served.stop().map(drop)
}
