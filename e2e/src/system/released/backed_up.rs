//! The fixture of one machine with a block volume and an encrypted one, their snapshots, and two volume backups of both.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use tooling::tree;

use super::listing::{self, Listing};
use super::sample::content;
use super::stored::{pack, unpack_archive};
use crate::harness::s3::S3;
use crate::harness::served::{Served, Up};

/// The name of the archive, which releases before 9211baad lack.
pub const ARCHIVE: &str = "backups.tar.xz";

/// The volumes with their flags, and the file that each stage changes.
const VOLUMES: [(&str, &str, &str); 2] =
    [("device", "--block", "disk.img"), ("files", "--encryption aes-256-gcm --max-iops 5000", "file")];

/// Each stage ends with a snapshot and a backup. The archive has its listing as `STAGE.txt`, and its backup's ID as `STAGE.id`.
const STAGES: [&str; 2] = ["first", "second"];

struct Machine<'a> {
    dir: &'a Path,
    up: Up,
    s3: S3,
}

impl<'a> Machine<'a> {
    fn prepare(dir: &'a Path, binary: &Path) -> anyhow::Result<Machine<'a>> {
        let mut up = Up { program: binary.to_owned(), ..Up::in_folder(dir, "256MiB") };
        fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
        up.args.push(format!("--key-file={}", dir.join("keys").display()));
        Ok(Machine { dir, up, s3: S3::start(&dir.join("s3"), false)? })
    }

    fn add_target(&self, flags: &str) -> anyhow::Result<()> {
        let (store, key) = (self.s3.flags()?.0.join(" "), self.s3.key_file());
        self.up
            .ask(&format!("backup target add vault {store} --backup-key={} {flags}", key.display()))
            .map(drop)
    }

    /// Mounts the volumes whose names begin with these prefixes.
    fn start(&self, prefixes: &[&str]) -> anyhow::Result<Served> {
        let mut up = self.up.clone();
        for prefix in prefixes {
            VOLUMES.iter().try_for_each(|(name, ..)| up.also_mount(&format!("{prefix}{name}")).map(drop))?;
        }
        up.start()
    }

    /// Overwrites the start of each file, and writes after a hole.
    fn write(&self, stage: &str, offset: u64) -> anyhow::Result<()> {
        for (volume, _, name) in VOLUMES {
            let path = self.up.mount.with_file_name(volume).join(name);
            let file = File::options().write(true).create(true).truncate(false).open(path)?;
            file.write_all_at(&content(stage, 4_096), 0)?;
            file.write_all_at(&content(stage, 16_384), offset)?;
            file.sync_all()?;
        }
        Ok(())
    }

    fn list(&self, prefix: &str) -> anyhow::Result<Listing> {
        let mut listing = Listing::new();
        for (name, ..) in VOLUMES {
            listing::walk(
                &self.up.mount.with_file_name(format!("{prefix}{name}")),
                &format!("{name}/"),
                &mut listing,
            )?;
        }
        Ok(listing)
    }

    fn compare(&self, prefix: &str, stage: &str) -> anyhow::Result<()> {
        let recorded = fs::read_to_string(self.dir.join(format!("{stage}.txt")))?;
        ensure!(recorded.contains("disk.img: data"), "the listing of the stage {stage} has no data");
        listing::compare(&recorded.lines().map(String::from).collect(), &self.list(prefix)?)
            .with_context(|| format!("the stage {stage}"))
    }

    fn restore(&self, backup: &str, prefix: &str) -> anyhow::Result<()> {
        for (name, ..) in VOLUMES {
            self.up.ask(&format!("backup restore {backup} --volume {name} --as {prefix}{name}"))?;
        }
        Ok(())
    }
}

/// Writes the fixture with `binary`.
pub fn record(scratch: &Path, binary: &Path, fixture: &Path) -> anyhow::Result<()> {
    let machine = Machine::prepare(scratch, binary)?;
    let (served, up) = (machine.start(&[])?, &machine.up);
    for (name, flags, _) in VOLUMES {
        up.ask(&format!("volume create {name} --size 16MiB {flags}"))?;
    }
    machine.add_target("--yes")?;
    served.stop()?;

    let served = machine.start(&[""])?;
    up.ask("backup plan create both --volume device --volume files --schedule none")?;
    for (number, stage) in (1..).zip(STAGES) {
        machine.write(stage, number << 20)?;
        up.ask(&format!("snapshot create {stage} device files"))?;
        let backup: serde_json::Value = serde_json::from_str(&up.ask("backup now both --json")?)?;
        let id = backup["id"].as_str().with_context(|| format!("no ID in {backup}"))?;
        fs::write(scratch.join(format!("{stage}.id")), id)?;
        fs::write(scratch.join(format!("{stage}.txt")), Vec::from_iter(machine.list("")?).join("\n"))?;
    }
    served.kill()?;
    pack(scratch, "data s3/objects *.id *.txt", &fixture.join(ARCHIVE))
}

/// Reads the volumes and their snapshots with the current binary. Then continues their plan, and restores its new backup.
pub fn opens(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let machine = Machine::prepare(scratch, &tree::holdfast())?;
    let (served, up) = (machine.start(&[""])?, &machine.up);
    // The recorded endpoint and credentials file are gone.
    machine.add_target("--replace")?;
    machine.compare("", "second")?;
    for (name, ..) in VOLUMES {
        up.ask(&format!("volume clone {name}@first first{name}"))?;
    }
    machine.write("third", 3 << 20)?;
    up.ask("backup now both")?;
    machine.restore("both@latest", "third")?;
    served.stop()?;

    let served = machine.start(&["", "first", "third"])?;
    machine.compare("first", "first")?;
    listing::compare(&machine.list("")?, &machine.list("third")?)?;
    served.stop()?;
    up.fsck()
}

/// Restores both backups into a new machine.
pub fn restores(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let machine = Machine::prepare(scratch, &tree::holdfast())?;
    fs::remove_dir_all(&machine.up.data)?;
    let served = machine.start(&[])?;
    machine.add_target("--read-only")?;
    for stage in STAGES {
        machine.restore(&fs::read_to_string(scratch.join(format!("{stage}.id")))?, stage)?;
    }
    served.stop()?;
    let served = machine.start(&STAGES)?;
    STAGES.iter().try_for_each(|stage| machine.compare(stage, stage))?;
    served.stop()?;
    machine.up.fsck()
}
