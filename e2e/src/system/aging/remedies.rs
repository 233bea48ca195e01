//! Fills the disks, and follows each remedy that `doctor` or the manual gives. Writes must work again within a minute.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use random::{Random, content};
use rustix::fs::{FallocateFlags, fallocate};
use tooling::{shell, tree};

use super::workload::Workload;
use super::world::{CODED, Case, Storage, THREE_COPIES, WRITER, World};
use super::{MIB, STAGE};
use crate::harness::launch::Launcher;
use crate::harness::wait;
use crate::system::placement::cluster::{LOOK, METADATA};
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const WORKS_WITHIN: Duration = Duration::from_secs(60);

/// The size of the thin device, which is more than the disks hold.
const DEVICE: u64 = 1 << 30;

/// A title, and a test that takes the seed of the run.
type Remedy = (&'static str, fn(&mut World, u64) -> anyhow::Result<()>);

/// The gate has the first.
const REMEDIES: [Remedy; 8] = [
    ("a discard of seven eighths makes room", discard),
    ("a discard makes room in an erasure code while a node is off", discard_degraded),
    ("deleting a snapshot makes room", delete_snapshot),
    ("releasing metadata backups makes room", release_backups),
    ("new nodes make room", add_nodes),
    ("a rebalance makes room", rebalance),
    ("the trash gives way on the node of a strict volume", trash_on_a_node),
    ("a full node does not stop other volumes while another is drained", full_node),
];

/// Runs each test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (number, (title, remedy)) in
        REMEDIES.into_iter().enumerate().take(run.size(1, usize::MAX, usize::MAX))
    {
        tally.test(STAGE, title, || {
            let mut world =
                World::start(run.scratch(&format!("remedy-{number}"))?, &tree::holdfast(), 256 * MIB)?;
            remedy(&mut world, run.seed)?;
            world.cluster.lab.down()
        });
    }
    Ok(())
}

fn write(path: &Path, mib: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    (0..mib).try_for_each(|number| file.write_all(&content(number, MIB as usize)))?;
    file.sync_all()
}

/// Requires that some work ends for lack of space.
fn runs_full(outcome: io::Result<()>) -> anyhow::Result<()> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
        other => bail!("void: the disks did not run full: {other:?}"),
    }
}

fn works(mut attempt: impl FnMut() -> io::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    wait::every(LOOK).until_ok(WORKS_WITHIN, || Ok(attempt()?))?;
    println!("{STAGE}: writes work after {:.1?}", began.elapsed());
    Ok(())
}

fn doctor_says(world: &World, check: &str, words: &str) -> anyhow::Result<()> {
    world.cluster.eventually(|| {
        let mut doctor = Launcher::built().command(None);
        doctor.args(["doctor", "--check", check, "--data"]).arg(world.cluster.lab.data(METADATA)?);
        let printed = shell::printed(&shell::output(&mut doctor)?);
        let printed = Vec::from_iter(printed.split_whitespace()).join(" ");
        ensure!(printed.contains(words), "doctor does not say {words:?}: {printed}");
        Ok(())
    })
}

/// Fills the disks with random writes to a thin device, so that each extent has pages from all over it.
fn fill_device(world: &mut World, (flags, _): Storage, seed: u64) -> anyhow::Result<File> {
    world.cluster.create_sized("vm", DEVICE, &format!("--block {flags}"))?;
    world.mount(WRITER, vec!["vm".to_owned()])?;
    let device = File::options().write(true).open(world.path(WRITER, "vm").join("disk.img"))?;
    let mut random = Random::new(seed);
    runs_full((1..DEVICE >> 14).try_for_each(|done| {
        device.write_all_at(&content(done, 16 << 10), random.below(DEVICE >> 14) << 14)?;
        if done % 64 == 0 { device.sync_data() } else { Ok(()) }
    }))?;
    Ok(device)
}

fn discard_most(device: &File) -> anyhow::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(device, flags, DEVICE / 8, DEVICE / 8 * 7).context("discard")
}

/// Writes a third of what the disks hold.
fn refill(device: &File) -> io::Result<()> {
    (0..48).try_for_each(|at| device.write_all_at(&content(at, MIB as usize), DEVICE / 2 + at * MIB))?;
    device.sync_data()
}

fn discard(world: &mut World, seed: u64) -> anyhow::Result<()> {
    let device = fill_device(world, THREE_COPIES, seed)?;
    doctor_says(world, "space", "the disks hold files")?;
    discard_most(&device)?;
    works(|| refill(&device))
}

fn discard_degraded(world: &mut World, seed: u64) -> anyhow::Result<()> {
    let device = fill_device(world, CODED, seed)?;
    world.cluster.lab.shut_down(&target("agent-3")?)?;
    discard_most(&device)?;
    works(|| refill(&device))
}

fn release_backups(world: &mut World, seed: u64) -> anyhow::Result<()> {
    let device = fill_device(world, THREE_COPIES, seed)?;
    world.back_up_metadata()?;
    discard_most(&device)?;
    runs_full(refill(&device))?;
    doctor_says(world, "backup", "holdfast metadata release")?;
    world.cluster.ask("metadata release --all --yes")?;
    works(|| refill(&device))
}

fn delete_snapshot(world: &mut World, seed: u64) -> anyhow::Result<()> {
    let workload = Workload::Database { is_skewed: false };
    world.fill(
        vec![Case { name: "db".into(), workload, storage: THREE_COPIES, bytes: 96 * MIB, keeps: 1 }],
        seed,
    )?;
    world.play_day()?;
    runs_full(world.volumes[0].application.overwrite(1 << 16, false))?;
    doctor_says(world, "space", "snapshot list db")?;
    let (snapshot, _) = world.volumes[0].snapshots.pop_front().context("there is no snapshot")?;
    world.cluster.ask(&format!("snapshot delete {snapshot} --yes"))?;
    works(|| world.volumes[0].application.overwrite(4_096, false))?;
    world.cluster.unmount(WRITER)?;
    world.compare_all()
}

/// Mounts a new volume, and returns a file that fills all that it can reach.
fn fill_volume(world: &mut World, client: u8, name: &str, flags: &str) -> anyhow::Result<PathBuf> {
    world.cluster.create(name, flags)?;
    world.mount(client, vec![name.to_owned()])?;
    let file = world.path(client, name).join("filler");
    runs_full(write(&file, 1_024))?;
    Ok(file)
}

fn add_nodes(world: &mut World, _seed: u64) -> anyhow::Result<()> {
    let filler = fill_volume(world, WRITER, "data", THREE_COPIES.0)?;
    doctor_says(world, "space", "add a disk")?;
    (4..=6).try_for_each(|number| world.cluster.add_agent(number))?;
    works(|| write(&filler.with_file_name("more"), 48))
}

/// One new node is too few for three copies, until data has moved to it.
fn rebalance(world: &mut World, _seed: u64) -> anyhow::Result<()> {
    let filler = fill_volume(world, WRITER, "data", THREE_COPIES.0)?;
    world.cluster.add_agent(4)?;
    doctor_says(world, "space", "disk rebalance")?;
    world.cluster.ask("disk rebalance --wait")?;
    works(|| write(&filler.with_file_name("more"), 16))
}

fn trash_on_a_node(world: &mut World, _seed: u64) -> anyhow::Result<()> {
    for (name, node) in [("elsewhere", 2), ("old", 1), ("new", 1)] {
        world.cluster.create(name, &format!("--locality strict --node node-{node}"))?;
        world.mount(node, vec![name.to_owned()])?;
        write(&world.path(node, name).join("data"), 90).with_context(|| format!("write {name}"))?;
        world.cluster.unmount(node)?;
        world.cluster.ask(&format!("volume delete {name} --yes"))?;
    }
    let trash = world.cluster.ask("volume list --deleted")?;
    ensure!(trash.contains("elsewhere"), "the trash of another node was purged: {trash}");
    Ok(())
}

fn full_node(world: &mut World, _seed: u64) -> anyhow::Result<()> {
    world.cluster.add_agent(4)?;
    world.cluster.create("other", THREE_COPIES.0)?;
    world.mount(WRITER, vec!["other".to_owned()])?;
    let filler = fill_volume(world, 4, "strict", "--locality strict --node node-4")?;
    world.cluster.ask("node drain node-2 --wait")?;
    world.cluster.lab.shut_down(&target("agent-2")?)?;
    let file = world.path(WRITER, "other").join("file");
    write(&file, 48).context("write while one node is full and another is off")?;
    fs::remove_file(filler)?;
    world.cluster.lab.resume(&target("agent-2")?)?;
    world.cluster.ask("node undrain node-2")?;
    world.cluster.eventually(|| {
        ensure!(!world.status()?.data.at_risk, "the third copy is missing");
        Ok(())
    })
}
