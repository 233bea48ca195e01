//! Fixtures of whole installations: how a release writes them, and how the current binary is tested on them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::listing::{self, Listing};
use super::sample;
use crate::harness::installation::{Installation, Layout, Role, json};
use crate::harness::machines::{Machine, TEST_DIR};
use crate::harness::wait::until_some;

const BACKUP: &str = "metadata.backup";

/// The sample that was written before a clean stop: it is in the row store and in the disks' checkpoints.
const CHECKPOINTED: &str = "checkpointed";

/// The sample that was written just before the kill: it has to be replayed from the logs.
const LOGGED: &str = "logged";

/// A removed file counts toward its quota until its mount has released it.
const RELEASED_WITHIN: Duration = Duration::from_secs(20);

/// A volume of an installation.
struct Volume {
    name: &'static str,
    /// The index of a machine that mounts it.
    machine: usize,
    /// The process that serves the mount.
    role: Role,
}

impl Volume {
    fn all(layout: Layout) -> &'static [Volume] {
        match layout {
            Layout::OneMachine => &[Volume { name: "default", machine: 0, role: Role::Up }],
            Layout::Cluster => &[
                Volume { name: "exclusive", machine: 0, role: Role::Client },
                Volume { name: "shared", machine: 1, role: Role::Client },
            ],
        }
    }

    fn machine<'a>(&self, installation: &'a Installation) -> &'a Machine {
        &installation.machines.all[self.machine]
    }

    fn list(&self, installation: &Installation) -> anyhow::Result<Listing> {
        listing::read(self.machine(installation), self.role).with_context(|| format!("list {}", self.name))
    }

    fn recorded(&self, fixture: &Path) -> anyhow::Result<Listing> {
        let path = fixture.join(format!("volume-{}.txt", self.name));
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(text.lines().map(String::from).collect())
    }
}

fn archive(layout: Layout) -> &'static str {
    match layout {
        Layout::OneMachine => "one-machine.tar.xz",
        Layout::Cluster => "cluster.tar.xz",
    }
}

/// Writes an installation with `binary`, kills it, and saves its data directories and listings in `fixture`.
pub fn record(scratch: &Path, layout: Layout, binary: &Path, fixture: &Path) -> anyhow::Result<()> {
    let mut installation = Installation::prepare(scratch, layout, binary)?;
    // Without this, a timer would flush the row store and leave nothing to replay.
    installation.tuning = "beat_ms=3600000";
    for name in [CHECKPOINTED, LOGGED] {
        installation.stop()?;
        installation.start()?;
        for volume in Volume::all(layout) {
            sample::write(volume.machine(&installation), name).with_context(|| volume.name)?;
        }
    }
    for volume in Volume::all(layout) {
        let text: String = volume.list(&installation)?.into_iter().map(|line| line + "\n").collect();
        fs::write(fixture.join(format!("volume-{}.txt", volume.name)), text)?;
    }
    let metadata = installation.roles()[0].data();
    for machine in &installation.machines.all {
        let status = &json(machine, &format!("status --json --data {metadata}"))?["metadata"];
        let (applied, synced) = (status["applied"].as_u64(), status["synced"].as_u64());
        ensure!(applied > synced, "{} has no log entries left to replay", machine.name);
    }
    drop(installation);

    // Only data directories go into the archive. Certificates expire, and their keys do not belong in a repository.
    pack(scratch, "node-*/var/lib", &fixture.join(archive(layout)))?;
    if layout == Layout::OneMachine {
        let mut backup = Command::new(binary);
        backup.args(["metadata", "backup"]).arg(fixture.join(BACKUP));
        shell::read(backup.arg("--data").arg(scratch.join(format!("node-1{metadata}"))))?;
    }
    Ok(())
}

/// Writes the files below `scratch` that match the shell patterns `parts` to an archive.
pub fn pack(scratch: &Path, parts: &str, archive: &Path) -> anyhow::Result<()> {
    let script = format!(
        "find {parts} -type s -delete
         find {parts} -type f -size +1M -exec fallocate --dig-holes {{}} ';'
         tar --create --sparse --sort=name --numeric-owner {parts} | xz -9 > \"$0\""
    );
    shell::run(
        Command::new("bash").args(["-eu", "-o", "pipefail", "-c", &script]).arg(archive).current_dir(scratch),
    )
}

/// The reverse of [`pack`].
pub fn unpack_archive(archive: &Path, scratch: &Path) -> anyhow::Result<()> {
    shell::run(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(scratch))
}

fn unpack(scratch: &Path, layout: Layout, fixture: &Path) -> anyhow::Result<Installation> {
    unpack_archive(&fixture.join(archive(layout)), scratch)?;
    Installation::prepare(scratch, layout, &tree::holdfast())
}

/// Opens a fixture with the current binary, verifies it, changes it, and verifies it again after a restart.
pub fn opens(scratch: &Path, layout: Layout, fixture: &Path) -> anyhow::Result<()> {
    let mut installation = unpack(scratch, layout, fixture)?;
    installation.start().context("first start")?;
    let mut listings = Vec::new();
    for volume in Volume::all(layout) {
        listings.push(verify_and_change(&installation, volume, fixture).with_context(|| volume.name)?);
    }
    installation.stop()?;
    installation.start().context("second start")?;
    if layout == Layout::Cluster {
        // The copies on the other two machines must be complete.
        installation.power_off(2)?;
    }
    for (volume, expected) in Volume::all(layout).iter().zip(&listings) {
        let found = volume.list(&installation)?;
        listing::compare(expected, &found).with_context(|| format!("{} after a restart", volume.name))?;
    }
    // Only on one machine does a stopped data directory have both the metadata and the disks.
    if layout == Layout::OneMachine { stop_and_check(installation) } else { Ok(()) }
}

/// Restores the fixture's metadata backup over its disk with the current binary, and verifies the volume.
pub fn restores(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    let mut installation = unpack(scratch, Layout::OneMachine, fixture)?;
    let (volume, data) = (&Volume::all(Layout::OneMachine)[0], Role::Up.data());
    fs::copy(fixture.join(BACKUP), scratch.join(BACKUP)).context("copy the backup")?;
    let restore = format!("rm -r {data}/meta; holdfast metadata restore {TEST_DIR}/{BACKUP} --data {data}");
    volume.machine(&installation).run(&restore)?;
    installation.start()?;
    listing::compare(&volume.recorded(fixture)?, &volume.list(&installation)?)?;
    stop_and_check(installation)
}

/// Returns the listing after the changes.
fn verify_and_change(
    installation: &Installation,
    volume: &Volume,
    fixture: &Path,
) -> anyhow::Result<Listing> {
    let recorded = volume.recorded(fixture)?;
    listing::compare(&recorded, &volume.list(installation)?)?;
    sample::change(volume.machine(installation), LOGGED)?;
    sample::write(volume.machine(installation), "added")?;
    let quota = format!("{LOGGED}/limited: quota");
    let usage = |listing: &Listing| listing.iter().find(|line| line.starts_with(&quota)).cloned();
    let listing =
        until_some(RELEASED_WITHIN, &format!("was the usage {:?} again", usage(&recorded)), || {
            Ok(Some(volume.list(installation)?).filter(|listing| usage(listing) == usage(&recorded)))
        })?;
    let mut changed = sample::CHANGED.map(|file| format!("{LOGGED}/{file}: ")).to_vec();
    changed.extend([format!("{LOGGED}/limited: times"), "added".to_string()]);
    let untouched = |listing: &Listing| -> Listing {
        listing.iter().filter(|line| !changed.iter().any(|start| line.starts_with(start))).cloned().collect()
    };
    listing::compare(&untouched(&recorded), &untouched(&listing)).context("after writing to other files")?;
    Ok(listing)
}

fn stop_and_check(mut installation: Installation) -> anyhow::Result<()> {
    installation.stop()?;
    installation.machines.all[0].run(&format!("holdfast fsck --data {}", Role::Up.data())).map(drop)
}
