//! `holdfast doctor` names real faults, and its commands fix them. `holdfast support-bundle` leaks no planted secret.

mod cluster;
pub mod reports;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use random::content;

pub use self::cluster::run as in_cluster;
use super::bucket::write_synced;
use super::{Run, Tally};
use crate::harness::doctor::{Doctor, contains};
use crate::harness::s3::{Fault, RECOVERY_KEY, S3, SECRET_KEY};
use crate::harness::served::Up;

const MIB: usize = 1 << 20;

type Test = (&'static str, fn(&Path, &mut Up, &Doctor) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("the suggested commands fix a full volume, a missing backup and a paused scrub", settings),
    ("a bundle contains no planted secret, and lists what is missing", bundle),
];

const SLOW_TESTS: &[Test] = &[
    ("a corrupt copy, a paused job and full disks are named", disks),
    ("a bucket that refuses requests is named", bucket),
    ("a bundle contains no key of a cluster and no join token", |dir, _, _| cluster::bundle(dir)),
];

/// Runs the tests on one machine.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (number, (name, test)) in TESTS.iter().chain(SLOW_TESTS.iter().filter(|_| run.full)).enumerate() {
        tally.test("doctor", name, || {
            let dir = run.scratch(&format!("doctor-{number}"))?;
            // The suggested commands have to quote this path.
            let mut up = Up { data: dir.join("my data"), ..Up::in_folder(&dir, "256MiB") };
            let doctor = Doctor::of_data(&dir, &up.data)?;
            test(&dir, &mut up, &doctor)
        });
    }
    Ok(())
}

fn settings(_: &Path, up: &mut Up, doctor: &Doctor) -> anyhow::Result<()> {
    let printed = doctor.run(&format!("{} 2>&1 || echo code $?", doctor.line("doctor")))?;
    ensure!(
        printed.contains("my data") && printed.trim_end().ends_with("code 2"),
        "without a data directory: {printed}"
    );
    let served = up.start()?;
    ensure!(up.ask("doctor")?.contains("checks found no problem"), "a new installation has findings");
    up.ask("volume create small --size 4MiB")?;
    served.stop()?;
    doctor.names("api", "is running on", &[])?;
    let small = up.also_mount("small")?;
    let served = up.start()?;
    write_synced(&small.join("file"), &content(1, 4 * MIB - MIB / 4))?;
    doctor.fix(&doctor.names("full-claims", "93% full", &["small"])?)?;
    doctor.run(&doctor.line("quota set --volume --bytes 4MiB --in small"))?;
    doctor.fix(&doctor.names("full-claims", "quota set", &["small"])?)?;
    doctor.fix(&doctor.names("backup", "no backup", &["default", "small"])?)?;
    up.ask("scrub pause")?;
    doctor.fix(&doctor.names("scrub", "paused", &["small"])?)?;
    doctor.passes("")?;
    served.stop().map(drop)
}

fn disks(dir: &Path, up: &mut Up, doctor: &Doctor) -> anyhow::Result<()> {
    let disks = ["disk-0", "disk-1"].map(|name| dir.join(name));
    up.args.extend(
        disks
            .iter()
            .map(|disk| format!("--disk={}", disk.display()))
            .chain(["--redundancy=replica:2".into()]),
    );
    let (served, bytes) = (up.start()?, content(2, 2 * MIB));
    write_synced(&up.mount.join("file"), &bytes)?;
    up.ask("scrub set --intensity high")?;
    served.stop()?;
    let block = fs::read(&disks[1])?.chunks(4096).position(|block| block == &bytes[8192..][..4096]);
    let offset = block.context("the file's data is not on the disk")? as u64 * 4096;
    File::options().write(true).open(&disks[1])?.write_all_at(b"bit rot", offset)?;
    let served = up.start()?;
    ensure!(up.ask("scrub start --wait").is_err(), "void: the scrub found nothing");
    doctor.names("corruption", "all were repaired", &["default"])?;
    doctor.fix(&doctor.names("corruption", "disk-1", &["default"])?)?;

    let (free, large) = (served.free()? as usize, up.mount.join("large"));
    write_synced(&large, &content(3, free / 100 * 95))?;
    doctor.run(&doctor.names("space", "the largest claim is default", &["default"])?.command)?;
    File::options().write(true).open(&large)?.set_len(32 << 20)?;
    doctor.passes("space")?;

    up.ask("job limit 1MiB")?;
    up.ask("policy set default --redundancy replica:1")?;
    up.ask("job pause 1")?;
    up.ask("job limit none")?;
    doctor.fix(&doctor.names("jobs", "paused", &["default"])?)?;
    served.stop().map(drop)
}

fn add_bucket(dir: &Path, up: &mut Up) -> anyhow::Result<S3> {
    let s3 = S3::start(&dir.join("s3"), false)?;
    let (store, key) = s3.flags()?;
    up.args.extend(store.into_iter().chain([key, "--rpo-seconds=4".into()]));
    Ok(s3)
}

fn bucket(dir: &Path, up: &mut Up, doctor: &Doctor) -> anyhow::Result<()> {
    let (s3, served) = (add_bucket(dir, up)?, up.start()?);
    up.ask("policy set default --tier mirror")?;
    doctor.passes("")?;
    s3.set_fault(Some(Fault::Refused(403, "AccessDenied")));
    write_synced(&up.mount.join("file"), &content(4, MIB))?;
    doctor.names("bucket", "s3://tests/prefix", &["default"])?;
    s3.set_fault(None);
    doctor.passes("")?;
    served.stop().map(drop)
}

fn bundle(dir: &Path, up: &mut Up, doctor: &Doctor) -> anyhow::Result<()> {
    let (_s3, served) = (add_bucket(dir, up)?, up.start()?);
    write_synced(&up.mount.join("inline"), b"PLANTED-in-a-small-file")?;
    write_synced(&up.mount.join("large"), &b"PLANTED-in-a-large-file".repeat(1000))?;
    rustix::fs::setxattr(
        up.mount.join("inline"),
        "user.note",
        b"PLANTED-in-an-attribute",
        rustix::fs::XattrFlags::empty(),
    )?;
    fs::write(up.data.join("notes.log"), "PLANTED-in-the-data-directory")?;
    // A careless start script has logged a key and the credentials, and a backup is named by mistake.
    doctor.run(
        "holdfast cert create-ca ca; (echo before; cat ca/ca.key s3/credentials; echo after) > script.log",
    )?;
    doctor.run(&format!("{}; grep -q PLANTED backup", doctor.line("metadata backup backup")))?;
    let key = fs::read_to_string(dir.join("ca/ca.key"))?;
    let secrets: Vec<&str> = key.lines().chain(["PLANTED", SECRET_KEY, RECOVERY_KEY]).collect();
    let logs = "--log up.log --log script.log --log backup --log absent.log";
    let expected = [
        ("status/overview.json", "s3://tests/prefix"),
        ("status/sessions.json", "default"),
        ("metrics/", "holdfast_ready 1"),
        ("logs/1-up.log", "INFO"),
        ("logs/2-script.log", "after"),
        ("missing.txt", "not a text file"),
        ("missing.txt", "absent.log"),
    ];
    contains(&doctor.bundle(logs, &secrets)?, &expected)?;
    ensure!(
        doctor.run(&doctor.line("support-bundle backup --log up.log")).is_err(),
        "a file was overwritten"
    );
    served.stop()?;
    let expected = [("findings.txt", "FAILURE api"), ("missing.txt", "status/: "), ("cluster.json", "disks")];
    contains(&doctor.bundle(logs, &secrets)?, &expected)
}
