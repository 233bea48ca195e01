//! Nodes that are away for a while. Their data is not lost, and no tool may say so.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::actions::Outcome::Done;
use super::actions::Played;
use super::audit::{self, Views};
use super::faults::{promises, victims};
use super::model::Condition;
use super::reports::{self, Listing, Precision};
use super::world::{World, agent, node};

/// How many of the files that `fsck` calls unavailable are read, to see that they wait.
const SAMPLES: usize = 4;

/// The time that those reads get. On a busy machine a false report may go unnoticed, but a true one never fails.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// Kills agents, and waits until the leader has noticed.
pub fn begin(world: &mut World, agents: &[u8]) -> anyhow::Result<()> {
    for number in agents {
        world.note(format_args!("kill {}", node(*number)));
        world.lab.stop(&agent(*number)?)?;
    }
    world.agents.retain(|number| !agents.contains(number));
    world.count("killed agents", agents.len());
    world.await_agents()
}

pub fn end(world: &mut World, agents: &[u8]) -> anyhow::Result<()> {
    for number in agents {
        world.note(format_args!("start {}", node(*number)));
        world.lab.resume(&agent(*number)?)?;
    }
    world.agents.extend(agents);
    world.agents.sort_unstable();
    world.await_agents()
}

/// Reads everything while one node or two are away. `fsck` must list exactly the files whose reads wait or fail.
pub fn read_during_outage(world: &mut World) -> Played {
    let count = 1 + world.below(2);
    let away = victims(world, count);
    world.unmount()?;
    world.await_copies()?;
    let promises = promises(world)?;
    begin(world, &away)?;
    let listing = Listing::of_json("fsck during an outage", &reports::fsck(world)?, Precision::Provisional);
    let listed = listing.resolve(&world.model, &reports::snapshots(world)?)?;

    let views = Views::open(world)?;
    world.empty_caches()?;
    let mut waiting = Vec::new();
    for (key, path, file) in views.files(&world.model)? {
        let (name, is_damaged) = (reports::name(&world.model, &key), file.condition == Condition::Damaged);
        match listed.get(&key).map(String::as_str) {
            None => ensure!(audit::read(&path, &file.bytes)?, "fsck omits {name}, which cannot be read"),
            Some(_) if is_damaged => {}
            Some("unavailable") if promises[&key] < count => waiting.push((name, path, file)),
            Some(fault) => anyhow::bail!("fsck calls {name} {fault} while {count} nodes are away"),
        }
    }
    world.count("unavailable files", waiting.len());
    std::thread::scope(|scope| {
        let samples = waiting.iter().step_by(waiting.len() / SAMPLES + 1);
        let reads: Vec<_> = samples
            .map(|(name, path, file)| (name, scope.spawn(move || audit::read(path, &file.bytes))))
            .collect();
        std::thread::sleep(SAMPLE_TIME);
        let early: Vec<&String> =
            reads.iter().filter(|(_, read)| read.is_finished()).map(|(name, _)| *name).collect();
        end(world, &away)?;
        for (name, read) in reads {
            ensure!(
                read.join().ok().context("a reader panicked")??,
                "a read of {name} fails instead of waiting"
            );
        }
        ensure!(early.is_empty(), "fsck calls {early:?} unavailable, which can be read");
        Ok(())
    })?;
    views.close(world).map(|()| Done)
}
