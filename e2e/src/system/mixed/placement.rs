//! Actions that move data between disks and nodes without losing any.

use anyhow::{Context, ensure};
use status::admin::JobKind;
use tooling::shell;

use super::actions::Outcome::Done;
use super::actions::Played;
use super::files;
use super::world::{METADATA, World, agent, node};

pub fn any_agent(world: &mut World) -> u8 {
    let agents = world.agents.clone();
    world.random.pick(&agents)
}

/// Chooses a node that will give up its data, and makes sure that the others can take it.
fn leaving_agent(world: &mut World) -> anyhow::Result<u8> {
    let number = any_agent(world);
    world.add_peer_of(number).map(|()| number)
}

/// Starts to drain a disk. Returns the disk, and the job unless it has ended already.
fn start_drain(world: &mut World) -> anyhow::Result<(String, Option<u64>)> {
    let number = leaving_agent(world)?;
    let disk = world.disk(number)?;
    world.run(&format!("disk drain {disk}"))?;
    let job = world.active_jobs()?.into_iter().find(|job| job.kind == JobKind::Drain);
    Ok((disk, job.map(|job| job.id)))
}

pub fn drain_disk(world: &mut World) -> Played {
    let (disk, _) = start_drain(world)?;
    files::create(world)?;
    world.run(&format!("disk drain {disk} --wait"))?;
    world.run(&format!("disk undrain {disk}")).map(|_| Done)
}

/// The job may end by itself before any of these commands.
pub fn interrupt_drain(world: &mut World) -> Played {
    world.run("job limit 1MiB")?;
    let (disk, job) = start_drain(world)?;
    for verb in ["pause", "resume", "cancel"] {
        world.attempt(&format!("job {verb} {}", job.unwrap_or_default()))?;
        files::overwrite(world)?;
    }
    world.run(&format!("disk undrain {disk}"))?;
    world.run("job limit none").map(|_| Done)
}

pub fn remove_disk(world: &mut World) -> Played {
    let number = leaving_agent(world)?;
    world.run(&format!("disk remove {} --wait", world.disk(number)?))?;
    world.erase(number).map(|()| Done)
}

pub fn reboot_node(world: &mut World) -> Played {
    let number = leaving_agent(world)?;
    world.run(&format!("node drain {} --wait", node(number)))?;
    world.lab.stop(&agent(number)?)?;
    files::commit(world)?;
    world.lab.resume(&agent(number)?)?;
    world.run(&format!("node undrain {}", node(number)))?;
    world.await_agents().map(|()| Done)
}

/// A drained node may be destroyed, whatever the redundancy of its data.
pub fn remove_node(world: &mut World) -> Played {
    let number = leaving_agent(world)?;
    world.run(&format!("node drain {} --wait", node(number)))?;
    world.erase(number)?;
    world.await_agents()?;
    let line = format!("node remove {}", node(number));
    world.note(&line);
    // The leader may have forgotten the node already, or may need a moment to be sure that it is down.
    world.eventually(|| if world.disk(number).is_ok() { world.ask(&line).map(drop) } else { Ok(()) })?;
    world.commands.push(line);
    world.await_copies().context("rebuild the data of the removed node")?;
    // The leader keeps an absent disk of a group with lost data, because it might have that data.
    if world.worst_loss > 0
        && let Ok(disk) = world.disk(number)
        && let Err(error) = world.run(&format!("disk fail {disk} --accept-data-loss"))
    {
        ensure!(world.disk(number).is_err(), "{error:#}");
    }
    Ok(Done)
}

pub fn rebalance(world: &mut World) -> Played {
    let (number, zone) = (any_agent(world), world.random.pick(&["east", "west", "none"]));
    world.run(&format!("node zone {} {zone}", node(number)))?;
    world.run("disk rebalance --wait").map(|_| Done)
}

/// Runs a whole pass of the scrub, and returns the number of bad copies.
pub fn scrub_pass(world: &World) -> anyhow::Result<u64> {
    world.ask("scrub set --intensity high")?;
    let output = world.output_on(METADATA, "scrub start --wait")?;
    let bad = world.status()?.scrub.context("the status has no scrub")?.bad;
    ensure!(output.status.success() == (bad == 0), "with {bad} bad copies: {}", shell::printed(&output));
    Ok(bad)
}

/// No bytes are corrupt between two actions. The scrub may only miss shards that were lost with two disks at once.
pub fn scrub(world: &mut World) -> Played {
    world.await_copies()?;
    world.run("scrub set --intensity high")?;
    let line = "scrub start --wait";
    if world.worst_loss < 2 { world.run(line).map(|_| Done) } else { world.attempt(line).map(|_| Done) }
}

/// Later volumes take turns between the two partitions. A restore merges them again.
pub fn add_partition(world: &mut World) -> Played {
    world.run("metadata partitions --count 2").map(|_| Done)
}
