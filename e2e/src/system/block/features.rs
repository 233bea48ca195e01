//! The features of volumes under an ext4 filesystem that is in use.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::fs::FallocateFlags;
use tooling::{shell, tree};
use types::block::{FILE_NAME, SECTOR};

use super::filesystem::{EXT4, Filesystem, run_on};
use super::workload::{Record, Workload};
use super::{MIB, STAGE, attach, memory, sectors, with_block_volume};
use crate::harness::loop_device::LoopDevice;
use crate::harness::s3::S3;
use crate::harness::served::{Served, Up};
use crate::harness::sites::{Options, Site, Sites};
use crate::system::policies::encryption::is_stored;
use crate::system::{Run, Tally};

const SIZE: u64 = 64 * MIB;

type Test = (&'static str, fn(&Path, u64) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("snapshots under load are crash-consistent, in clones and after a rollback", snapshots),
    ("a device grows while it is in use", expansion),
    ("an encrypted volume leaves no plaintext", encryption),
    ("a backup under load is restored as a block volume", backup),
    ("a replica takes over with a consistent filesystem", replication),
    ("an engine is killed while the writer's memory is full of dirty pages", memory::kill_engine),
    ("the SMB gateway refuses a block volume and its read-only clone", gateway),
];

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (number, (title, test)) in TESTS.iter().enumerate() {
        tally.test(STAGE, title, || test(&run.scratch(&format!("block-{number}"))?, run.seed));
    }
    Ok(())
}

/// One machine with ext4 on the block volume `disk`.
struct Machine {
    workload: Workload,
    filesystem: Filesystem,
    image: PathBuf,
    served: Served,
    up: Up,
}

impl Machine {
    fn start(dir: &Path, seed: u64, volume_flags: &str) -> anyhow::Result<Machine> {
        let (mut up, keys) = (Up::in_folder(dir, "512MiB"), dir.join("keys"));
        fs::write(&keys, format!("1:{}\n", "k".repeat(32)))?;
        // This creates the volume `default` without encryption.
        up.start()?.stop()?;
        up.args.push(format!("--key-file={}", keys.display()));
        let image = with_block_volume(&mut up, "disk", &format!("--size {SIZE}{volume_flags}"))?;
        let served = up.start()?;
        let filesystem = Filesystem::format(EXT4, LoopDevice::attach(&image)?)?;
        Ok(Machine { workload: Workload::create(&filesystem.dir(), seed)?, filesystem, image, served, up })
    }

    /// Runs a command under load. Returns what a copy that the command takes must contain.
    fn ask_under_load(&mut self, line: &str) -> anyhow::Result<Record> {
        under_load(&mut self.workload, &self.filesystem, || self.up.ask(line))
    }

    /// Unmounts everything and stops the machine.
    fn stop(self) -> anyhow::Result<Up> {
        self.filesystem.check_and_detach()?;
        self.served.stop()?;
        Ok(self.up)
    }
}

/// Does something while the workload runs. Returns what must hold for the filesystem at any moment in between.
fn under_load<T>(
    workload: &mut Workload,
    filesystem: &Filesystem,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<Record> {
    let mut running = workload.start(&filesystem.dir())?;
    let before = workload.record();
    work()?;
    let record = before.until(&workload.record());
    running.await_progress()?;
    running.stop().map(|()| record)
}

fn verify(device: LoopDevice, record: &Record) -> anyhow::Result<()> {
    let filesystem = Filesystem::mount(EXT4, device)?;
    record.verify(&filesystem.dir())?;
    filesystem.check_and_detach()
}

/// Starts a stopped machine, verifies these block volumes, stops it again and runs `fsck`.
fn verify_volumes(mut up: Up, volumes: &[(&str, &Record)]) -> anyhow::Result<()> {
    up.args.retain(|flag| !flag.starts_with("--mount"));
    let mounts = volumes.iter().map(|(name, _)| up.also_mount(name)).collect::<anyhow::Result<Vec<_>>>()?;
    let served = up.start()?;
    for ((name, record), mount) in volumes.iter().zip(mounts) {
        is_block(&up.ask("volume list --json")?, name)?;
        verify(attach(&mount)?, record).with_context(|| format!("verify the volume {name}"))?;
    }
    served.stop()?;
    up.fsck()
}

/// Requires that the output of `volume list --json` has a block volume of this name.
fn is_block(listed: &str, name: &str) -> anyhow::Result<()> {
    let volumes: Vec<serde_json::Value> = serde_json::from_str(listed)?;
    let is_found = volumes.iter().any(|volume| volume["name"] == name && volume["block"] == true);
    ensure!(is_found, "{name} is not listed as a block volume: {listed}");
    Ok(())
}

fn snapshots(dir: &Path, seed: u64) -> anyhow::Result<()> {
    let mut machine = Machine::start(dir, seed, "")?;
    let first = machine.ask_under_load("snapshot create disk@first")?;
    let second = machine.ask_under_load("snapshot create disk@second")?;
    let live = machine.ask_under_load("volume clone disk live")?;
    machine.ask_under_load("volume clone disk@second copy")?;
    let mut up = machine.stop()?;

    // A rollback needs a volume that is not mounted.
    up.args.retain(|flag| !flag.starts_with("--mount"));
    let served = up.start()?;
    up.ask("snapshot rollback disk@first")?;
    served.stop()?;
    verify_volumes(up, &[("disk", &first), ("copy", &second), ("live", &live)])
}

fn gateway(dir: &Path, _seed: u64) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    let image = with_block_volume(&mut up, "disk", &format!("--size {SIZE}"))?;
    let served = up.start()?;
    up.ask("snapshot create disk@first")?;
    up.ask("volume clone disk@first frozen --read-only")?;
    served.stop()?;
    let frozen = up.also_mount("frozen")?;
    let served = up.start()?;
    for mount in [image.parent().context("find the mount")?, &frozen] {
        // Without its users file, a gateway that accepts the share fails with another error.
        let mut smb = Command::new(&up.program);
        smb.args(["gateway", "smb", "--listen=127.0.0.1:0", "--allow=127.0.0.0/8"]);
        smb.arg(format!("--share=disk={}", mount.display())).arg("--users").arg(dir.join("missing.json"));
        let printed = shell::printed(&shell::output(smb.arg("--run").arg(dir.join("smb")))?);
        ensure!(printed.contains("is a block volume"), "{} was not refused: {printed}", mount.display());
    }
    served.stop().map(drop)
}

fn expansion(dir: &Path, seed: u64) -> anyhow::Result<()> {
    const LARGER: u64 = 4 * SIZE;
    let Machine { up, served, image, filesystem, mut workload } = Machine::start(dir, seed, "")?;
    under_load(&mut workload, &filesystem, || {
        up.ask(&format!("volume resize disk --size {LARGER}"))?;
        let file = File::options().write(true).open(&image)?;
        rustix::fs::fallocate(file, FallocateFlags::empty(), LARGER - SECTOR, SECTOR)?;
        filesystem.device.refresh_size()
    })?;
    let device = filesystem.unmount()?;
    ensure!(device.size()? == LARGER, "the device has {} bytes", device.size()?);
    // Growing a mounted ext4 needs CAP_SYS_RESOURCE, which containers lack.
    run_on(&device, &["resize2fs", "-f"])?;
    let filesystem = Filesystem::mount(EXT4, device)?;
    let file = File::create(filesystem.dir().join("larger"))?;
    sectors::write(&file, 0..SIZE + MIB, 1).and_then(|()| file.sync_all()).context("use the new space")?;
    drop(file);
    let record = workload.record();
    verify_volumes(Machine { up, served, image, filesystem, workload }.stop()?, &[("disk", &record)])
}

fn encryption(dir: &Path, seed: u64) -> anyhow::Result<()> {
    let mut machine = Machine::start(dir, seed, " --encryption aes-256-gcm")?;
    let copy = machine.ask_under_load("volume clone disk copy")?;
    let (record, up) = (machine.workload.record(), machine.stop()?);
    verify_volumes(up.clone(), &[("disk", &record), ("copy", &copy)])?;
    ensure!(!is_stored(&up.data, sectors::MARK)?, "the data directory contains plaintext");

    let served = up.start()?;
    sectors::write(&File::create(up.mount.join("plain"))?, 0..MIB, 1)?;
    served.stop()?;
    ensure!(is_stored(&up.data, sectors::MARK)?, "void: the search does not find plaintext");
    Ok(())
}

fn backup(dir: &Path, seed: u64) -> anyhow::Result<()> {
    let s3 = S3::start(&dir.join("s3"), false)?;
    let mut machine = Machine::start(dir, seed, "")?;
    let bucket = format!("{} --backup-key={}", s3.flags()?.0.join(" "), s3.key_file().display());
    machine.up.ask(&format!("backup target add vault {bucket}"))?;
    machine.up.ask("backup plan create main --volume disk --schedule none")?;
    machine.ask_under_load("backup now main")?;
    let record = machine.ask_under_load("backup now main")?;
    machine.stop()?;

    fs::create_dir(dir.join("new"))?;
    let up = Up::in_folder(&dir.join("new"), "512MiB");
    let served = up.start()?;
    up.ask(&format!("backup target add vault --read-only {bucket}"))?;
    up.ask("backup restore main@latest --as restored")?;
    served.stop()?;
    verify_volumes(up, &[("restored", &record)])
}

/// East is lost under load after an incremental round, and west is promoted by force.
fn replication(dir: &Path, seed: u64) -> anyhow::Result<()> {
    let sites = Sites::start(dir, &tree::holdfast(), Options::default())?;
    let (east, west) = (sites.east(), sites.west());
    for (site, role) in [(west, "secondary"), (east, "primary")] {
        site.holdfast(&format!("volume create disk --block --size {SIZE}"))?;
        let other = site.other().name;
        site.holdfast(&format!("replication create vm disk --site {other} --role {role} --rpo 7d"))?;
    }
    let filesystem = Filesystem::format(EXT4, attach_at(east)?)?;
    let mut workload = Workload::create(&filesystem.dir(), seed)?;
    under_load(&mut workload, &filesystem, || east.holdfast("replication sync vm"))?;
    let record = under_load(&mut workload, &filesystem, || east.holdfast("replication sync vm"))?;
    let running = workload.start(&filesystem.dir())?;
    east.crash()?;
    running.await_failure()?;
    filesystem.unmount()?.detach()?;

    west.holdfast("replication promote vm --force --yes")?;
    is_block(&west.holdfast("volume list --json")?, "disk")?;
    verify(attach_at(west)?, &record)?;
    west.unmount("disk")?;
    west.fsck()
}

fn attach_at(site: Site<'_>) -> anyhow::Result<LoopDevice> {
    site.mount("disk", "")?;
    LoopDevice::adopt(&site.machine.run(&format!("{} /mnt/disk/{FILE_NAME}", LoopDevice::ATTACH))?)
}
