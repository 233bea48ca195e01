//! Scattered overwrites, as a database makes them. They leave every pack partly obsolete, and the file in many pieces.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::ensure;
use random::{Random, content};

use super::{Backups, Files, MIB, Machine, STAGE, measure, mib};
use crate::harness::s3::{BUCKET, S3};
use crate::system::{Run, Tally};

const BLOCK: usize = 8 << 10;
const KEPT: usize = 3;

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "uploads, space and restores stay bounded under scattered overwrites", || {
        overwrite(run)
    });
    Ok(())
}

fn overwrite(run: &Run) -> anyhow::Result<()> {
    let (dir, size) = (run.scratch(STAGE)?, run.count(128, 512) * MIB);
    let (s3, machine) =
        (S3::on_minio(&dir.join("s3"))?, Machine::start(&dir.join("machine"), run.count("2GiB", "6GiB"))?);
    let (backups, client, mut random) = (&machine.backups, s3.client(BUCKET)?, Random::new(run.seed));
    let file = File::create(machine.mount().join("table"))?;
    (0..size).step_by(MIB).try_for_each(|at| file.write_all_at(&content(random.draw(), MIB), at as u64))?;
    // A copy of the first backup stays in a target of its own, so that old and new restores can take turns.
    backups.plan("first", &Backups::at(&s3, BUCKET, "first")?, "default")?;
    let first = backups.now("first")?;
    backups.run("plan delete first --yes")?;
    backups.plan("main", &Backups::vault(&s3)?, "default")?;
    let (mut kept, mut newest_files) = (VecDeque::from([backups.now("main")?]), Vec::new());

    // The shorter run also has a synthetic full.
    let rounds = run.count(24, 40);
    let mut blocks = Vec::from_iter((0..size as u64).step_by(BLOCK));
    let (changed, mut uploaded, mut most_stored) = (blocks.len() / 20, 0, 0);
    for round in 0..rounds {
        blocks.sort_by_cached_key(|_| random.draw());
        blocks[..changed].iter().try_for_each(|at| file.write_all_at(&content(random.draw(), BLOCK), *at))?;
        file.sync_all()?;
        let (id, seconds, traffic) = measure(&s3, || backups.now("main"))?;
        kept.push_back(id);
        // A schedule would expire the oldest, but takes at most one backup a minute.
        for id in kept.drain(..kept.len().saturating_sub(KEPT)) {
            backups.run(&format!("delete {id} --yes"))?;
        }
        let versions = client.versions()?;
        let stored: u64 =
            versions.iter().filter(|one| one.key.starts_with("vault/")).map(|one| one.size).sum();
        println!(
            "{STAGE}: round {round}: {:.1} MiB in {seconds:.1} s; {:.0} MiB stored",
            mib(traffic.uploaded),
            mib(stored)
        );
        (uploaded, most_stored) = (uploaded + traffic.uploaded, most_stored.max(stored));
        if round >= rounds - KEPT {
            newest_files.push(Files::of(machine.mount())?);
        }
    }
    drop(file);
    let (uploads, space) =
        (uploaded as f64 / (rounds * changed * BLOCK) as f64, most_stored as f64 / size as f64);
    println!(
        "{STAGE}: the uploads are {uploads:.2} times the changes, and the bucket at most {space:.2} times the volume"
    );
    ensure!(Backups::vault(&s3)?.ids()?.iter().eq(&kept), "the target has other backups than {kept:?}");

    let (names, mut most_read) = (["a", "b", "c"], 0.0);
    for (name, id) in names.iter().zip(&kept) {
        let (_, old_seconds, old) =
            measure(&s3, || backups.run(&format!("restore {first} --as first-{name}")))?;
        machine.up.ask(&format!("volume delete first-{name} --yes"))?;
        machine.up.ask(&format!("volume purge first-{name} --yes"))?;
        let (_, seconds, new) = measure(&s3, || backups.run(&format!("restore {id} --as {name}")))?;
        let read = new.downloaded as f64 / old.downloaded as f64;
        println!(
            "{STAGE}: a restore takes {seconds:.2} s and {} requests, the first backup's {old_seconds:.2} s and {}: \
             {:.2} times as long, and {read:.2} times the bytes",
            new.requests,
            old.requests,
            seconds / old_seconds
        );
        most_read = read.max(most_read);
    }
    machine.end_with(&Vec::from_iter(names.into_iter().zip(&newest_files)))?;
    ensure!(uploads < 2.5 && space < 3.0 && most_read < 3.0, "a figure exceeds its limit");
    Ok(())
}
