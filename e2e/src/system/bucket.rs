//! Data in a bucket: tiers, faults of the store, damage, and rebuilds.

mod cluster;
mod faults;
mod garbage;
pub mod load;
pub mod losses;
pub mod owner;
pub mod partitions;
mod procedures;
mod rebuild;
pub mod recovery;
pub mod sets;
pub mod stream;
mod stuck;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use tooling::{shell, tree};

pub use self::cluster::run as in_cluster;
pub use self::faults::long_outage;
pub use self::procedures::run as procedures;
use super::snapshots::has;
use super::{Run, Tally};
use crate::harness::s3::S3;
use crate::harness::served::{Served, Up, number};
use crate::harness::wait::{self, until};

const MIB: usize = 1 << 20;

/// Background work on a few files takes no longer.
const BACKGROUND_MAX: Duration = Duration::from_secs(90);

/// The recovery point objective of the tests.
const RPO: &str = "--rpo-seconds=4";

type Test = (&'static str, fn(&Path, &S3) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("a machine that is erased under load is rebuilt with its snapshots", rebuild::under_load),
    ("new volumes are mirrored, and older ones are reported until they have a tier", rebuild::default_tier),
    ("an s3-only volume is larger than its disk", |dir, s3| larger_than_the_disk(dir, s3, "s3-only")),
    ("a tiered volume is larger than its disk", |dir, s3| larger_than_the_disk(dir, s3, "tier")),
    ("a cold read takes one GET, and the data returns with the tier local", cold_reads),
    ("faults of the store reach no application, and the backlog drains", faults::each_kind),
    ("damage affects one file, and a second cluster is refused", faults::damage),
    ("bucket check explains what is wrong", faults::check),
];

/// Runs the tests on one machine. `is_real`: against versitygw, and with more data.
pub fn run(run: &Run, tally: &mut Tally, is_real: bool) -> anyhow::Result<()> {
    run_each(run, tally, TESTS, is_real)
}

fn run_each(run: &Run, tally: &mut Tally, tests: &[Test], is_real: bool) -> anyhow::Result<()> {
    for (number, (name, test)) in tests.iter().enumerate() {
        tally.test("bucket", name, || {
            let dir = run.scratch(&format!("bucket-{number}"))?;
            test(&dir, &S3::start(&dir.join("s3"), is_real)?)?;
            Ok(fs::remove_dir_all(dir.join("s3"))?)
        });
    }
    Ok(())
}

/// An `up` with the bucket and the smallest disk.
fn with_bucket(dir: &Path, s3: &S3) -> anyhow::Result<Up> {
    let (mut up, (store, key)) = (Up::in_folder(dir, "256MiB"), s3.flags()?);
    // The volume `data` is mounted at the usual path of the data directory.
    up.data = dir.join("state");
    up.args.extend(store.into_iter().chain([key, RPO.into()]));
    Ok(up)
}

/// Creates the volume `data` with these flags, and starts with it mounted. The volume `default` stays out of the bucket.
fn with_volume(up: &mut Up, flags: &str) -> anyhow::Result<(Served, PathBuf)> {
    let served = up.start()?;
    up.ask("policy set default --tier local")?;
    up.ask(&format!("volume create data {flags}"))?;
    served.stop()?;
    let mount = up.also_mount("data")?;
    Ok((up.start()?, mount))
}

fn holdfast(words: &str, flags: &[String]) -> anyhow::Result<String> {
    shell::read(Command::new(tree::holdfast()).args(words.split(' ')).args(flags))
}

pub(super) fn write_synced(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).with_context(|| format!("write {}", path.display()))
}

/// Whether the recovery point has every change.
fn is_caught_up(status: &Value) -> bool {
    let bucket = &status["bucket"];
    bucket["recovery_point_age_seconds"] == 0
        && bucket["backlog_bytes"] == 0
        && bucket["syncing"] == Value::Array(Vec::new())
}

pub(super) fn catch_up(served: &Served) -> anyhow::Result<()> {
    // The age is in whole seconds.
    std::thread::sleep(Duration::from_millis(1_100));
    served.status_until(BACKGROUND_MAX, "caught up", |status| Ok(is_caught_up(status))).map(drop)
}

/// Waits until a figure of `holdfast heat data` has a value.
pub(super) fn await_heat(
    ask: impl Fn(&str) -> anyhow::Result<String>,
    figure: &str,
    bytes: usize,
) -> anyhow::Result<()> {
    let mut heat = Value::Null;
    let waited =
        wait::pausing(Duration::from_millis(100)).until(BACKGROUND_MAX, &format!("{bytes} {figure}"), || {
            heat = serde_json::from_str(&ask("heat data --json")?)?;
            Ok(heat[0][figure] == bytes)
        });
    waited.with_context(|| heat.to_string())
}

fn larger_than_the_disk(dir: &Path, s3: &S3, tier: &str) -> anyhow::Result<()> {
    /// Beyond the client's own ceiling: two blobs that are being uploaded, and the process itself.
    const MEMORY_BESIDE: u64 = 256 << 20;
    let mut up = with_bucket(dir, s3)?;
    up.args.push("--bucket-cache=32MiB".into());
    let (served, mount) = with_volume(&mut up, &format!("--tier {tier}"))?;
    let disk = number(&served.status()?, "/disks/0/data_bytes")? as usize / MIB;
    let (blocks, mut block) = (if s3.versitygw.is_some() { 10 * 256 } else { disk * 3 / 2 }, content(1, MIB));
    let mut file = File::create(mount.join("large"))?;
    for number in 0..blocks {
        block[..8].copy_from_slice(&number.to_le_bytes());
        file.write_all(&block).with_context(|| format!("write MiB {number}"))?;
    }
    file.sync_all()?;
    drop(file);
    let check_memory = |served: &Served| {
        let status = fs::read_to_string(format!("/proc/{}/status", served.engine()?.pid))?;
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok());
        let (peak, ceiling) =
            (peak.context("no VmHWM")? << 10, number(&served.status()?, "/memory/ceiling_bytes")?);
        println!(
            "bucket: {blocks} MiB through a disk of {disk} MiB: peak memory {} MiB, ceiling {} MiB",
            peak >> 20,
            ceiling >> 20
        );
        ensure!(peak <= ceiling + MEMORY_BESIDE, "too much memory");
        Ok(())
    };
    check_memory(&served)?;
    served.stop()?;
    let served = up.start()?;
    let (mut file, mut read) = (File::open(mount.join("large"))?, vec![0; MIB]);
    for number in 0..blocks {
        block[..8].copy_from_slice(&number.to_le_bytes());
        file.read_exact(&mut read).with_context(|| format!("read MiB {number}"))?;
        ensure!(read == block, "MiB {number} differs");
    }
    drop(file);
    check_memory(&served)?;
    served.stop()?;
    up.fsck()
}

fn cold_reads(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(2, 8 * MIB));
    let (served, mount) = with_volume(&mut up, "--compression none --tier local")?;
    write_synced(&mount.join("file"), &bytes)?;
    up.ask("policy set data --tier s3-only")?;
    await_heat(|line| up.ask(line), "offloaded_bytes", bytes.len())?;
    served.stop()?;
    let served = up.start()?;
    catch_up(&served)?;
    for expected in [1, 0] {
        let (file, before, mut block) = (File::open(mount.join("file"))?, s3.gets(), [0; 4096]);
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
        file.read_exact_at(&mut block, 5 * MIB as u64)?;
        ensure!(block == bytes[5 * MIB..][..4096], "the block differs");
        ensure!(s3.gets() - before == expected, "{} GETs instead of {expected}", s3.gets() - before);
    }
    served.stop()?;
    up.tuning = "bucket_grace_ms=8000".into();
    let served = up.start()?;
    up.ask("policy set data --tier local")?;
    await_heat(|line| up.ask(line), "offloaded_bytes", 0)?;
    if s3.versitygw.is_some() {
        until(BACKGROUND_MAX, "all blobs deleted", || Ok(s3.blobs()?.is_empty()))?;
    }
    s3.set_fault(Some(crate::harness::s3::Fault::Outage));
    has(&mount.join("file"), &bytes)?;
    served.stop()?;
    up.fsck()
}
