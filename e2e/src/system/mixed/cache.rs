//! Actions on the read cache and on limits. None of them changes the model.

use std::process::Command;

use anyhow::ensure;
use tooling::{shell, tree};

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::files;
use super::model::{Condition, State};
use super::world::World;

/// Warms a volume and then changes a file. Only a volume with lost data may fail to warm.
pub fn warm(world: &mut World) -> Played {
    let Some(name) = world.choose(world.usable()) else { return Ok(Skipped) };
    world.run(&format!("policy set {name} --read-cache true"))?;
    let mount = world.mounted(&name)?;
    let line = format!("cache warm {name}");
    world.note(&line);
    world.commands.push(line);
    let mut files = world.model.volumes[&name].tree.files.values();
    let has_lost_data = files.any(|file| file.condition != Condition::Intact);
    // A running mount takes a second to notice the option.
    world.eventually(|| {
        let output = shell::output(Command::new(tree::holdfast()).args(["cache", "warm"]).arg(&mount))?;
        let is_expected = output.status.success() || (has_lost_data && output.status.code() == Some(1));
        ensure!(is_expected, "`cache warm` failed: {}", shell::printed(&output));
        Ok(())
    })?;
    files::overwrite(world).map(|_| Done)
}

/// Asks the leader to drop a mounted volume from the caches of all nodes.
pub fn drop_everywhere(world: &mut World) -> Played {
    let Some(name) = world.choose(world.usable()) else { return Ok(Skipped) };
    world.mounted(&name)?;
    world.run(&format!("cache drop {name}")).map(|_| Done)
}

pub fn keep_out(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Live) else { return Ok(Skipped) };
    world.run(&format!("policy set {name} --read-cache false")).map(|_| Done)
}

/// The limits make later actions and audits wait, but not for long.
pub fn set_limits(world: &mut World) -> Played {
    let Some(name) = world.choose_volume(State::Live) else { return Ok(Skipped) };
    let bytes = world.random.pick(&["1MiB", "8MiB", "none"]);
    let [iops, metadata] = [(); 2].map(|()| world.random.pick(&["50", "500", "none"]));
    let flags = format!("--max-bytes-per-second {bytes} --max-iops {iops} --max-metadata-ops {metadata}");
    world.run(&format!("policy set {name} {flags}")).map(|_| Done)
}
