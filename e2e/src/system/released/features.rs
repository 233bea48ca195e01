//! The fixture of one machine that uses the storage features: erasure codes, compression, deduplication, encryption, path
//! policies, user quotas, snapshots, clones, the trash and a bucket.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::listing::{self, Listing};
use super::sample::content;
use super::stored::{pack, unpack_archive};
use crate::harness::s3::S3;
use crate::harness::served::{Served, Up};
use crate::system::bucket::{catch_up, write_synced};

/// The name of the archive, which releases before 9d007024 lack.
pub const ARCHIVE: &str = "features.tar.xz";

const LISTING: &str = "features.txt";

/// The volumes that are created empty, with their flags.
const VOLUMES: [(&str, &str); 5] = [
    ("coded", "--redundancy ec:2+1 --compression zstd --tier local"),
    ("secret", "--redundancy replica:2 --encryption aes-256-gcm --dedupe --tier local"),
    ("mirrored", "--redundancy replica:1 --tier mirror --compression lz4"),
    ("cold", "--redundancy replica:1 --tier s3-only"),
    ("deleted", "--redundancy replica:1 --tier local"),
];

/// The clones: one that is changed after it is made, and one for each snapshot, through which that snapshot is read.
const CLONES: [(&str, &str); 3] =
    [("changed", "coded@first"), ("of-coded", "coded@first"), ("of-mirrored", "mirrored@first")];

/// What a rebuild from the bucket must return.
const IN_BUCKET: [&str; 3] = ["mirrored", "cold", "of-mirrored"];

/// A machine with three disks and a bucket.
pub(super) struct Machine {
    pub up: Up,
    pub s3: S3,
}

impl Machine {
    pub fn prepare(dir: &Path, binary: &Path) -> anyhow::Result<Machine> {
        let s3 = S3::start(&dir.join("s3"), false)?;
        let mut up = Up { program: binary.to_owned(), ..Up::in_folder(dir, "256MiB") };
        fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
        let (store, recovery_key) = s3.flags()?;
        up.args.extend(store.into_iter().chain([recovery_key, "--rpo-seconds=4".into()]));
        up.args.push(format!("--key-file={}", dir.join("keys").display()));
        Ok(Machine { up, s3 })
    }

    /// Gives the machine its three disks. Only paths inside the data directory are recorded as relative ones.
    pub fn name_disks(&mut self) -> anyhow::Result<()> {
        let disks = self.up.data.join("disks");
        self.up.args.extend((0..3).map(|number| format!("--disk={}/disk-{number}", disks.display())));
        Ok(fs::create_dir_all(disks)?)
    }

    /// Erases the machine, and rebuilds it from its bucket. Before release 0.5, a volume could not store the tier `local`, so the
    /// rebuild fails for the data of such volumes.
    pub fn rebuild(&self) -> anyhow::Result<()> {
        fs::remove_dir_all(&self.up.data)?;
        let (store, recovery_key) = self.s3.flags()?;
        let mut rebuild = Command::new(tree::holdfast());
        rebuild
            .args(["rebuild", "--json", "--yes", "--data"])
            .arg(&self.up.data)
            .args(store)
            .arg(recovery_key);
        let output = rebuild.output()?;
        let outcome: Value =
            serde_json::from_slice(&output.stdout).with_context(|| shell::printed(&output))?;
        let mut volumes = outcome["volumes"].as_array().context("no volumes")?.iter();
        let is_intact = volumes.all(|volume| volume["is_covered"] == false || volume["lost_bytes"] == 0)
            && outcome["missing_blobs"] == 0
            && outcome["unreadable_blobs"] == serde_json::json!({})
            && outcome["check_error"].is_null()
            && ["problems", "lost_partitions"].iter().all(|list| outcome[*list][0].is_null());
        ensure!(is_intact, "the rebuild has failed: {outcome}");
        Ok(fs::create_dir_all(self.up.data.join("disks"))?)
    }

    pub fn start<'a>(&self, volumes: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Served> {
        let mut up = self.up.clone();
        volumes.into_iter().try_for_each(|volume| up.also_mount(volume).map(drop))?;
        up.start()
    }

    pub fn mount(&self, volume: &str) -> PathBuf {
        self.up.mount.with_file_name(volume)
    }

    pub fn ask(&self, lines: &[&str]) -> anyhow::Result<()> {
        lines.iter().try_for_each(|line| self.up.ask(line).map(drop))
    }

    /// Lists the files of mounted volumes.
    pub fn list<'a>(&self, volumes: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Listing> {
        let mut listing = Listing::new();
        for volume in volumes {
            listing::walk(&self.mount(volume), &format!("{volume}/"), &mut listing)?;
        }
        Ok(listing)
    }

    /// Makes the clones through which the snapshots are read.
    fn clone_snapshots(&self) -> anyhow::Result<()> {
        CLONES[1..]
            .iter()
            .try_for_each(|(name, of)| self.ask(&[&format!("volume clone {of} {name} --read-only")]))
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    VOLUMES.iter().chain(&CLONES).map(|(name, _)| *name)
}

/// Writes the fixture with `binary`.
pub fn record(scratch: &Path, binary: &Path, fixture: &Path) -> anyhow::Result<()> {
    let mut machine = Machine::prepare(scratch, binary)?;
    machine.start([])?.stop()?;
    machine.name_disks()?;
    let write = |volume: &str, file: &str, label: &str, bytes: u64| {
        write_synced(&machine.mount(volume).join(file), &content(label, bytes))
    };
    let served = machine.start([])?;
    for (name, flags) in VOLUMES {
        machine.ask(&[&format!("volume create {name} --size 64MiB {flags}")])?;
    }
    served.stop()?;

    let served = machine.start(names().take(VOLUMES.len()))?;
    fs::create_dir(machine.mount("coded").join("scratch"))?;
    machine.ask(&["policy set coded --path /scratch --redundancy replica:3 --wait"])?;
    for (volume, _) in VOLUMES {
        // Encrypted data does not shrink in the archive.
        let bytes = if volume == "coded" { 2_500_000 } else { 70_000 };
        write(volume, "inline", volume, 1_000)?;
        write(volume, "kept", volume, bytes)?;
        write(volume, "duplicate", volume, bytes)?;
        write(volume, "replaced", "before the snapshot", 30_000)?;
    }
    write("coded", "scratch/file", "path policy", 50_000)?;
    machine.ask(&[
        "snapshot create first coded mirrored",
        "quota set --volume --user 1234 --bytes 1MiB --in secret",
    ])?;
    for (volume, _) in VOLUMES {
        write(volume, "replaced", "after the snapshot", 40_000)?;
    }
    machine.ask(&["volume clone coded@first changed"])?;
    machine.clone_snapshots()?;
    served.stop()?;

    let served = machine.start(names())?;
    write("changed", "kept", "in the clone", 20_000)?;
    let listing = machine.list(names())?;
    fs::write(fixture.join(LISTING), listing.into_iter().map(|line| line + "\n").collect::<String>())?;
    served.stop()?;

    let served = machine.start([])?;
    for (name, _) in &CLONES[1..] {
        machine.ask(&[
            &format!("volume set {name} --trash-retention 0"),
            &format!("volume delete {name} --yes"),
        ])?;
    }
    machine.ask(&["volume delete deleted --yes"])?;
    catch_up(&served)?;
    served.kill()?;
    pack(scratch, "data s3/objects", &fixture.join(ARCHIVE))
}

fn recorded(fixture: &Path, volumes: &[&str]) -> anyhow::Result<Listing> {
    let text = fs::read_to_string(fixture.join(LISTING)).context("read the listing")?;
    let is_wanted = |line: &&str| line.split('/').next().is_some_and(|volume| volumes.contains(&volume));
    Ok(text.lines().filter(is_wanted).map(String::from).collect())
}

/// Opens the fixture with the current binary, and reads every volume and snapshot.
pub fn opens(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let machine = Machine::prepare(scratch, &tree::holdfast())?;
    let served = machine.start([])?;
    machine.ask(&["volume undelete deleted"])?;
    machine.clone_snapshots()?;
    served.stop()?;

    let served = machine.start(names())?;
    listing::compare(&recorded(fixture, &names().collect::<Vec<_>>())?, &machine.list(names())?)?;
    for (command, expected) in [
        ("policy get coded", "/scratch"),
        ("policy get coded", "ec:2+1"),
        ("quota list --users --in secret", "1234"),
    ] {
        let printed = machine.up.ask(command)?;
        ensure!(printed.contains(expected), "`{command}` does not show {expected}: {printed}");
    }
    for volume in names().take(VOLUMES.len() + 1) {
        write_synced(&machine.mount(volume).join("added"), &content(volume, 20_000))?;
    }
    served.stop()?;
    machine.up.fsck()
}

/// Rebuilds the machine from the fixture's bucket alone.
pub fn rebuilds(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let mut machine = Machine::prepare(scratch, &tree::holdfast())?;
    machine.rebuild()?;
    machine.name_disks()?;
    let served = machine.start([])?;
    machine.ask(&["volume clone mirrored@first of-mirrored --read-only"])?;
    served.stop()?;
    let served = machine.start(IN_BUCKET)?;
    listing::compare(&recorded(fixture, &IN_BUCKET)?, &machine.list(IN_BUCKET)?)?;
    served.stop().map(drop)
}

/// Continues the fixture's prefix: after an upgrade, after the feature level has risen, and after a rebuild. A last rebuild must
/// return the files of all four stages.
pub fn continues(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    const WITHIN: Duration = Duration::from_secs(90);
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let mut machine = Machine::prepare(scratch, &tree::holdfast())?;
    machine.name_disks()?;
    let (volumes, mut expected) = (&IN_BUCKET[..2], Listing::new());
    let old: Vec<_> = machine.s3.blobs()?.into_iter().map(|path| (fs::read(&path).ok(), path)).collect();
    ensure!(!old.is_empty(), "the fixture has no blob");
    let is_raised =
        |status: &Value| status["metadata"]["feature_level"] == status["metadata"]["supported_level"];
    for stage in ["upgraded", "raised", "rebuilt"] {
        match stage {
            "raised" => machine.up.tuning = "rollback_ms=100".into(),
            "rebuilt" => machine.rebuild()?,
            _ => {}
        }
        let served = machine.start(volumes.iter().copied())?;
        let status = served.status_until(WITHIN, stage, |status| {
            // The volumes that the release has left without a tier make the bucket incomplete.
            let is_timely = matches!(status["bucket"]["state"].as_str(), Some("current" | "incomplete"));
            Ok(is_timely && (stage == "upgraded" || is_raised(status)))
        })?;
        ensure!(stage != "upgraded" || !is_raised(&status), "the feature level has risen at once");
        for volume in volumes {
            write_synced(&machine.mount(volume).join(stage), &content(stage, 50_000))?;
        }
        expected = machine.list(volumes.iter().copied())?;
        catch_up(&served)?;
        served.stop()?;
        for (bytes, path) in &old {
            ensure!(fs::read(path).ok() == *bytes, "{} has changed in the stage {stage}", path.display());
        }
    }
    machine.rebuild()?;
    let served = machine.start(volumes.iter().copied())?;
    let found = machine.list(volumes.iter().copied())?;
    listing::compare(&expected, &found)?;
    let mut released = recorded(fixture, volumes)?.into_iter().filter(|line| line.contains("/kept"));
    ensure!(released.all(|line| found.contains(&line)), "a file of the release has changed");
    served.stop().map(drop)
}
