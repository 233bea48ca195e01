//! The short form on one machine, with stores that have no versions and no locks.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use random::content;
use status::volume_backup::{BackupFile, PlanReport, PlanState, TargetReport};
use tooling::shell;

use super::{Backups, DEADLINE, Files, MIB, Machine, POLL, STAGE, fill, measure};
use crate::harness::s3::{BUCKET, Fault, S3};
use crate::system::snapshots::has;
use crate::system::{Run, Tally, make_tree};

struct World {
    dir: PathBuf,
    s3: S3,
    machine: Machine,
    /// The backups so far, with their files.
    taken: Vec<(String, Files)>,
}

/// Runs the tests on one machine. `is_real`: against versitygw, and with a test that waits for a schedule.
pub fn run(run: &Run, tally: &mut Tally, is_real: bool) -> anyhow::Result<()> {
    let dir = run.scratch(STAGE)?;
    let (s3, machine) = (S3::start(&dir.join("s3"), is_real)?, Machine::start(&dir.join("old"), "256MiB")?);
    let mut world = World { dir, s3, machine, taken: Vec::new() };
    if tally.prerequisite(STAGE, "a second backup uploads only the changes", || world.back_up(run.seed)) {
        tally.test(STAGE, "a wrong key and a foreign prefix are refused", || world.refuse());
        tally.test(STAGE, "a full target loses nothing, and the backup resumes", || world.fill_target());
        if is_real {
            tally.test(STAGE, "a schedule expires backups, and a deleted series leaves nothing", || {
                world.expire()
            });
        }
        tally.test(STAGE, "each backup is extracted and restored after the loss of the machine", || {
            world.recover()
        });
    }
    Ok(())
}

impl World {
    fn back_up(&mut self, seed: u64) -> anyhow::Result<()> {
        let (mount, backups) = (self.machine.mount(), &self.machine.backups);
        make_tree(mount, 60, seed)?;
        let files = fill(mount, "large", 4, seed)?;
        backups.plan("main", &Backups::vault(&self.s3)?, "default")?;
        let (id, _, first) = measure(&self.s3, || backups.now("main"))?;
        self.taken.push((id, files));

        fs::File::options().write(true).open(mount.join("large/0"))?.write_all_at(b"changed", 70_000)?;
        fs::remove_file(mount.join("large/1"))?;
        fs::rename(mount.join("large/2"), mount.join("moved"))?;
        fs::hard_link(mount.join("large/3"), mount.join("linked"))?;
        symlink("moved", mount.join("link"))?;
        // The backup must include what is not synced yet.
        fs::write(mount.join("new"), content(seed, 5_000))?;
        let (id, _, second) = measure(&self.s3, || backups.now("main"))?;
        self.taken.push((id, Files::of(mount)?));
        ensure!(
            first.uploaded > 4 * MIB as u64 && second.uploaded < MIB as u64 / 4,
            "{first:?}, then {second:?}"
        );
        Ok(())
    }

    fn refuse(&self) -> anyhow::Result<()> {
        let (backups, bucket) = (&self.machine.backups, self.s3.prefix().with_file_name(""));
        let (mut other_key, key) = (Backups::vault(&self.s3)?, self.dir.join("other.key"));
        Backups(Vec::new()).run(&format!("create-key {}", key.display()))?;
        other_key.0.retain(|flag| !flag.starts_with("--backup-key"));
        other_key.0.push(format!("--backup-key={}", key.display()));
        fs::create_dir(bucket.join("photos"))?;
        fs::write(bucket.join("photos/cat.jpg"), "not a backup")?;

        let before = Files::of(&bucket)?;
        let foreign = Backups::at(&self.s3, BUCKET, "photos")?;
        for (place, words) in [(other_key, "another backup key"), (foreign, "cat.jpg")] {
            backups.fails(&format!("target add other {}", place.0.join(" ")), words)?;
            place.fails("list", words)?;
        }
        Backups::at(&self.s3, BUCKET, "empty")?.fails("verify", "no volume backups")?;
        backups.fails("restore main@latest", "volume default exists")?;
        ensure!(backups.json::<Vec<TargetReport>>("target list")?.len() == 1, "a refused target was added");
        before.are_in(&bucket)
    }

    fn fill_target(&mut self) -> anyhow::Result<()> {
        let (files, backups) = (fill(self.machine.mount(), "more", 1, 99)?, &self.machine.backups);
        self.s3.set_fault(Some(Fault::Full));
        backups.run("now main --no-wait")?;
        let refused = POLL.until_ok(DEADLINE, || {
            let plan: PlanReport = backups.json("plan show main")?;
            let is_explained = plan.message.as_ref().is_some_and(|why| why.contains("the bucket is full"));
            ensure!(plan.state == PlanState::Failing && is_explained, "{plan:?}");
            backups.ids()
        });
        self.s3.set_fault(None);
        ensure!(refused?.len() == self.taken.len(), "the backups have changed");
        self.taken.push((backups.finish("main")?, files));
        Ok(())
    }

    fn expire(&self) -> anyhow::Result<()> {
        let (backups, vault) = (&self.machine.backups, Backups::at(&self.s3, BUCKET, "brief")?);
        backups.plan("brief", &vault, "default")?;
        backups.run("plan set brief --schedule 1min:1 --yes")?;
        let first = POLL.until_some(DEADLINE, "took a backup", || Ok(vault.ids()?.pop()))?;
        POLL.until(DEADLINE, "expired the first backup", || Ok(!vault.ids()?.contains(&first)))?;
        backups.run("plan delete brief --yes")?;
        vault.extracts("latest", &self.dir, &Files::of(self.machine.mount())?)?;
        let (series, _) = first.split_once('-').context("the ID has no series")?;
        backups.run(&format!("delete --series {series} --yes"))?;
        let mut find = Command::new("find");
        find.arg(self.s3.prefix().with_file_name("brief")).args(["-type", "f", "-printf", "%P "]);
        let left = shell::read(&mut find)?;
        ensure!(left.trim() == "holdfast-backups", "the bucket still has {left}");
        backups.run("target remove brief").map(drop)
    }

    fn recover(self) -> anyhow::Result<()> {
        let World { dir, s3, machine, taken } = self;
        let (moved, vault) = (fs::read(machine.mount().join("moved"))?, Backups::vault(&s3)?);
        machine.destroy()?;
        let faulted = s3.faulted();
        s3.set_fault(Some(Fault::ReadOnly));
        ensure!(vault.ids()?.iter().eq(taken.iter().map(|(id, _)| id)), "the list has {:?}", vault.ids()?);
        let listed: Vec<BackupFile> = vault.json("ls main@latest /large")?;
        ensure!(listed.iter().map(|file| &file.name).eq(["0", "3"]), "`ls` shows {listed:?}");
        vault.run(&format!("extract main@latest /moved --to {}", dir.join("one").display()))?;
        has(&dir.join("one/moved"), &moved)?;
        taken
            .iter()
            .try_for_each(|(id, files)| vault.verify(id).and_then(|()| vault.extracts(id, &dir, files)))?;

        let new = Machine::start(&dir.join("new"), "256MiB")?;
        new.backups.run(&format!("target add old --read-only {}", vault.0.join(" ")))?;
        let volumes =
            Vec::from_iter(["first", "second"].into_iter().zip(taken.iter().map(|(_, files)| files)));
        for ((name, _), (id, _)) in volumes.iter().zip(&taken) {
            new.backups.run(&format!("restore {id} --as {name}"))?;
        }
        ensure!(s3.faulted() == faulted, "a reader has tried to write to the bucket");
        new.end_with(&volumes)
    }
}
