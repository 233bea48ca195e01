//! Actions that say where data lies: device classes, spread and locality.

use anyhow::{Context, ensure};

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::files::{self, Spot};
use super::model::State;
use super::placement::any_agent;
use super::volumes::{self, convert, create_with, has_room};
use super::world::{CLASSES, CLIENT, World, node};
use super::{audit, faults};

/// Each class has two nodes or more, so these fit into it unless zones prevent that.
const FITTING: [&str; 3] = ["replica:1", "replica:2", "replica:2"];

/// Moves a volume to a class. Unless data is lost, all its data must arrive there.
pub fn set_class(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Live) else { return Ok(Skipped) };
    let (redundancy, class) = (world.random.pick(&FITTING), world.random.pick(&CLASSES));
    let cold = if class == "ssd" { world.random.pick(&["hdd", "none"]) } else { "none" };
    let flags = format!(" --device-class {class} --cold-device-class {cold}");
    if convert(world, &name, None, Some(redundancy), &flags)? == Skipped {
        return Ok(Skipped);
    }
    if world.worst_loss == 0 && world.random.percent(50) {
        let family = &world.model.volumes[&name].family;
        let has_relatives = world.model.names(|volume| volume.family == *family).len() > 1;
        world.await_jobs()?;
        world.eventually(|| {
            let stored = world.policy(&name)?.stored;
            let location = &stored["location"];
            // Shared data keeps its redundancy, for which the class of a clone may have too few nodes.
            let is_explained = has_relatives && location["obstacle"].is_string();
            ensure!(
                location["wrong_class_bytes"] == 0 || is_explained,
                "{name} is not in its class: {stored}"
            );
            Ok(())
        })?;
    }
    Ok(Done)
}

pub fn set_path_class(world: &mut World) -> Played {
    let Some(Spot { volume, path, .. }) = files::any_directory(world)? else { return Ok(Skipped) };
    let (redundancy, class) = (world.random.pick(&FITTING), world.random.pick(&CLASSES));
    convert(world, &volume, Some(&path), Some(redundancy), &format!(" --device-class {class}"))
}

/// Changes the spread, and gives the volume a node or takes its other constraints away.
pub fn set_spread(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Live) else { return Ok(Skipped) };
    let spread = world.random.pick(&["narrow", "wide"]);
    let flags = match world.random.percent(50) {
        true => format!("--node {}", node(any_agent(world))),
        false => "--device-class any --cold-device-class none --locality none".to_owned(),
    };
    Ok(world.attempt(&format!("policy set {name} --spread {spread} {flags}"))?.map_or(Skipped, |_| Done))
}

/// A disk leaves its class for a while, so that data moves off it. That is refused if the class would be too small without it.
pub fn reclassify(world: &mut World) -> Played {
    let number = any_agent(world);
    let disk = world.disk(number)?;
    let line = format!("disk class {disk} nvme");
    if world.attempt(&line)?.is_none() {
        return world.add_peer_of(number).map(|()| Skipped);
    }
    files::create(world)?;
    world.sync()?;
    world.run(&format!("disk class {disk} auto")).map(|_| Done)
}

/// Gives the client's node a disk, and has a volume follow its mount there.
pub fn prefer_the_client(world: &mut World) -> Played {
    let Some(name) = world.choose(world.usable()) else { return Ok(Skipped) };
    if !world.classes.contains_key(&CLIENT) {
        world.add_agent(CLIENT, CLASSES[0])?;
        world.await_agents()?;
    }
    let redundancy = world.random.pick(&FITTING);
    if convert(world, &name, None, Some(redundancy), " --locality preferred --device-class any")? == Skipped {
        return Ok(Skipped);
    }
    files::create_sized(world, &name, 131_072)?;
    if world.agents.contains(&CLIENT) {
        world.eventually(|| {
            let options = world.policy(&name)?.options;
            ensure!(
                options.get("node") == Some(&node(CLIENT)),
                "{name} does not follow its mount: {options:?}"
            );
            Ok(())
        })?;
    }
    Ok(Done)
}

/// The whole life of a strict volume: a snapshot, a drain and a rebalance, in half of the cases the loss of its node, and its deletion.
///
/// It does not outlive the action, because other actions expect that they can empty any disk and write to any volume.
pub fn live_on_one_node(world: &mut World) -> Played {
    if !has_room(world) {
        return Ok(Skipped);
    }
    let number = any_agent(world);
    let name = create_with(world, "replica:1", &format!(" --locality strict --node {}", node(number)))?;
    volumes::snapshot_of(world, &name)?;
    let is_refused = world.attempt(&format!("policy set {name} --redundancy replica:2"))?.is_none();
    ensure!(is_refused, "a strict volume has got a second copy");
    world.add_peer_of(number)?;
    world.run(&format!("node drain {} --wait", node(number)))?;
    files::create_sized(world, &name, 131_072)?;
    world.sync()?;
    world.run(&format!("node undrain {}", node(number)))?;
    world.run("disk rebalance --wait")?;
    world.eventually(|| {
        let stored = world.policy(&name)?.stored;
        let location = &stored["location"];
        let is_home = location["node_count"] == 1 && location["nodes"][0]["node"] == node(number).as_str();
        ensure!(is_home, "{name} is not on {} alone: {stored}", node(number));
        Ok(())
    })?;
    if world.random.percent(50) {
        faults::destroy_disks(world, &[number]).context("destroy the node of a strict volume")?;
    }
    volumes::erase(world, &name)?;
    world.await_copies()?;
    audit::audit(world)
}
