//! Actions on volumes, snapshots, clones, the trash, policies and quotas.

use anyhow::{Context, ensure};
use status::snapshot::SnapshotReport;
use status::volume::VolumeReport;
use types::Redundancy;

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::files::{self, Spot};
use super::model::{Place, State, Tree, Volume, directory_of};
use super::world::World;

/// Every audit mounts all volumes and snapshots, so there are few of them.
const VOLUMES_MAX: usize = 7;
const SNAPSHOTS_MAX: usize = 5;

const REDUNDANCIES: [&str; 6] = ["replica:1", "replica:2", "replica:2", "replica:3", "ec:2+1", "ec:2+2"];
const COMPRESSIONS: [&str; 3] = ["none", "lz4", "zstd"];
const TIERS: [&str; 3] = ["local", "mirror", "s3-only"];

/// How many lost nodes a redundancy survives.
pub fn tolerated(redundancy: &str) -> anyhow::Result<usize> {
    Ok(redundancy.parse::<Redundancy>().ok().with_context(|| format!("parse {redundancy}"))?.tolerated())
}

pub fn has_room(world: &World) -> bool {
    world.model.names(|volume| volume.state != State::Purged).len() < VOLUMES_MAX
}

/// Creates a volume with a few files, and returns its name.
pub fn create_with(world: &mut World, redundancy: &str, flags: &str) -> anyhow::Result<String> {
    let name = create_holding(world, Tree::default(), redundancy, &format!(" --size 1GiB{flags}"))?;
    files::populate(world, &name).map(|()| name)
}

/// Creates a volume that must contain `tree` from the start, and returns its name.
pub fn create_holding(
    world: &mut World,
    tree: Tree,
    redundancy: &str,
    flags: &str,
) -> anyhow::Result<String> {
    let name = format!("v{}", world.number());
    // Actions that destroy the copies of a volume expect that the bucket has none.
    let tier = if world.has_bucket && !flags.contains("--tier") { " --tier local" } else { "" };
    let printed =
        world.run(&format!("volume create {name} --json --redundancy {redundancy}{flags}{tier}"))?;
    let volume = Volume {
        id: serde_json::from_str::<VolumeReport>(&printed)?.id,
        state: State::Live,
        family: name.clone(),
        is_encrypted: flags.contains("--encryption"),
        has_logged_writes: false,
        tree,
        snapshots: Default::default(),
    };
    world.model.volumes.insert(name.clone(), volume);
    world.weakest.insert(name.clone(), tolerated(redundancy)?);
    Ok(name)
}

/// Deletes and purges a volume together with its snapshots.
pub fn erase(world: &mut World, name: &str) -> anyhow::Result<()> {
    world.release(name)?;
    for snapshot in std::mem::take(&mut world.model.volume(name).snapshots).keys() {
        world.run(&format!("snapshot delete {name}@{snapshot}"))?;
    }
    world.run(&format!("volume delete {name} --yes"))?;
    world.run(&format!("volume purge {name} --yes"))?;
    world.model.volume(name).state = State::Purged;
    Ok(())
}

pub fn create(world: &mut World) -> Played {
    if !has_room(world) {
        return Ok(Skipped);
    }
    let mut flags = format!(" --compression {}", world.random.pick(&COMPRESSIONS));
    flags.extend(world.random.percent(40).then_some(" --dedupe"));
    flags.extend(world.random.percent(30).then_some(" --encryption aes-256-gcm"));
    flags.extend(world.random.percent(40).then_some(" --spread wide"));
    if world.has_bucket {
        flags += &format!(" --tier {}", world.random.pick(&TIERS));
    }
    let redundancy = world.random.pick(&REDUNDANCIES);
    create_with(world, redundancy, &flags).map(|_| Done)
}

pub fn resize(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Live) else { return Ok(Skipped) };
    let size = 1 + world.below(3);
    world.release(&name)?;
    world.run(&format!("volume resize {name} --size {size}GiB"))?;
    world.run(&format!("volume set {name} --trash-retention 2d --snapshot-limit 1GiB")).map(|_| Done)
}

pub fn snapshot_of(world: &mut World, name: &str) -> anyhow::Result<()> {
    let snapshot = format!("s{}", world.number());
    // On a busy machine, the mount might not respond in time and the snapshot would lack its buffered writes.
    world.sync()?;
    world.run(&format!("snapshot create {snapshot} {name}"))?;
    let volume = world.model.volume(name);
    volume.snapshots.insert(snapshot, volume.tree.clone());
    Ok(())
}

/// Prefers a volume with writes in the intent log, which is the rarer case.
pub fn snapshot(world: &mut World) -> Played {
    let logged = world.model.names(|volume| volume.state == State::Live && volume.has_logged_writes);
    match world.choose(logged).or_else(|| world.choose_volume(State::Live)) {
        Some(name) if world.model.snapshots().len() < SNAPSHOTS_MAX => {
            snapshot_of(world, &name).map(|()| Done)
        }
        _ => Ok(Skipped),
    }
}

/// The name by which commands know a volume or a snapshot.
pub fn listed_name(world: &World, place: &Place) -> String {
    Place { volume: world.model.listed_name(&place.volume), ..place.clone() }.to_string()
}

pub fn delete_snapshot(world: &mut World) -> Played {
    let Some(place) = world.choose(world.model.snapshots()) else { return Ok(Skipped) };
    world.run(&format!("snapshot delete {}", listed_name(world, &place)))?;
    world.model.volume(&place.volume).snapshots.retain(|name, _| Some(name) != place.snapshot.as_ref());
    Ok(Done)
}

pub fn roll_back(world: &mut World) -> Played {
    let mut places = world.model.snapshots();
    places.retain(|place| world.model.volumes[&place.volume].state == State::Live);
    let Some(place) = world.choose(places) else { return Ok(Skipped) };
    let restored = world.model.tree(&place).context("find the snapshot")?.revived();
    world.release(&place.volume)?;
    world.run(&format!("snapshot rollback {place}"))?;
    let mut saved: Vec<SnapshotReport> = world.json(&format!("snapshot list {}", place.volume))?;
    let volume = world.model.volume(&place.volume);
    saved.retain(|snapshot| !snapshot.deleted && !volume.snapshots.contains_key(&snapshot.name));
    ensure!(saved.len() == 1, "the rollback has saved these snapshots: {saved:?}");
    volume.snapshots.insert(saved.remove(0).name, std::mem::replace(&mut volume.tree, restored));
    Ok(Done)
}

/// Clones a snapshot, even one of a deleted volume, or the present files of a volume.
pub fn clone(world: &mut World) -> Played {
    let mut places = world.model.places();
    places
        .retain(|place| place.snapshot.is_some() || world.model.volumes[&place.volume].state == State::Live);
    let Some(place) = world.choose(places).filter(|_| has_room(world)) else { return Ok(Skipped) };
    clone_of(world, &place, "").map(|_| Done)
}

/// Creates a clone, and returns its name. `flags` begin with a space.
pub fn clone_of(world: &mut World, place: &Place, flags: &str) -> anyhow::Result<String> {
    let name = format!("v{}", world.number());
    world.sync()?;
    let printed = world.run(&format!("volume clone {} {name} --json{flags}", listed_name(world, place)))?;
    let (source, tree) =
        (&world.model.volumes[&place.volume], world.model.tree(place).context("find the source")?);
    let volume = Volume {
        id: serde_json::from_str::<VolumeReport>(&printed)?.id,
        state: State::Live,
        has_logged_writes: false,
        tree: if place.snapshot.is_some() { tree.revived() } else { tree.clone() },
        snapshots: Default::default(),
        ..source.clone()
    };
    world.model.volumes.insert(name.clone(), volume);
    Ok(name)
}

pub fn flatten(world: &mut World) -> Played {
    let mut clones = world.model.names(|volume| volume.state == State::Live);
    clones.retain(|name| world.model.volumes[name].family != *name);
    let Some(name) = world.choose(clones) else { return Ok(Skipped) };
    world.run(&format!("volume flatten {name}"))?;
    // A rollback would be refused meanwhile.
    world.eventually(|| {
        let volumes: Vec<VolumeReport> = world.json("volume list")?;
        ensure!(volumes.iter().all(|volume| !volume.flattening), "{name} is still being flattened");
        Ok(Done)
    })
}

pub fn delete(world: &mut World) -> Played {
    let live = world.model.names(|volume| volume.state == State::Live);
    let is_last = live.len() == 1;
    let Some(name) = world.choose(live).filter(|_| !is_last) else { return Ok(Skipped) };
    world.release(&name)?;
    world.run(&format!("volume delete {name} --yes"))?;
    world.model.volume(&name).state = State::Trashed;
    Ok(Done)
}

pub fn undelete(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Trashed) else { return Ok(Skipped) };
    world.run(&format!("volume undelete {name}"))?;
    world.model.volume(&name).state = State::Live;
    Ok(Done)
}

pub fn purge(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Trashed) else { return Ok(Skipped) };
    world.run(&format!("volume purge {name} --yes"))?;
    world.model.volume(&name).state = State::Purged;
    Ok(Done)
}

/// Runs a command that changes a redundancy, without waiting for its job. `directory` is converted to it, if there is one.
/// `flags` set further options, and begin with a space.
pub fn convert(
    world: &mut World,
    volume: &str,
    directory: Option<&str>,
    redundancy: Option<&str>,
    flags: &str,
) -> Played {
    let path = directory.map(|path| format!(" --path {path}")).unwrap_or_default();
    let line = match redundancy {
        Some(redundancy) => format!("policy set {volume}{path} --redundancy {redundancy}{flags}"),
        None => format!("policy unset {volume}{path}"),
    };
    // It is refused if a clone would be promised more copies than the data that it shares has, or if a class or a locality
    // does not allow the redundancy.
    if world.attempt(&line)?.is_none() {
        return Ok(Skipped);
    }
    let Volume { tree, family, .. } = world.model.volume(volume);
    for (path, file) in tree.names.clone() {
        let has_one_name = tree.paths_of(file).count() == 1;
        let is_converted = redundancy.is_some() && Some(directory_of(&path)) == directory;
        let file = tree.file(&path);
        file.follows_policy = has_one_name && (file.follows_policy || is_converted);
    }
    let family = family.clone();
    if let Some((weakest, redundancy)) = world.weakest.get_mut(&family).zip(redundancy) {
        *weakest = tolerated(redundancy)?.min(*weakest);
    }
    Ok(Done)
}

pub fn set_redundancy(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Live) else { return Ok(Skipped) };
    let redundancy = world.random.pick(&REDUNDANCIES);
    convert(world, &name, None, Some(redundancy), "")
}

pub fn set_path_redundancy(world: &mut World) -> Played {
    let Some(Spot { volume, path, .. }) = files::any_directory(world)? else { return Ok(Skipped) };
    let redundancy = world.random.pick(&REDUNDANCIES);
    convert(world, &volume, Some(&path), Some(redundancy), "")
}

pub fn unset_path_policy(world: &mut World) -> Played {
    // A directory that was renamed or removed a moment ago must not be listed.
    world.sync()?;
    let mut all = Vec::new();
    for name in world.model.names(|volume| volume.state == State::Live) {
        all.extend(world.policy(&name)?.paths.into_iter().map(|rule| (name.clone(), rule.path)));
    }
    // The others are policies of deleted paths, which snapshots hold.
    all.retain(|(_, path)| path.starts_with('/'));
    let Some((volume, path)) = world.choose(all) else { return Ok(Skipped) };
    convert(world, &volume, Some(&path), None, "")
}

/// Changes the compression and the deduplication of a volume or a directory.
pub fn set_reduction(world: &mut World) -> Played {
    let Some(Spot { volume, path, .. }) = files::any_directory(world)? else { return Ok(Skipped) };
    let path = if world.random.percent(50) { format!(" --path {path}") } else { String::new() };
    let (compression, dedupe) = (world.random.pick(&COMPRESSIONS), world.random.percent(60));
    world
        .run(&format!("policy set {volume}{path} --compression {compression} --dedupe {dedupe}"))
        .map(|_| Done)
}

pub fn set_tier(world: &mut World) -> Played {
    let name = world.choose_volume(State::Live);
    let Some(name) = name.filter(|_| world.has_bucket) else { return Ok(Skipped) };
    let tier = world.random.pick(&TIERS);
    // Below feature level 2, only the first metadata partition can use the bucket.
    Ok(world.attempt(&format!("policy set {name} --tier {tier}"))?.map_or(Skipped, |_| Done))
}

/// The limit is never reached. The quota matters as a boundary, and as rows that snapshots and restores must carry along.
pub fn set_quota(world: &mut World) -> Played {
    let Some(Spot { volume, path, .. }) = files::any_directory(world)? else { return Ok(Skipped) };
    world.run(&format!("quota set {path} --in {volume} --bytes 64MiB --inodes 1000")).map(|_| Done)
}

pub fn pass_quota(world: &mut World) -> Played {
    let Some(Spot { volume, path, .. }) = files::any_directory(world)? else { return Ok(Skipped) };
    world.run(&format!("quota set {path} --in {volume} --bytes 32MiB"))?;
    files::commit(world)?;
    world.run(&format!("quota remove {path} --in {volume}")).map(|_| Done)
}
