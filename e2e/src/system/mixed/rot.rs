//! Actions that damage single blocks of a disk.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use status::admin::JobReport;
use tooling::shell;

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::model::{Condition, File, State, Volume};
use super::placement::{any_agent, scrub_pass};
use super::volumes::{self, create_with};
use super::world::{World, node};
use super::{audit, files, outage, upkeep};
use crate::harness::disk::BadSector;
use crate::system::shared::nodes::target;

/// A line of `dump --map`.
#[derive(Deserialize)]
struct Range {
    file: PathBuf,
    at: u64,
    len: u64,
    kind: String,
    extent: Option<String>,
}

impl Range {
    /// The ID of the volume whose data it has.
    fn volume(&self) -> Option<u32> {
        self.extent.as_deref().filter(|_| self.kind == "fragment data")?.split('.').next()?.parse().ok()
    }

    /// Flips a bit at this offset of the range.
    fn flip(&self, world: &World, part: &str, offset: u64) -> anyhow::Result<()> {
        let (disk, mut byte) = (files::open(&world.lab.data(part)?.join(&self.file))?, [0]);
        disk.read_exact_at(&mut byte, self.at + offset)?;
        Ok(disk.write_all_at(&[byte[0] ^ 1], self.at + offset).and_then(|()| disk.sync_data())?)
    }
}

/// Stops an agent. Returns its name, and the map of its disk.
fn stop_and_map(world: &mut World, number: u8) -> anyhow::Result<(String, Vec<Range>)> {
    outage::begin(world, &[number])?;
    let part = format!("agent-{number}");
    let map = world.output_on(&part, "dump --map --json")?;
    Ok((part, serde_json::from_slice(&map.stdout).with_context(|| shell::printed(&map))?))
}

/// Flips a bit in the index of a disk. The agent must rebuild it, and lose nothing.
pub fn rot_index(world: &mut World) -> Played {
    let number = any_agent(world);
    world.unmount()?;
    world.await_copies()?;
    let (part, map) = stop_and_map(world, number)?;
    let of_kind = |kind: &str| map.iter().find(|range| range.kind == kind);
    if let Some(range) = of_kind("checkpoint").or_else(|| of_kind("journal")) {
        let offset = world.random.below(range.len.min(64));
        world.note(format_args!("flip a bit in the {} of {}", range.kind, node(number)));
        range.flip(world, &part, offset)?;
    }
    // The last record of a journal only looks torn.
    let is_damaged = shell::printed(&world.output_on(&part, "fsck")?).contains("rebuilds its index");
    outage::end(world, &[number])?;
    world.await_copies()?;
    audit::audit(world)?;
    Ok(if is_damaged { Done } else { Skipped })
}

/// Stops an agent, and flips a bit in each fragment of its disk whose volume `is_meant`. Returns their number.
fn flip_bits(
    world: &mut World,
    number: u8,
    is_meant: impl Fn(&World, &Volume) -> bool,
) -> anyhow::Result<usize> {
    let (part, map) = stop_and_map(world, number)?;
    let mut flipped = 0;
    for range in &map {
        let volume = world.model.volumes.values().find(|volume| Some(volume.id) == range.volume());
        if volume.is_some_and(|volume| is_meant(world, volume)) {
            let offset = world.random.below(range.len);
            range.flip(world, &part, offset)?;
            flipped += 1;
        }
    }
    world.note(format_args!("flip a bit in {flipped} fragments of {}", node(number)));
    ensure!(
        flipped == 0 || !world.output_on(&part, "fsck")?.status.success(),
        "fsck misses the flipped bits"
    );
    outage::end(world, &[number])?;
    world.await_copies().map(|()| flipped)
}

/// Flips a bit in each fragment of one disk that has a copy elsewhere. The scrub must repair them.
pub fn rot_copies(world: &mut World) -> Played {
    let number = any_agent(world);
    let has_copies =
        |world: &World, volume: &Volume| world.weakest[&volume.family] >= world.worst_loss.max(1);
    let targets = world.model.names(|volume| volume.state == State::Live && has_copies(world, volume));
    // With a bucket, their data may have left the disks.
    if targets.is_empty() || world.has_bucket {
        create_with(world, "ec:2+2", "")?;
    }
    world.unmount()?;
    world.await_copies()?;
    // Shards that an earlier loss has taken count as bad copies for good.
    let bad_before = scrub_pass(world)?;
    let flipped = flip_bits(world, number, has_copies)?;
    world.eventually(|| {
        let bad = scrub_pass(world)?;
        ensure!(bad <= bad_before, "the scrub still finds {bad} bad copies instead of {bad_before}");
        Ok(())
    })?;
    world.count("corrupt fragments", flipped);
    Ok(if flipped == 0 { Skipped } else { Done })
}

/// What is wrong with a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Rot,
    /// The block is intact behind the error.
    PassingError,
    /// When the drive stops failing, it returns wrong bytes.
    BadSector,
}

pub fn move_rotten_copy(world: &mut World) -> Played {
    move_only_copy(world, Fault::Rot)
}

pub fn move_past_read_error(world: &mut World) -> Played {
    move_only_copy(world, Fault::PassingError)
}

pub fn move_past_bad_sector(world: &mut World) -> Played {
    move_only_copy(world, Fault::BadSector)
}

/// Damages one block of a volume. Returns the agent that has it, and the source of any read errors.
fn damage_block(world: &mut World, name: &str, fault: Fault) -> anyhow::Result<(u8, Option<BadSector>)> {
    let id = world.model.volumes[name].id;
    for number in world.agents.clone() {
        let (part, map) = stop_and_map(world, number)?;
        let range = world.choose(Vec::from_iter(map.iter().filter(|range| range.volume() == Some(id))));
        let mut sector = None;
        if let Some(range) = range {
            let offset = world.random.below(range.len);
            world.note(format_args!("damage a block of {name} on {}: {fault:?}", node(number)));
            if fault != Fault::PassingError {
                range.flip(world, &part, offset)?;
                world.model.volume(name).tree.files.values_mut().for_each(File::expose);
            }
            if fault != Fault::Rot {
                let (disk, serving) =
                    (world.lab.data(&part)?.join(&range.file), world.dir.join("bad-sector"));
                sector = Some(BadSector::cover(&disk, range.at + offset, &serving)?);
            }
        }
        outage::end(world, &[number])?;
        world.await_copies()?;
        if range.is_some() {
            return Ok((number, sector));
        }
    }
    bail!("void: no disk has data of {name}")
}

/// Damages a block of a repacked volume with one copy, and drains its disk. A new leader follows each step. The tools must name
/// exactly the files that fail, and the drain may cost no further one.
fn move_only_copy(world: &mut World, fault: Fault) -> Played {
    // A backup would keep the damage.
    if world.backup.is_some() {
        return Ok(Skipped);
    }
    let name = upkeep::repacked_file(world, "replica:1")?.volume;
    world.unmount()?;
    world.await_copies()?;
    let (number, sector) = damage_block(world, &name, fault)?;
    ensure!(scrub_pass(world)? > 0, "the scrub misses the bad block");
    let elect = |world: &mut World| world.lab.kill(&target("leader")?).and_then(|()| world.await_agents());
    elect(world)?;
    if sector.is_none() {
        audit::audit(world)?;
    }

    world.add_peer_of(number)?;
    let disk = world.disk(number)?;
    world.run(&format!("disk drain {disk}"))?;
    elect(world)?;
    if let Some(sector) = &sector {
        world.eventually(|| {
            let jobs = world.active_jobs()?;
            let waits = |job: &JobReport| job.message.as_ref().is_some_and(|why| why.contains("read errors"));
            // It ends if no file uses the block.
            ensure!(jobs.is_empty() || jobs.iter().any(waits), "the drain has not met the error: {jobs:?}");
            Ok(())
        })?;
        ensure!(sector.recover() > 0, "void: no read has failed");
        elect(world)?;
    }
    world.run(&format!("disk drain {disk} --wait"))?;
    elect(world)?;
    audit::audit(world)?;
    let files = world.model.volumes[&name].tree.files.values();
    let (damaged, intact): (Vec<_>, Vec<_>) = files.partition(|file| file.condition == Condition::Damaged);
    ensure!(damaged.len() < intact.len(), "one block has cost {} files", damaged.len());

    if sector.is_some() {
        outage::begin(world, &[number])?;
        drop(sector);
        outage::end(world, &[number])?;
    }
    world.run(&format!("disk undrain {disk}"))?;
    volumes::erase(world, &name)?;
    world.eventually(|| {
        let data = world.status()?.data;
        ensure!(data.damaged_copies == 0, "the deleted data still counts as damaged: {data:?}");
        Ok(Done)
    })
}
