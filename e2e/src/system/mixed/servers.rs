//! Actions on a cluster with two sets of metadata servers. Partition 1 lives on the second.

use anyhow::ensure;

use super::actions::Outcome::Done;
use super::actions::Played;
use super::files;
use super::world::{METADATA, World};
use crate::system::nodes::replicas::is_whole;
use crate::system::shared::nodes::target;

/// Adds the second set, and waits until it has its partition.
pub fn spread(world: &mut World) -> anyhow::Result<()> {
    world.eventually(|| {
        ensure!(is_whole(&world.lab, 3)?, "set 0 is incomplete");
        Ok(())
    })?;
    world.lab.add_partitions(2)?;
    world.has_sets = true;
    world.lab.set_servers(6)
}

/// Moves partition 1 to set 0 and back, while files change.
pub fn move_partition(world: &mut World) -> Played {
    for total in [3, 6] {
        world.run(&format!("metadata servers --sets {} --no-wait", world.lab.sets(total)))?;
        files::create(world)?;
        files::overwrite(world)?;
        world.lab.wait_for_servers(total)?;
    }
    Ok(Done)
}

/// Kills all servers of the second set at once. The client keeps its buffered writes.
pub fn crash_set(world: &mut World) -> Played {
    files::overwrite(world)?;
    world.note("kill the second set of metadata servers");
    let set = world.lab.servers_of(1);
    set.iter().try_for_each(|name| world.lab.stop(&target(name)?))?;
    set.iter().try_for_each(|name| world.lab.resume(&target(name)?))?;
    world.eventually(|| {
        let (partitions, data) = (world.lab.partitions()?, world.status()?.data);
        let one = &partitions["partitions"][1];
        let is_back =
            one["state"] == "serving" && one["problem"].is_null() && data.unread_partitions.is_empty();
        ensure!(is_back, "partition 1 has not returned: {one}");
        Ok(Done)
    })
}

/// The names of all metadata servers.
pub fn all(world: &World) -> Vec<String> {
    if world.has_sets { [0, 1].map(|set| world.lab.servers_of(set)).concat() } else { vec![METADATA.into()] }
}
