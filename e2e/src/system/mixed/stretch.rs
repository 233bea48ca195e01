//! Actions in stretch mode. They need five metadata replicas, and the first four storage nodes.

use anyhow::ensure;

use super::actions::Outcome::Done;
use super::actions::Played;
use super::upkeep::{await_home, create_on, finish};
use super::volumes::create_with;
use super::world::{World, node};
use super::{audit, files};
use crate::system::shared::nodes::target;

/// The data centers, which have the nodes 1 and 2, and 3 and 4. Node 5 is the witness.
pub const ZONES: [&str; 2] = ["east", "west"];

/// Waits until the cluster says that it is ready for the loss of a zone.
fn await_readiness(world: &World) -> anyhow::Result<()> {
    world.eventually(|| {
        let printed = world.ask("node stretch")?;
        ensure!(printed.contains("survives the loss"), "the cluster is not ready: {printed}");
        Ok(())
    })
}

pub fn turn_on(world: &mut World) -> Played {
    let [east, west] = ZONES;
    for (number, zone) in (1..).zip([east, east, west, west, "north"]) {
        world.eventually(|| world.ask(&format!("node zone {} {zone}", node(number))))?;
    }
    let line = format!("node stretch --zones {east},{west} --witness-zone north");
    world.note(&line);
    world.eventually(|| world.ask(&line))?;
    world.commands.push(line);
    // A witness that leads hands over a moment later, which would end a command that waits on it.
    world.eventually(|| {
        ensure!(world.lab.leader()? != "metadata-5", "the witness still leads");
        Ok(())
    })?;
    create_with(world, "replica:4", "")?;
    await_readiness(world).map(|()| Done)
}

/// Follows "Shut down a data center" in the manual. All files must be readable meanwhile, also those with one copy.
pub fn shut_down_zone(world: &mut World) -> Played {
    let numbers = world.random.pick(&[[1, 2], [3, 4]]);
    let (nodes, member) = (numbers.map(node).join(" "), create_on(world, numbers[0], "")?);
    let mut processes = Vec::new();
    for role in ["agent", "metadata"] {
        for number in numbers {
            processes.push(target(&format!("{role}-{number}"))?);
        }
    }
    await_readiness(world)?;
    world.run(&format!("node drain {nodes} --wait"))?;
    world.note(format_args!("shut down {nodes}"));
    processes.iter().try_for_each(|process| world.lab.shut_down(process))?;
    world.agents.retain(|number| !numbers.contains(number));
    world.await_agents()?;

    for name in world.usable() {
        files::create_sized(world, &name, 131_072)?;
    }
    world.sync()?;
    audit::audit(world)?;

    processes.iter().try_for_each(|process| world.lab.resume(process))?;
    world.agents.extend(numbers);
    world.agents.sort_unstable();
    world.await_agents()?;
    world.run(&format!("node undrain {nodes}"))?;
    await_readiness(world)?;
    await_home(world, &member, numbers[0])?;
    finish(world, &[member])
}
