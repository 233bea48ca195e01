//! The manual's rarer procedures with a bucket, on one machine.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use random::content;

use super::{BACKGROUND_MAX, MIB, Test, await_heat, catch_up, has, with_bucket, with_volume, write_synced};
use crate::harness::s3::{Fault, S3};
use crate::harness::served::number;
use crate::system::{Run, Tally};

const TESTS: &[Test] = &[
    ("a restore finds data that has moved to the bucket since the backup", restore),
    ("a volume moves to another bucket", move_to_another),
    ("the trash gives way while uploads fail", trash_in_outage),
];

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    super::run_each(run, tally, TESTS, false)
}

fn restore(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, s3)?, content(3, 8 * MIB));
    let (served, mount) = with_volume(&mut up, "--compression none --tier local")?;
    write_synced(&mount.join("file"), &bytes)?;
    let backup = dir.join("backup");
    up.ask(&format!("metadata backup {}", backup.display()))?;
    up.ask("policy set data --tier s3-only")?;
    served.status_until(
        BACKGROUND_MAX,
        "an empty disk",
        |status| Ok(status["disks"][0]["fragments"] == 0),
    )?;
    served.stop()?;

    let said = up.ask(&format!("metadata restore {}", backup.display()))?;
    ensure!(said.contains(": /file: "), "the disk still has the file: {said}");
    let served = up.start()?;
    catch_up(&served)?;
    has(&mount.join("file"), &bytes)?;
    served.stop()?;
    up.fsck()
}

fn move_to_another(dir: &Path, old: &S3) -> anyhow::Result<()> {
    let (mut up, bytes) = (with_bucket(dir, old)?, content(4, 8 * MIB));
    let (served, mount) = with_volume(&mut up, "--tier s3-only")?;
    write_synced(&mount.join("file"), &bytes)?;
    await_heat(|line| up.ask(line), "offloaded_bytes", bytes.len())?;
    up.ask("policy set data --tier local")?;
    await_heat(|line| up.ask(line), "uploaded_bytes", 0)?;
    served.stop()?;

    old.set_fault(Some(Fault::Outage));
    let new = S3::start(&dir.join("new"), false)?;
    let mut up = with_bucket(dir, &new)?;
    up.also_mount("data")?;
    let served = up.start()?;
    up.ask("policy set data --tier s3-only")?;
    await_heat(|line| up.ask(line), "offloaded_bytes", bytes.len())?;
    catch_up(&served)?;
    has(&mount.join("file"), &bytes)?;
    served.stop()?;
    up.fsck()
}

fn trash_in_outage(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let mut up = with_bucket(dir, s3)?;
    let (served, mount) = with_volume(&mut up, "--tier s3-only")?;
    let bytes = content(5, number(&served.status()?, "/disks/0/data_bytes")? as usize * 55 / 100);
    catch_up(&served)?;
    s3.set_fault(Some(Fault::NoBlobs));
    write_synced(&mount.join("file"), &bytes)?;
    served.stop()?;
    let mut up = with_bucket(dir, s3)?;
    // With the default objective, a recovery point still waits for the volume's data when it is purged.
    up.args.retain(|arg| arg != super::RPO);
    let (began, served) = (Instant::now(), up.start()?);
    up.ask("volume delete data --yes")?;
    write_synced(&served.mount().join("file"), &bytes)?;
    ensure!(began.elapsed() >= Duration::from_secs(30), "a brief fault was enough to purge the volume");
    ensure!(
        number(&served.status()?, "/metadata/snapshots/purged_early")? == 1,
        "the trash was not in the way"
    );
    served.stop()?;
    up.fsck()
}
