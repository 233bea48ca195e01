//! Erasure coding, compression, encryption and deduplication under real mounts, by the commands of the manual.

mod cluster;
pub(super) mod encryption;
mod faults;
mod paths;
mod ratio;
mod restore;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;

pub use self::cluster::run as in_cluster;
pub use self::faults::run as under_faults;
pub use self::ratio::run as beside_zstd;
use super::snapshots::has;
use super::volumes::refused;
use super::{Run, Tally};
use crate::harness::served::{Served, Up};
use crate::harness::wait::until;

const MIB: usize = 1 << 20;

/// Background work on a few files takes no longer.
const BACKGROUND_MAX: Duration = Duration::from_secs(90);

type Test = (&'static str, fn(&Path) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("compression and deduplication save space, and can be changed", reduction),
    ("an encrypted volume leaves no plaintext, and needs its key", encryption::no_plaintext),
    ("an overwritten key is restored", encryption::earlier_key),
    ("a restore finds data that was encoded after the backup", restore::after_encoding),
    ("directories override the policy of their volume", paths::override_the_volume),
];

/// Runs the tests on one machine.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (number, (name, test)) in TESTS.iter().enumerate() {
        tally.test("policies", name, || test(&run.scratch(&format!("policies-{number}"))?));
    }
    Ok(())
}

pub(super) fn on_three_disks(dir: &Path) -> Up {
    let mut up = Up::in_folder(dir, "256MiB");
    up.args.extend((1..=3).map(|disk| format!("--disk={}", dir.join(format!("disk-{disk}")).display())));
    up
}

/// Creates a volume with these flags, and has the next start mount it.
pub(super) fn with_volume(up: &mut Up, name: &str, flags: &str) -> anyhow::Result<PathBuf> {
    let served = up.start()?;
    up.ask(&format!("volume create {name} {flags}"))?;
    served.stop()?;
    up.also_mount(name)
}

fn write_synced(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    fs::write(path, bytes)
        .and_then(|()| File::open(path)?.sync_all())
        .with_context(|| format!("write {}", path.display()))
}

/// The bytes that fragments take on the disks of a status.
pub(super) fn used(status: &Value) -> anyhow::Result<usize> {
    let disks = status["disks"].as_array().context("the status has no disks")?;
    let used = |disk: &Value| Some(disk["data_bytes"].as_u64()? - disk["free_bytes"].as_u64()?);
    Ok(disks.iter().map(used).sum::<Option<u64>>().context("a disk has no figures")? as usize)
}

/// Lines of a log, which compress to about a quarter.
fn log(len: usize) -> Vec<u8> {
    let line =
        |number: usize| format!("request {number} took {} ms and returned 200 OK\n", number * 7_919 % 1_000);
    (0..).flat_map(|number| line(number).into_bytes()).take(len).collect()
}

fn grows_by(served: &Served, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<usize> {
    let before = used(&served.status()?)?;
    work()?;
    Ok(used(&served.status()?)?.saturating_sub(before))
}

fn reduction(dir: &Path) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    let mount = with_volume(&mut up, "small", "--compression zstd --dedupe")?;
    let served = up.start()?;
    let (mut text, noise) = (log(8 * MIB), content(1, 8 * MIB));
    let stored = grows_by(&served, || write_synced(&mount.join("text"), &text))?;
    ensure!(stored < text.len() / 4, "8 MiB of text take {stored} bytes");
    File::options().write(true).open(mount.join("text"))?.write_all_at(b"changed", 100_000)?;
    text[100_000..][..7].copy_from_slice(b"changed");

    let before = used(&served.status()?)?;
    (0..10).try_for_each(|copy| write_synced(&mount.join(format!("copy-{copy}")), &noise))?;
    until(BACKGROUND_MAX, "the copies deduplicated", || {
        Ok(used(&served.status()?)? < before + noise.len() * 11 / 10)
    })?;
    until(BACKGROUND_MAX, "the saving measured", || {
        let size = &serde_json::from_str::<Value>(&up.ask("policy get small --json")?)?["data_size"];
        let [logical, stored] =
            ["logical_bytes", "stored_bytes"].map(|field| size[field].as_u64().unwrap_or(0) as usize);
        Ok(logical == 88 * MIB && (8 * MIB..11 * MIB).contains(&stored))
    })?;
    fs::remove_file(mount.join("copy-0"))?;

    refused(up.ask("policy set small --compression gzip"), "none, lz4 or zstd")?;
    refused(up.ask("policy set small --redundancy ec:4+2"), "6 shards need 6 disks")?;
    refused(up.ask("policy set small --encryption aes-256-gcm"), "cannot be changed")?;
    // The history below shows that a refused request has not changed the compression.
    refused(up.ask("volume set small --compression none --tier mirror"), "needs a bucket")?;
    refused(up.ask("volume set small --compression none --size 4KiB"), "cannot shrink")?;
    up.ask("volume set small --compression lz4 --dedupe false")?;
    let history = up.ask("policy history small")?;
    ensure!(history.contains("compression zstd to lz4, dedupe true to false"), "{history}");
    served.stop()?;
    up.fsck()?;

    let served = up.start()?;
    let stored = grows_by(&served, || write_synced(&mount.join("more"), &text))?;
    ensure!((text.len() / 5..text.len() / 2).contains(&stored), "8 MiB of text take {stored} bytes with LZ4");
    ["text", "more"].iter().try_for_each(|name| has(&mount.join(name), &text))?;
    (1..10).try_for_each(|copy| has(&mount.join(format!("copy-{copy}")), &noise))?;
    fs::read_dir(&mount)?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
    until(BACKGROUND_MAX, "all fragments gone", || Ok(served.status()?["disks"][0]["fragments"] == 0))?;
    served.stop()?;
    up.fsck()
}
