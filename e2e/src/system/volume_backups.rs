//! Stage `volume-backups`: `holdfast backup` against a bucket. Most modules use MinIO.
//!
//! | module | has |
//! |---|---|
//! | `one_machine` | backups, restores and extraction; bad input; expiry |
//! | `mount` | a mounted backup beside its snapshot; who may read it; a corrupt pack |
//! | `files` | the cost of a few changes among many files; one file of a destroyed cluster |
//! | `overwrites` | uploads, space and restores after scattered overwrites |
//! | `lock` | Object Lock |
//! | `damage` | a lost pack |
//! | `mishaps` | a restore that meets a corrupt pack or cannot fit; an emptied prefix; an outage; the times of a plan |
//! | `faults` | failing requests, a killed worker and a copied machine at once |
//! | `cluster` | a replicator; a new leader; the metric of an overdue plan |
//! | `restore_all` | all volumes as of a time, with one command |
//! | `manual` | the commands of the manual, which `postgres::backups` uses too |

pub mod cluster;
pub mod damage;
pub mod faults;
pub mod files;
pub mod lock;
pub mod manual;
pub mod mishaps;
pub mod mount;
pub mod one_machine;
pub mod overwrites;
pub mod restore_all;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::content;
use serde::de::DeserializeOwned;
use status::volume_backup::{BackupEntry, LastBackup, PlanReport, Verified};
use tooling::{shell, tree};

use super::bucket::write_synced;
use crate::harness::s3::{BUCKET, Hold, S3, Traffic};
use crate::harness::served::{Served, Up};
use crate::harness::wait;

const STAGE: &str = "volume-backups";
const MIB: usize = 1 << 20;

/// The deadline of any condition. It is generous because other tests run at the same time.
const DEADLINE: Duration = Duration::from_secs(180);

/// The schedule of checks that start a process.
const POLL: wait::Schedule = wait::every(Duration::from_millis(200));

/// Runs `holdfast backup` with the flags that select a cluster or a bucket. The words of a line are separated by spaces.
#[derive(Clone)]
struct Backups(Vec<String>);

impl Backups {
    /// The backups of the cluster whose leader has this data directory.
    fn of(data: &Path) -> Backups {
        Backups(vec![format!("--data={}", data.display())])
    }

    /// The backups under a prefix, without a cluster. All prefixes of one endpoint have the same key.
    fn at(s3: &S3, bucket: &str, prefix: &str) -> anyhow::Result<Backups> {
        let (mut flags, key) = s3.flags()?;
        flags[0] = format!("--bucket=s3://{bucket}/{prefix}");
        flags.push(key.replace("--recovery-key", "--backup-key"));
        Ok(Backups(flags))
    }

    /// The backups under the prefix that most tests use.
    fn vault(s3: &S3) -> anyhow::Result<Backups> {
        Backups::at(s3, BUCKET, "vault")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(tree::holdfast());
        command.arg("backup").args(line.split(' ')).args(&self.0);
        command
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        shell::read(&mut self.command(line))
    }

    fn json<T: DeserializeOwned>(&self, line: &str) -> anyhow::Result<T> {
        serde_json::from_str(&self.run(&format!("{line} --json"))?).with_context(|| format!("parse `{line}`"))
    }

    /// Runs a command that must exit with code 1, and whose output must contain `words`.
    fn fails(&self, line: &str, words: &str) -> anyhow::Result<Output> {
        let output = shell::output(&mut self.command(line))?;
        let (status, printed) = (output.status, shell::printed(&output));
        ensure!(
            status.code() == Some(1) && printed.contains(words),
            "`{line}` should fail and say {words:?}, but ended with {status}: {printed}"
        );
        Ok(output)
    }

    /// Adds a target, and a plan of the same name for one volume, without a schedule.
    fn plan(&self, name: &str, bucket: &Backups, volume: &str) -> anyhow::Result<()> {
        self.run(&format!("target add {name} {}", bucket.0.join(" ")))?;
        self.run(&format!("plan create {name} --target {name} --volume {volume} --schedule none")).map(drop)
    }

    /// Takes a backup, and returns its ID.
    fn now(&self, plan: &str) -> anyhow::Result<String> {
        Ok(self.json::<LastBackup>(&format!("now {plan}"))?.id)
    }

    /// Waits for the backup that `now --no-wait` has requested, also while the leader restarts. Returns its ID.
    fn finish(&self, plan: &str) -> anyhow::Result<String> {
        POLL.until_ok(DEADLINE, || {
            let plan: PlanReport = self.json(&format!("plan show {plan}"))?;
            ensure!(plan.manual.finished >= plan.manual.requested, "the backup has not ended: {plan:?}");
            Ok(plan.manual_backup.context("no backup was requested")?.id)
        })
    }

    /// The IDs that `list` shows, oldest first.
    fn ids(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.json::<Vec<BackupEntry>>("list")?.into_iter().map(|backup| backup.id).collect())
    }

    /// Requires that a backup passes `verify --full`.
    fn verify(&self, id: &str) -> anyhow::Result<()> {
        let found: Verified = self.json(&format!("verify {id} --full"))?;
        ensure!(found.backups == 1 && found.read_bytes > 0 && found.unread_bytes == 0, "{id}: {found:?}");
        Ok(())
    }

    /// Extracts all files of a backup to a new directory in `dir`, and compares them.
    fn extracts(&self, id: &str, dir: &Path, expected: &Files) -> anyhow::Result<()> {
        let to = dir.join("extracted");
        self.run(&format!("extract {id} --to {}", to.display()))?;
        expected.are_in(&to).with_context(|| format!("extract {id}"))?;
        Ok(fs::remove_dir_all(to)?)
    }
}

/// One machine, which is running.
struct Machine {
    up: Up,
    served: Served,
    backups: Backups,
}

impl Machine {
    /// Starts the machine whose files are in `dir`, which may be new.
    fn start(dir: &Path, capacity: &str) -> anyhow::Result<Machine> {
        fs::create_dir_all(dir)?;
        let up = Up::in_folder(dir, capacity);
        Ok(Machine { served: up.start()?, backups: Backups::of(&up.data), up })
    }

    /// Where the volume `default` is mounted.
    fn mount(&self) -> &Path {
        &self.up.mount
    }

    /// Stops the machine, compares the files of these volumes, and runs `fsck`.
    fn end_with(self, volumes: &[(&str, &Files)]) -> anyhow::Result<()> {
        let Machine { mut up, served, .. } = self;
        served.stop()?;
        let mounts: Vec<PathBuf> =
            volumes.iter().map(|(name, _)| up.also_mount(name)).collect::<Result<_, _>>()?;
        let served = up.start()?;
        volumes.iter().zip(mounts).try_for_each(|((_, files), mount)| files.are_in(&mount))?;
        served.stop()?;
        up.fsck()
    }

    /// Kills the machine, and erases its disk and metadata.
    fn destroy(self) -> anyhow::Result<()> {
        drop(self.served);
        Ok(fs::remove_dir_all(self.up.data)?)
    }
}

/// The names, attributes and checksums of the files in a directory, as sorted lines.
struct Files(Vec<String>);

impl Files {
    fn of(dir: &Path) -> anyhow::Result<Files> {
        let mut find = Command::new("find");
        find.current_dir(dir).args([".", "-mindepth", "1", "-printf", "%p %y %m %U:%G %T@ %l", "("]);
        find.args(["-type", "d", "-printf", "\n", "-o", "-printf", " %n links\n", ")"]);
        let attributes = shell::read(&mut find)?;
        let mut find = Command::new("find");
        let sums = shell::read(find.current_dir(dir).args([".", "-type", "f", "-exec", "cksum", "{}", "+"]))?;
        Ok(Files::from_lines(attributes.lines().chain(sums.lines()).map(str::to_owned)))
    }

    fn from_lines(lines: impl Iterator<Item = String>) -> Files {
        let mut lines = Vec::from_iter(lines);
        lines.sort_unstable();
        Files(lines)
    }

    fn are_in(&self, dir: &Path) -> anyhow::Result<()> {
        self.equal(&Files::of(dir)?).with_context(|| format!("compare {}", dir.display()))
    }

    fn equal(&self, found: &Files) -> anyhow::Result<()> {
        ensure!(!self.0.is_empty(), "void: there are no files to compare");
        let only_in = |one: &Files, other: &Files| {
            Vec::from_iter(one.0.iter().filter(|line| other.0.binary_search(line).is_err()).take(5).cloned())
        };
        ensure!(self.0 == found.0, "found {:?} instead of {:?}", only_in(found, self), only_in(self, found));
        Ok(())
    }
}

/// Creates a directory with files of 1 MiB that do not compress. Returns all files of the mount.
fn fill(mount: &Path, name: &str, files: u64, seed: u64) -> anyhow::Result<Files> {
    fs::create_dir(mount.join(name))?;
    for number in 0..files {
        write_synced(&mount.join(format!("{name}/{number}")), &content((seed << 16) + number, MIB))?;
    }
    Files::of(mount)
}

/// Returns the result of some work, its duration in seconds, and its requests to the bucket.
fn measure<T>(s3: &S3, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64, Traffic)> {
    s3.take_traffic();
    let (began, result) = (Instant::now(), work()?);
    Ok((result, began.elapsed().as_secs_f64(), s3.take_traffic()))
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}

fn await_request(hold: &Hold) -> anyhow::Result<()> {
    wait::until(DEADLINE, "saw the request that is to be held", || Ok(hold.is_reached()))
}
