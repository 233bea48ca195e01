//! A pack is lost.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, ensure};
use random::content;
use status::volume_backup::{BackupEntry, BackupState, DamagedFile, PlanReport, RestoreReport, Verified};

use super::{Backups, MIB, Machine, STAGE, fill, measure};
use crate::harness::s3::{BUCKET, S3};
use crate::system::{Run, Tally};

/// Enough files of 1 MiB for three packs.
const FILES: u64 = 40;

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "the files of a lost pack are named, and the next backup is whole", || lose_pack(run));
    Ok(())
}

fn paths(files: Vec<DamagedFile>) -> BTreeSet<String> {
    files.into_iter().map(|file| file.path).collect()
}

fn lose_pack(run: &Run) -> anyhow::Result<()> {
    let dir = run.scratch(STAGE)?;
    let (s3, mut machine) = (S3::on_minio(&dir.join("s3"))?, Machine::start(&dir.join("machine"), "512MiB")?);
    let (vault, client, backups) = (Backups::vault(&s3)?, s3.client(BUCKET)?, machine.backups.clone());
    let files = fill(machine.mount(), "files", FILES, run.seed)?;
    backups.plan("main", &vault, "default")?;
    let old = backups.now("main")?;
    let packs = client.versions()?.into_iter().filter(|version| version.key.ends_with(".data"));
    let lost = packs.max_by_key(|pack| pack.size).context("there is no pack")?;
    client.expect("DELETE", &lost.key, &[])?;

    let verify = |place: &Backups, line| {
        let found: Verified = serde_json::from_slice(&place.fails(line, &old)?.stdout)?;
        ensure!(found.damaged_backups == [old.clone()] && !found.truncated, "{found:?}");
        Ok(paths(found.damaged_files))
    };
    let named = verify(&vault, "verify --json")?;
    ensure!(!named.is_empty() && named.len() < FILES as usize, "{} files are named", named.len());
    ensure!(named == verify(&backups, "verify --full --json")?, "the cluster names other files");
    ensure!(
        backups.json::<BackupEntry>(&format!("show {old}"))?.state == BackupState::Damaged,
        "it is not marked"
    );
    ensure!(backups.json::<PlanReport>("plan show main")?.at_risk.is_some(), "the plan is not at risk");

    vault.fails(&format!("extract {old} --to {}", dir.join("refused").display()), "--partial")?;
    vault
        .fails(&format!("extract {old} --partial --to {}", dir.join("extracted").display()), "incomplete")?;
    backups.fails(&format!("restore {old} --as refused"), "--partial")?;
    backups.run("cancel-restore refused")?;
    let output = backups.fails(&format!("restore {old} --as remains --partial --json"), "incomplete")?;
    let [restore]: [RestoreReport; 1] = serde_json::from_slice(&output.stdout)?;
    ensure!(named == paths(restore.damaged_files), "the restore names other files");

    machine.served.stop()?;
    let mut up = machine.up.clone();
    let (remains, served) = (up.also_mount("remains")?, up.start()?);
    for number in 0..FILES {
        let (path, bytes) = (format!("/files/{number}"), content((run.seed << 16) + number, MIB));
        for place in [&remains, &dir.join("extracted")] {
            let found = fs::read(place.join(&path[1..])).ok();
            let expected = Some(&bytes).filter(|_| !named.contains(&path));
            ensure!(found.as_ref() == expected, "{path} in {} is not as `verify` has said", place.display());
        }
    }
    served.stop()?;
    ensure!(machine.up.fsck().is_err(), "fsck calls a volume with incomplete files clean");
    machine.served = machine.up.start()?;
    machine.up.ask("volume delete remains --yes")?;
    machine.up.ask("volume purge remains --yes")?;

    let (new, _, traffic) = measure(&s3, || backups.now("main"))?;
    ensure!(
        traffic.uploaded < lost.size + MIB as u64,
        "{} bytes were lost, but the repair has {traffic:?}",
        lost.size
    );
    vault.verify(&new)?;
    ensure!(backups.json::<PlanReport>("plan show main")?.at_risk.is_none(), "the plan is still at risk");
    backups.run("restore main@latest --as whole")?;
    machine.end_with(&[("whole", &files)])
}
