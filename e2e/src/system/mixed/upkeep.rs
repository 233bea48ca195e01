//! Actions of routine upkeep, after which data must be where its volume wants it. Each erases the volumes that it has created.

use anyhow::{Context, ensure};
use status::location::DataLocation;

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::model::Place;
use super::volumes::{clone_of, create_with, erase};
use super::world::{CLIENT, World, agent, node};
use super::{audit, files};

/// A class that no other action asks for.
const SMALL_CLASS: &str = "nvme";

fn location(world: &World, volume: &str) -> anyhow::Result<DataLocation> {
    serde_json::from_value(world.policy(volume)?.stored["location"].clone())
        .with_context(|| format!("read the location of {volume}"))
}

/// Waits until a volume's location is as `what` says.
fn await_location(
    world: &World,
    volume: &str,
    what: &str,
    holds: impl Fn(&DataLocation) -> bool,
) -> anyhow::Result<()> {
    world.eventually(|| {
        let location = location(world, volume)?;
        ensure!(holds(&location), "{volume} is not {what}: {location:?}");
        Ok(())
    })
}

/// Waits until all data of a volume is on one node.
pub fn await_home(world: &World, volume: &str, number: u8) -> anyhow::Result<()> {
    let is_home = |at: &DataLocation| at.node_count == 1 && at.nodes[0].node == node(number);
    await_location(world, volume, &format!("on {} alone", node(number)), is_home)
}

/// Waits until all data of a volume is on one class.
fn await_class(world: &World, volume: &str, class: &str) -> anyhow::Result<()> {
    let is_there = |at: &DataLocation| at.wrong_class_bytes == 0 && at.classes.keys().eq([class]);
    await_location(world, volume, &format!("on {class} alone"), is_there)
}

/// Reads everything, and then erases these volumes.
pub fn finish(world: &mut World, volumes: &[String]) -> Played {
    world.await_copies()?;
    audit::audit(world)?;
    volumes.iter().try_for_each(|name| erase(world, name)).map(|()| Done)
}

/// Creates a volume with one copy on this node.
pub fn create_on(world: &mut World, number: u8, flags: &str) -> anyhow::Result<String> {
    let name = create_with(world, "replica:1", &format!(" --node {}{flags}", node(number)))?;
    world.sync().map(|()| name)
}

/// Gives a node a zone, unless that is empty. Stretch mode uses no node without a zone.
fn set_zone(world: &mut World, zone: &str, number: u8) -> anyhow::Result<()> {
    if zone.is_empty() { Ok(()) } else { world.run(&format!("node zone {} {zone}", node(number))).map(drop) }
}

fn zone_of(world: &World, number: u8) -> anyhow::Result<String> {
    Ok(world.json::<status::admin::NodeReport>(&format!("node show {}", node(number)))?.zone)
}

/// Two members of a database begin on two nodes, which are rebooted one after the other.
pub fn reboot_in_turn(world: &mut World) -> Played {
    let homes = super::faults::victims(world, 2);
    let members = homes.iter().map(|home| create_on(world, *home, "")).collect::<anyhow::Result<Vec<_>>>()?;
    for (home, member) in homes.iter().zip(&members) {
        world.run(&format!("node drain {} --wait", node(*home)))?;
        world.lab.stop(&agent(*home)?)?;
        files::create_sized(world, member, 131_072)?;
        world.sync()?;
        world.lab.resume(&agent(*home)?)?;
        world.run(&format!("node undrain {}", node(*home)))?;
        world.await_agents()?;
    }
    homes.iter().zip(&members).try_for_each(|(home, member)| await_home(world, member, *home))?;
    finish(world, &members)
}

/// The node of a strict volume returns under another name.
pub fn rename_node(world: &mut World) -> Played {
    let others: Vec<u8> = world.agents.iter().copied().filter(|number| *number != CLIENT).collect();
    let Some(old) = world.choose(others) else { return Ok(Skipped) };
    let (name, zone) = (create_on(world, old, " --locality strict")?, zone_of(world, old)?);
    let new = world.rename_agent(old)?;
    set_zone(world, &zone, new)?;
    files::create_sized(world, &name, 131_072)?;
    world.sync()?;
    await_home(world, &name, new)?;
    finish(world, &[name])
}

/// A class has as many nodes as its volume has copies, and loses one. It must still take a clone, and all data returns to it.
pub fn lose_disk_of_class(world: &mut World) -> Played {
    if world.classes.values().any(|class| *class == SMALL_CLASS) {
        return Ok(Skipped);
    }
    let zones = if world.replicas > 1 { super::stretch::ZONES } else { ["", ""] };
    let add = |world: &mut World, zone: &str| {
        let number = world.add_next_agent(SMALL_CLASS)?;
        world.await_agents()?;
        set_zone(world, zone, number).map(|()| number)
    };
    let (kept, lost) = (add(world, zones[0])?, add(world, zones[1])?);
    let name = create_with(world, "replica:2", &format!(" --device-class {SMALL_CLASS}"))?;
    world.sync()?;
    // Other volumes may have their only copy there by now.
    world.run(&format!("node drain {} --wait", node(lost)))?;
    let disk = world.disk(lost)?;
    world.erase(lost)?;
    world.await_agents()?;
    world.run(&format!("disk fail {disk}"))?;
    world.await_copies()?;

    let clone = clone_of(world, &Place { volume: name.clone(), snapshot: None }, "")?;
    files::create_sized(world, &clone, 400_000)?;
    world.sync()?;
    let has_half = |at: &DataLocation| {
        let on_kept = at.nodes.iter().find(|share| share.node == node(kept));
        on_kept.is_some_and(|share| 2 * share.bytes == at.stored_bytes)
    };
    await_location(world, &clone, "on the remaining disk of its class", has_half)?;
    add(world, zones[1])?;
    await_class(world, &clone, SMALL_CLASS)?;
    finish(world, &[clone, name])
}

/// An image on hard disks is cloned to SSDs.
pub fn clone_into_class(world: &mut World) -> Played {
    let image = create_with(world, "replica:1", " --device-class hdd --spread wide")?;
    let clone = clone_of(world, &Place { volume: image.clone(), snapshot: None }, " --device-class ssd")?;
    await_class(world, &clone, "ssd")?;
    finish(world, &[clone, image])
}

/// Creates a volume, overwrites a part of a large file in it, and waits until the leader has repacked the waste. Returns the file.
pub fn repacked_file(world: &mut World, redundancy: &str) -> anyhow::Result<files::Spot> {
    let name = create_with(world, redundancy, "")?;
    let spot = files::create_sized(world, &name, 400_000)?;
    world.sync()?;
    let before = world.status()?.data.repacked_bytes;
    files::write(world, &spot, 100_000, 131_072, false)?;
    world.unmount()?;
    let repacked = world.eventually(|| {
        let repacked = world.status()?.data.repacked_bytes;
        ensure!(repacked > before, "void: nothing was repacked");
        Ok(repacked - before)
    })?;
    world.count("bytes repacked", repacked as usize);
    Ok(spot)
}

/// A file must read the same after repacking.
pub fn repack(world: &mut World) -> Played {
    let spot = repacked_file(world, "replica:2")?;
    let name = spot.volume.clone();
    let expected = spot.file(world).bytes.clone();
    world.mounted(&name)?;
    ensure!(audit::read(&spot.on_disk(), &expected)?, "{spot} cannot be read after repacking");
    erase(world, &name).map(|()| Done)
}
