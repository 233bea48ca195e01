//! The fixture of one machine with the stored forms of feature level 3: carriers of every codec, with members that a snapshot, a
//! protected metadata backup and the bucket need; an earlier key; a backup plan with a time, a zone and an end.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use status::keys::KeysReport;
use tooling::tree;

use super::features::Machine;
use super::listing::{self, Listing};
use super::sample::content;
use super::stored::{pack, unpack_archive};
use crate::harness::served::{Served, number};
use crate::harness::wait;
use crate::system::bucket::{catch_up, write_synced};

/// The name of the archive, which releases before 1afb8b3b lack.
pub const ARCHIVE: &str = "repacked.tar.xz";

/// In the archive: the files of the volumes, and those of their snapshots.
const PRESENT: &str = "present.txt";
const SNAPSHOTS: &str = "snapshots.txt";

/// The volumes with their flags, and the size of their file. Encrypted data does not shrink in the archive.
const VOLUMES: [(&str, &str, u64); 4] = [
    ("plain", "--redundancy replica:2 --tier mirror", 1 << 20),
    ("compressed", "--redundancy replica:1 --compression zstd --tier local", 1 << 20),
    ("coded", "--redundancy ec:2+1 --tier local", 1 << 20),
    ("secret", "--redundancy replica:1 --encryption aes-256-gcm --tier local", 192 << 10),
];

/// Each round overwrites the start of every range of this size. Compression works on frames of half that.
const STRIDE: u64 = 64 << 10;

const WITHIN: Duration = Duration::from_secs(90);

fn names<'a>() -> impl Iterator<Item = &'a str> {
    VOLUMES.iter().map(|(name, ..)| *name)
}

fn prepare(scratch: &Path, binary: &Path) -> anyhow::Result<Machine> {
    let mut machine = Machine::prepare(scratch, binary)?;
    machine.up.tuning = "repack_all=1,rollback_ms=100".into();
    Ok(machine)
}

/// Gives the machine the master key to which the volume `secret` is rotated.
fn add_key(scratch: &Path) -> anyhow::Result<()> {
    Ok(fs::write(scratch.join("keys"), format!("1:{}\n2:{}\n", "k".repeat(32), "l".repeat(32)))?)
}

/// Text that compresses, but not so well that an extent is too small to be repacked.
fn pages(label: &str, bytes: u64) -> Vec<u8> {
    let (mut pages, noise) = (content(label, bytes), random::content(1, 1_024));
    pages.chunks_exact_mut(4_096).for_each(|page| page[3_072..].copy_from_slice(&noise));
    pages
}

/// Overwrites the first `bytes` of each range in one volume after the other, and waits until its leftovers are repacked.
fn overwrite(machine: &Machine, served: &Served, label: &str, bytes: u64) -> anyhow::Result<()> {
    let repacked = || number(&served.status()?, "/data/repacked_bytes");
    for (volume, _, size) in VOLUMES {
        let (file, before) =
            (File::options().write(true).open(machine.mount(volume).join("file"))?, repacked()?);
        for offset in (0..size).step_by(STRIDE as usize) {
            file.write_all_at(&pages(&format!("{label} {offset}"), bytes), offset)?;
        }
        file.sync_all()?;
        drop(file);
        wait::until(WITHIN, &format!("repacked data in {volume}, {label}"), || Ok(repacked()? > before))?;
    }
    Ok(())
}

fn save(listing: Listing, path: &Path) -> anyhow::Result<()> {
    Ok(fs::write(path, Vec::from_iter(listing).join("\n"))?)
}

fn saved(path: &Path) -> anyhow::Result<Listing> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    ensure!(text.contains("file: data"), "{} lists no data", path.display());
    Ok(text.lines().map(String::from).collect())
}

/// Writes the fixture with `binary`.
pub fn record(scratch: &Path, binary: &Path, fixture: &Path) -> anyhow::Result<()> {
    let mut machine = prepare(scratch, binary)?;
    machine.start([])?.stop()?;
    machine.name_disks()?;
    let served = machine.start([])?;
    for (name, flags, _) in VOLUMES {
        machine.ask(&[&format!("volume create {name} --size 64MiB {flags}")])?;
    }
    served.stop()?;

    let served = machine.start(names())?;
    for (volume, _, size) in VOLUMES {
        write_synced(&machine.mount(volume).join("file"), &pages(volume, size))?;
    }
    overwrite(&machine, &served, "first", 36 << 10)?;
    // The carriers of the first round are repacked again.
    overwrite(&machine, &served, "second", 48 << 10)?;
    save(machine.list(names())?, &scratch.join(SNAPSHOTS))?;
    machine.ask(&[&format!("snapshot create kept {}", Vec::from_iter(names()).join(" "))])?;
    for (volume, _, size) in VOLUMES {
        write_synced(&machine.mount(volume).join("file"), &pages("after the snapshot", size))?;
    }
    served.stop()?;

    add_key(scratch)?;
    let served = machine.start(names())?;
    wait::until(WITHIN, "an earlier key", || earlier_keys(&machine).map(|keys| keys > 0))?;
    let (store, key) =
        (machine.s3.flags()?.0.join(" ").replace("/prefix", "/backups"), machine.s3.key_file());
    let calendar = "--at 02:30 --time-zone Europe/Berlin --keep-after-deletion 30d";
    machine.ask(&[
        &format!("backup target add vault {store} --backup-key={} --yes", key.display()),
        &format!("backup plan create nightly --volume compressed {calendar}"),
        "backup now nightly",
        "backup plan pause nightly",
        &format!("metadata backup {}", scratch.join("metadata.backup").display()),
    ])?;
    overwrite(&machine, &served, "third", 36 << 10)?;
    save(machine.list(names())?, &scratch.join(PRESENT))?;
    catch_up(&served)?;
    let held = "/metadata/data_size/parts/holds_bytes";
    wait::until(WITHIN, "copies that the backup holds", || Ok(number(&served.status()?, held)? > 0))?;
    served.kill()?;
    pack(scratch, "data s3/objects *.txt", &fixture.join(ARCHIVE))
}

fn earlier_keys(machine: &Machine) -> anyhow::Result<usize> {
    let keys: KeysReport = serde_json::from_str(&machine.up.ask("key list secret --json")?)?;
    Ok(keys.earlier.len())
}

fn unpack(scratch: &Path, fixture: &Path) -> anyhow::Result<Machine> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let machine = prepare(scratch, &tree::holdfast())?;
    add_key(scratch).map(|()| machine)
}

/// Reads the volumes and their snapshots with the current binary. Then repacks their carriers, and reads them again.
pub fn opens(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    let machine = unpack(scratch, fixture)?;
    let served = machine.start(names())?;
    listing::compare(&saved(&scratch.join(PRESENT))?, &machine.list(names())?)?;
    ensure!(earlier_keys(&machine)? == 1, "the earlier key is gone");
    let plan = machine.up.ask("backup plan show nightly")?;
    ensure!(plan.contains("02:30") && plan.contains("Europe/Berlin"), "the plan has lost its time: {plan}");
    names()
        .try_for_each(|name| machine.ask(&[&format!("volume clone {name}@kept of-{name} --read-only")]))?;
    overwrite(&machine, &served, "fourth", 48 << 10)?;
    let present = machine.list(names())?;
    served.stop()?;

    let clones = Vec::from_iter(names().map(|name| format!("of-{name}")));
    let served = machine.start(names().chain(clones.iter().map(String::as_str)))?;
    listing::compare(&present, &machine.list(names())?)?;
    let snapshots = saved(&scratch.join(SNAPSHOTS))?.iter().map(|line| format!("of-{line}")).collect();
    listing::compare(&snapshots, &machine.list(clones.iter().map(String::as_str))?)?;
    served.stop()?;
    machine.up.fsck()
}

/// Rebuilds the mirrored volume from the bucket alone.
pub fn rebuilds(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    let mut machine = unpack(scratch, fixture)?;
    machine.rebuild()?;
    machine.name_disks()?;
    let (served, mut expected) = (machine.start(["plain"])?, saved(&scratch.join(PRESENT))?);
    expected.retain(|line| line.starts_with("plain/"));
    listing::compare(&expected, &machine.list(["plain"])?)?;
    served.stop().map(drop)
}
