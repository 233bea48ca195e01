//! The loss of everything but the bucket, on one machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use random::content;

use super::{
    BACKGROUND_MAX, MIB, await_heat, catch_up, has, holdfast, with_bucket, with_volume, write_synced,
};
use crate::harness::s3::S3;
use crate::harness::served::{Up, detach};
use crate::harness::wait::until;
use crate::system::volumes::refused;

const SIZE: usize = 100_000;

/// Writes numbered files, one after the other, until that fails.
pub(super) struct Writer(JoinHandle<Vec<Instant>>);

impl Writer {
    pub(super) fn start(dir: &Path) -> anyhow::Result<Writer> {
        fs::create_dir(dir)?;
        let dir = PathBuf::from(dir);
        let write = move |number: u64| {
            thread::sleep(Duration::from_millis(50));
            write_synced(&dir.join("new"), &content(number, SIZE)).ok()?;
            fs::rename(dir.join("new"), dir.join(number.to_string()))
                .and_then(|()| fs::File::open(&dir)?.sync_all())
                .ok()?;
            Some(Instant::now())
        };
        Ok(Writer(thread::spawn(move || (0..).map_while(write).collect())))
    }

    /// When each file was durable.
    pub(super) fn join(self) -> anyhow::Result<Vec<Instant>> {
        self.0.join().map_err(|_| anyhow!("the writer panicked"))
    }
}

/// Waits for a recovery point that was begun from now on. Returns a time that it covers.
pub(super) fn await_point(status: impl Fn() -> anyhow::Result<serde_json::Value>) -> anyhow::Result<Instant> {
    let covered = Instant::now();
    until(BACKGROUND_MAX, "a newer recovery point", || {
        let (waited, bucket) = (covered.elapsed().as_secs(), &status()?["bucket"]);
        thread::sleep(Duration::from_millis(50));
        Ok(bucket["recovery_point_age_seconds"].as_u64().is_some_and(|age| age < waited)
            && bucket["syncing"][0].is_null())
    })?;
    Ok(covered)
}

/// The directory has a state of its writer, with every file that was durable at `covered`.
pub(super) fn check_files(dir: &Path, written: &[Instant], covered: Instant) -> anyhow::Result<()> {
    let count = fs::read_dir(dir)?.flatten().filter(|entry| entry.file_name() != "new").count();
    (0..count as u64).try_for_each(|number| has(&dir.join(number.to_string()), &content(number, SIZE)))?;
    let promised = written.iter().filter(|at| **at < covered).count();
    ensure!(promised > 0 && count >= promised, "{count} files are back, but {promised} were promised");
    let lost = written.last().zip(written.get(count)).map_or(Duration::ZERO, |(last, first)| *last - *first);
    println!("bucket: {count} of {} files are back; the last {lost:.1?} are lost", written.len());
    Ok(())
}

pub(super) fn under_load(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, old) = (with_bucket(dir, s3)?, content(1_000_000, 3 * MIB));
    fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
    up.args.push(format!("--key-file={}", dir.join("keys").display()));
    let (served, mount) = with_volume(&mut up, "--tier mirror --encryption aes-256-gcm")?;
    write_synced(&served.mount().join("local"), &old)?;
    write_synced(&mount.join("old"), &old)?;
    up.ask("snapshot create first data")?;
    fs::remove_file(mount.join("old"))?;
    let writer = Writer::start(&mount.join("load"))?;
    until(BACKGROUND_MAX, "some files written", || Ok(mount.join("load/5").exists()))?;
    let (mut flags, key) = s3.flags()?;
    flags.push(key);
    let covered = await_point(|| served.status())?;
    let rehearsal = holdfast("rebuild --rehearse", &flags)?;
    ensure!(
        rehearsal.contains("damaged: volume default: /local") && rehearsal.contains("nothing was changed"),
        "{rehearsal}"
    );
    await_point(|| served.status()).context("after the rehearsal")?;
    let rebuild = format!("rebuild --data {}", up.data.display());
    refused(holdfast(&rebuild, &flags), "give a missing or empty directory")?;
    served.kill()?;
    let written = writer.join()?;
    [&up.mount, &mount].into_iter().for_each(|mount| detach(mount));
    fs::remove_dir_all(&up.data)?;

    let wrong_key =
        [&flags[..flags.len() - 1], &[format!("--recovery-key={}", dir.join("keys").display())]].concat();
    refused(holdfast(&rebuild, &wrong_key), "no recovery point opens with this recovery key")?;
    println!("{}", holdfast(&rebuild, &flags)?);
    let served = up.start()?;
    check_files(&mount.join("load"), &written, covered)?;
    ensure!(fs::read(served.mount().join("local")).is_err(), "a file of a local volume can be read");
    fs::remove_file(served.mount().join("local"))?;
    write_synced(&mount.join("after"), &old)?;
    up.ask("volume clone data@first old --read-only")?;
    await_heat(|line| up.ask(line), "offloaded_bytes", 0)?;
    catch_up(&served)?;
    served.stop()?;
    up.fsck()?;

    // The rebuilt cluster can be rebuilt too.
    fs::remove_dir_all(&up.data)?;
    holdfast(&rebuild, &flags)?;
    let clone = up.also_mount("old")?;
    let served = up.start()?;
    has(&clone.join("old"), &old)?;
    has(&mount.join("after"), &old)?;
    served.stop()?;
    up.fsck()
}

pub(super) fn default_tier(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(1, MIB));
    let without_bucket = Up { data: up.data.clone(), ..Up::in_folder(dir, "256MiB") };
    let served = without_bucket.start()?;
    write_synced(&served.mount().join("old"), &bytes)?;
    served.stop()?;

    let mount = up.also_mount("data")?;
    let served = up.start()?;
    write_synced(&mount.join("new"), &bytes)?;
    let status = served.status_until(BACKGROUND_MAX, "incomplete", |status| {
        Ok(status["bucket"]["state"] == "incomplete" && status["bucket"]["uploaded_bytes"] != 0)
    })?;
    ensure!(status["bucket"]["without_tier"] == serde_json::json!(["default"]), "{status}");
    let found = up.ask("doctor --check bucket").unwrap_or_else(|error| format!("{error:#}"));
    ensure!(found.contains("policy set default --tier mirror"), "{found}");
    let (mut flags, key) = s3.flags()?;
    flags.push(key);
    await_point(|| served.status())?;
    ensure!(holdfast("rebuild --rehearse", &flags).is_err(), "the rehearsal passes without the old file");

    up.ask("policy set default --tier local")?;
    up.ask("volume clone default copy")?;
    served.status_until(BACKGROUND_MAX, "current", |status| Ok(status["bucket"]["state"] == "current"))?;
    await_point(|| served.status())?;
    let rehearsal = holdfast("rebuild --rehearse", &flags)?;
    ensure!(rehearsal.contains("damaged: volume copy: /old") && !rehearsal.contains("/new"), "{rehearsal}");
    let blobs = s3.blobs()?;
    ensure!(!blobs.is_empty(), "the bucket has no blob");
    for blob in blobs {
        let has_plaintext = fs::read(&blob)?.windows(32).any(|window| window == &bytes[..32]);
        ensure!(!has_plaintext, "{} has plaintext", blob.display());
    }
    served.stop().map(drop)
}
