//! What goes wrong around a running plan, and must reach its status without stopping it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use status::volume_backup::{BackupEntry, BackupState, PlanReport, PlanState, TargetReport};

use super::{Backups, DEADLINE, MIB, Machine, POLL, STAGE, await_request, fill};
use crate::harness::s3::{Client, Fault, S3};
use crate::system::{Run, Tally};

/// A bucket with Object Lock has versions, and the target sets no lock.
const VERSIONED: &str = "versioned";

struct World {
    dir: PathBuf,
    s3: S3,
    client: Client,
    vault: Backups,
    machine: Machine,
}

type Test = (&'static str, fn(&World) -> anyhow::Result<()>);

const TESTS: [Test; 5] = [
    ("a backup waits through an outage, says why, and uploads nothing twice", World::outage),
    ("an emptied prefix is reported and recovered", World::empty_prefix),
    ("the backup after a restore that has met a corrupt pack is whole", World::corrupt_pack),
    ("a plan follows its time and zone, and its target has a size and a bandwidth", World::times),
    ("a restore that cannot fit is refused", World::no_room),
];

/// Runs the tests on one machine.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let world = World::start(&run.scratch(STAGE)?)?;
    for (title, test) in TESTS {
        tally.test(STAGE, title, || test(&world));
    }
    Ok(())
}

impl World {
    fn start(dir: &Path) -> anyhow::Result<World> {
        let s3 = S3::on_minio(&dir.join("s3"))?;
        let (client, vault) = (s3.client(VERSIONED)?, Backups::at(&s3, VERSIONED, "vault")?);
        client.create_with_object_lock()?;
        let machine = Machine::start(&dir.join("machine"), "256MiB")?;
        machine.backups.plan("main", &vault, "default")?;
        Ok(World { dir: dir.to_owned(), s3, client, vault, machine })
    }

    fn target(&self) -> anyhow::Result<TargetReport> {
        self.machine.backups.json("target show main")
    }

    fn outage(&self) -> anyhow::Result<()> {
        let (backups, hold) = (&self.machine.backups, self.s3.hold("PUT", ".index"));
        fill(self.machine.mount(), "first", 20, 1)?;
        backups.run("now main --no-wait")?;
        await_request(&hold)?;
        self.s3.set_fault(Some(Fault::Refused(503, "SlowDown")));
        drop(hold);
        let waited = POLL.until_ok(DEADLINE, || {
            let plan: PlanReport = backups.json("plan show main")?;
            let is_explained = plan.message.as_ref().is_some_and(|why| why.contains("SlowDown"));
            ensure!(plan.state == PlanState::Waiting && is_explained, "{plan:?}");
            Ok(())
        });
        self.s3.set_fault(None);
        waited?;
        self.vault.verify(&backups.finish("main")?)?;
        let stored: u64 = self.client.versions()?.iter().map(|version| version.size).sum();
        ensure!(stored < 21 * MIB as u64, "the bucket has {stored} bytes");
        Ok(())
    }

    fn empty_prefix(&self) -> anyhow::Result<()> {
        let (backups, all) = (&self.machine.backups, self.client.versions()?);
        all.iter().try_for_each(|version| self.client.expect("DELETE", &version.key, &[]).map(drop))?;
        backups.fails("verify", "deleted or overwritten")?;
        for version in all.iter().filter(|one| one.key.contains("/packs/") || one.key.contains("/backups/")) {
            POLL.until(DEADLINE, "recovered the object", || {
                Ok(self.client.send("HEAD", &version.key, &["--head"])?.0 == 200)
            })?;
        }
        POLL.until(DEADLINE, "ended the daily check", || Ok(self.target()?.last_verified.is_some()))?;
        ensure!(self.target()?.is_at_risk(), "the recovery has ended the alarm");
        backups.run("verify")?;
        ensure!(!self.target()?.is_at_risk(), "a clean verification has not ended the alarm");
        Ok(())
    }

    fn corrupt_pack(&self) -> anyhow::Result<()> {
        let (backups, old) = (&self.machine.backups, self.vault.ids()?.pop().context("there is no backup")?);
        let pack =
            self.client.versions()?.into_iter().find(|one| one.key.ends_with(".data")).context("no pack")?;
        let zeros = self.dir.join("zeros");
        fs::write(&zeros, vec![0; pack.size as usize])?;
        self.client.expect("PUT", &pack.key, &["--data-binary", &format!("@{}", zeros.display())])?;
        self.client.expect("DELETE", &format!("{}?versionId={}", pack.key, pack.id), &[])?;
        backups.fails(&format!("restore {old} --as drill"), "--partial")?;
        backups.run("cancel-restore drill")?;
        ensure!(self.target()?.damaged_backups == 1, "the target has {:?}", self.target()?);
        let state = self.vault.json::<BackupEntry>(&format!("show {old}"))?.state;
        ensure!(state == BackupState::Damaged, "without the cluster, the backup is {state}");
        self.vault.verify(&backups.now("main")?)
    }

    fn times(&self) -> anyhow::Result<()> {
        let backups = &self.machine.backups;
        backups.fails("plan set main --at 25:00", "02:30")?;
        backups.fails("plan set main --at @daily", "which backups to keep")?;
        backups.run("target set main --bandwidth 64MiB/s")?;
        backups.run(
            "plan set main --schedule 1d:3 --at 02:30 --time-zone Asia/Tokyo --keep-after-deletion 30d --yes",
        )?;
        POLL.until(DEADLINE, "planned the second backup", || {
            Ok(backups
                .json::<PlanReport>("plan show main")?
                .next
                .is_some_and(|next| next % 86_400 == 17 * 3_600 + 1_800))
        })?;
        backups.run("plan set main --schedule none --at none --time-zone none")?;
        let packs = self.client.versions()?.into_iter().filter(|one| one.key.contains("/packs/"));
        let (stored, target) = (packs.map(|pack| pack.size).sum(), self.target()?);
        ensure!(
            target.stored_bytes == Some(stored),
            "the packs have {stored} bytes, but the target has {target:?}"
        );
        Ok(())
    }

    fn no_room(&self) -> anyhow::Result<()> {
        fill(self.machine.mount(), "more", 70, 2)?;
        let id = self.machine.backups.now("main")?;
        self.machine
            .backups
            .fails(&format!("restore {id} --as large"), "reserve for running applications")?;
        fill(self.machine.mount(), "later", 8, 3).map(drop)
    }
}
