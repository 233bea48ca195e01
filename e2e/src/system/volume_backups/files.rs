//! Many small files: the cost of a backup of a few changes, beside restic, and of the extraction of one file.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use random::{Random, content};
use tooling::{setup, shell, tree};

use super::{Backups, Files, MIB, Machine, STAGE, measure, mib};
use crate::harness::s3::{BUCKET, Fault, S3};
use crate::system::snapshots::has;
use crate::system::{Run, Tally};

const FILES_PER_DIRECTORY: u64 = 500;
const CHANGES: u64 = 100;
const ROUNDS: u64 = 5;
const UPLOAD_MAX: u64 = 10 * MIB as u64;
const GETS_MAX: u64 = 30;

/// Runs the tests. The second reads the backups of the first.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    setup::packages(setup::RESTIC)?;
    let (dir, files) = (run.scratch(STAGE)?, run.count(6_000, 200_000));
    let (s3, machine) =
        (S3::on_minio(&dir.join("s3"))?, Machine::start(&dir.join("machine"), run.count("512MiB", "4GiB"))?);
    let title = "a few changes among many files cost little";
    if tally.prerequisite(STAGE, title, || change(&dir, &s3, &machine, files, run.seed)) {
        let title = "one file of a destroyed cluster takes few requests, and the independent reader agrees";
        tally.test(STAGE, title, || extract(&dir, &s3, machine));
    }
    Ok(())
}

fn name(number: u64) -> String {
    format!("{:04}/{:03}", number / FILES_PER_DIRECTORY, number % FILES_PER_DIRECTORY)
}

/// Its repository is a local directory, which spares it the requests.
fn restic(dir: &Path, args: &[&str]) -> anyhow::Result<String> {
    let mut restic = Command::new("restic");
    restic.env_clear().env("RESTIC_PASSWORD", "only for tests").arg("--repo").arg(dir.join("restic"));
    shell::read(restic.arg("--cache-dir").arg(dir.join("restic-cache")).args(args))
}

fn change(dir: &Path, s3: &S3, machine: &Machine, files: u64, seed: u64) -> anyhow::Result<()> {
    let (mount, backups, mut random) = (machine.mount(), &machine.backups, Random::new(seed));
    for number in 0..files {
        if number % FILES_PER_DIRECTORY == 0 {
            fs::create_dir(mount.join(&name(number)[..4]))?;
        }
        let len = if number % 50 == 0 { 64 << 10 } else { 1 + random.below(3_000) };
        fs::write(mount.join(name(number)), content(random.draw(), len as usize))?;
    }
    backups.plan("main", &Backups::vault(s3)?, "default")?;
    restic(dir, &["init"])?;
    let with_restic = || {
        let (printed, seconds, _) =
            measure(s3, || restic(dir, &["backup", "--json", &mount.to_string_lossy()]))?;
        let summary: serde_json::Value = serde_json::from_str(printed.lines().last().unwrap_or_default())?;
        anyhow::Ok((seconds, summary["files_unmodified"].as_u64().context("read restic's summary")?))
    };
    let ((_, seconds, first), (theirs, _)) = (measure(s3, || backups.now("main"))?, with_restic()?);
    println!(
        "{STAGE}: {files} files: {seconds:.1} s and {:.1} MiB; restic {theirs:.1} s",
        mib(first.uploaded)
    );
    ensure!(first.uploaded > UPLOAD_MAX, "void: even a full backup is below the limit");

    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        // Each change has a range of files to itself, so all are scattered and no file is chosen twice.
        let range = files / (CHANGES * ROUNDS);
        for change in 0..CHANGES {
            let path = mount.join(name((change * ROUNDS + round) * range + random.below(range)));
            let bytes = content(random.draw(), 2_000);
            match change % 6 {
                0 => fs::write(path, bytes)?,
                1 => File::options().append(true).open(path)?.write_all(&bytes)?,
                2 => fs::write(path.with_extension("new"), bytes)?,
                3 => fs::remove_file(path)?,
                4 => fs::rename(&path, path.with_extension("moved"))?,
                _ => fs::set_permissions(path, fs::Permissions::from_mode(0o600))?,
            }
        }
        let earlier = (round % 2 == 1).then(with_restic);
        let (_, seconds, traffic) = measure(s3, || backups.now("main"))?;
        let (theirs, unmodified) = earlier.unwrap_or_else(with_restic)?;
        let (uploaded, requests) = (mib(traffic.uploaded), traffic.requests);
        println!(
            "{STAGE}: {CHANGES} changes: {seconds:.2} s, {uploaded:.2} MiB, {requests} requests; restic {theirs:.2} s"
        );
        ensure!(unmodified >= files - CHANGES * ROUNDS, "void: restic has read unchanged files again");
        ensure!(traffic.uploaded < UPLOAD_MAX, "the backup has uploaded too much");
        ratios.push(theirs / seconds);
    }
    ratios.sort_by(f64::total_cmp);
    println!(
        "{STAGE}: restic takes {:.1} times as long, in the median of {ROUNDS} rounds",
        ratios[ratios.len() / 2]
    );
    Ok(())
}

fn extract(dir: &Path, s3: &S3, machine: Machine) -> anyhow::Result<()> {
    let mut find = Command::new("find");
    let sums = shell::read(find.current_dir(machine.mount()).args([
        ".",
        "-type",
        "f",
        "-exec",
        "sha256sum",
        "{}",
        "+",
    ]))?;
    let sums = Files::from_lines(sums.lines().map(str::to_owned));
    let mut paths = sums.0.iter().filter_map(|line| Some(line.split_once("  ./")?.1));
    let path = paths.find(|path| machine.mount().join(path).metadata().is_ok_and(|file| file.len() < 4_096));
    let path = path.context("there is no small file")?;
    let (bytes, id) =
        (fs::read(machine.mount().join(path))?, machine.backups.ids()?.pop().context("no backup")?);
    machine.destroy()?;

    s3.set_fault(Some(Fault::ReadOnly));
    let (vault, to) = (Backups::vault(s3)?, dir.join("one"));
    let (_, seconds, traffic) =
        measure(s3, || vault.run(&format!("extract {id} /{path} --to {}", to.display())))?;
    println!(
        "{STAGE}: one file: {seconds:.2} s, {} GETs, {:.2} MiB",
        traffic.requests,
        mib(traffic.downloaded)
    );
    ensure!(
        s3.faulted() == 0 && traffic.requests < GETS_MAX,
        "it has sent too many requests, or others than GETs"
    );
    has(&to.join(Path::new(path).file_name().context("it has no name")?), &bytes)?;

    s3.client(BUCKET)?.download(&dir.join("download"))?;
    let read = |args: &[&str]| {
        let mut reader = Command::new("/usr/bin/python3");
        reader.arg(tree::root().join("docs/FORMATS/read_volume_backup.py")).arg(dir.join("download/vault"));
        reader.arg(s3.key_file()).args([&id, "default"]).args(args);
        reader
    };
    let output = shell::output(&mut read(&[path]))?;
    ensure!(
        output.stdout == bytes,
        "the reader returns other bytes; {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let described = shell::read(&mut read(&[]))?;
    let sum = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [path, "file", .., sum] => Some(format!("{sum}  .{path}")),
        _ => None,
    };
    sums.equal(&Files::from_lines(described.lines().filter_map(sum)))
}
