//! `backup restore-all` outside Kubernetes.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use status::volume_backup::{BackupEntry, LastBackup, RestoreReport};

use super::{Backups, DEADLINE, Machine, POLL, STAGE, fill};
use crate::harness::s3::S3;
use crate::harness::served::Up;
use crate::system::{Run, Tally};

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "one command restores all volumes as of a time, and nothing twice", || play(run));
    Ok(())
}

/// A time as one word of a command.
fn moment(seconds: u64) -> String {
    status::text::time(seconds).replace(" UTC", "Z").replace(' ', "T")
}

fn play(run: &Run) -> anyhow::Result<()> {
    let dir = run.scratch(STAGE)?;
    let s3 = S3::start(&dir.join("s3"), false)?;
    fs::create_dir_all(dir.join("old"))?;
    let mut up = Up::in_folder(&dir.join("old"), "256MiB");
    let [data, wal, late] = [up.also_mount("db")?, up.also_mount("wal")?, up.also_mount("late")?];
    let (old, vault) =
        (Machine { served: up.start()?, backups: Backups::of(&up.data), up }, Backups::vault(&s3)?);
    old.backups.plan("later", &vault, "late")?;
    old.backups.run("plan create main --volume db --volume wal --schedule none")?;
    let (data_files, wal_files) = (fill(&data, "first", 2, run.seed)?, fill(&wal, "first", 1, run.seed + 1)?);
    let first: LastBackup = old.backups.json("now main")?;
    let next_second = UNIX_EPOCH + Duration::from_secs(first.taken + 1);
    POLL.until(DEADLINE, "reached the next second", || Ok(SystemTime::now() > next_second))?;
    fill(&data, "second", 1, run.seed + 2)?;
    let late_files = fill(&late, "only", 1, run.seed + 3)?;
    old.backups.now("main")?;
    old.backups.now("later")?;
    old.destroy()?;

    let at = moment(first.taken);
    ensure!(vault.json::<BackupEntry>(&format!("show wal@{at}"))?.id == first.id, "{at} is another backup");
    let new = Machine::start(&dir.join("new"), "256MiB")?;
    let restores = || anyhow::Ok(new.backups.json::<Vec<RestoreReport>>("restores")?.len());
    new.backups.run(&format!("target add old --read-only {}", vault.0.join(" ")))?;
    new.backups.fails(&format!("restore-all --at {at} --dry-run"), "2 to restore")?;
    ensure!(restores()? == 0, "a dry run has begun a restore");
    new.backups.fails(&format!("restore-all --at {at} --no-wait"), "1 without a backup (late)")?;
    // Without a time, it keeps the backup that was begun, and adds the other volume.
    for _ in 0..2 {
        let printed = new.backups.run("restore-all")?;
        ensure!(printed.contains("3 volumes: 3 restored") && restores()? == 3, "{printed}");
    }
    let now = moment(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
    new.backups.fails(&format!("restore-all --at {now}"), "volume db exists")?;
    new.end_with(&[("db", &data_files), ("wal", &wal_files), ("late", &late_files)])
}
