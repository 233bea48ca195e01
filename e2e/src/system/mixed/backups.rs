//! Volume backups of whatever state the history has reached.

use anyhow::Context;
use status::volume::VolumeReport;
use status::volume_backup::LastBackup;

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::files;
use super::model::{Condition, State, Volume};
use super::volumes::{has_room, tolerated};
use super::world::World;
use crate::harness::s3::BUCKET;

/// The number of the replicator's node, which no agent reaches.
const REPLICATOR: u8 = 249;

/// Takes a full and an incremental backup of a volume, and restores the second as a new volume. The audits then read that.
///
/// Nothing else stays, so a restore of the metadata finds no plan. It prefers a volume with writes in the intent log.
pub fn round_trip(world: &mut World) -> Played {
    let is_readable = |volume: &Volume| {
        volume.state == State::Live
            && volume.tree.files.values().all(|file| file.condition == Condition::Intact)
    };
    let logged = world.model.names(|volume| is_readable(volume) && volume.has_logged_writes);
    let source = world.choose(logged).or_else(|| world.choose(world.model.names(is_readable)));
    let Some(source) = source.filter(|_| has_room(world)) else { return Ok(Skipped) };
    let name = format!("v{}", world.number());

    world.lab.add_replicator(REPLICATOR, &[format!("--key-file={}", world.dir.join("keys").display())])?;
    let (mut flags, _) = world.s3.flags()?;
    flags[0] = format!("--bucket=s3://{BUCKET}/backups-{name}");
    let add =
        format!("backup target add vault --backup-key={} {}", world.s3.key_file().display(), flags.join(" "));
    // The replicator may not have reported yet.
    world.eventually(|| world.ask(&add))?;
    world.commands.push(add);
    world.run(&format!("backup plan create main --volume {source} --schedule none"))?;
    world.sync()?;
    let first: LastBackup = serde_json::from_str(&world.run("backup now main --json")?)?;
    if world.usable().contains(&source) {
        files::create_sized(world, &source, 70_000)?;
        world.sync()?;
    }
    world.run("backup now main")?;
    world.run(&format!("backup delete {} --yes", first.id))?;
    world.run("backup verify --full")?;
    world.run(&format!("backup restore main@latest --as {name}"))?;
    world.run("backup plan delete main --yes")?;
    world.eventually(|| world.ask("backup target remove vault"))?;
    world.lab.remove_client(REPLICATOR)?;

    let restored =
        world.json::<Vec<VolumeReport>>("volume list")?.into_iter().find(|volume| volume.name == name);
    let source = &world.model.volumes[&source];
    let volume = Volume {
        id: restored.context("the restored volume is not listed")?.id,
        family: name.clone(),
        has_logged_writes: false,
        tree: source.tree.revived(),
        snapshots: Default::default(),
        ..source.clone()
    };
    world.weakest.insert(name.clone(), tolerated(&world.policy(&name)?.redundancy)?);
    world.model.volumes.insert(name, volume);
    Ok(Done)
}
