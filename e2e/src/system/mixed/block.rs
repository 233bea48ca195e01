//! Block volumes.

use types::block::{FILE_NAME, SECTOR, SIZE_MIN};

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::files::{self, Spot};
use super::model::{self, Tree};
use super::world::World;
use super::{audit, faults, placement, volumes};

/// The whole life of a block volume: synced writes around a snapshot, a crash of its client, in half of the cases the loss of a disk,
/// an audit, and its deletion.
///
/// It does not outlive the action, because other actions expect that they can create and remove files in any volume.
pub fn live(world: &mut World) -> Played {
    if !volumes::has_room(world) {
        return Ok(Skipped);
    }
    let redundancy = world.random.pick(&["replica:1", "replica:2", "ec:2+1"]);
    let (path, number, mut tree) = (format!("/{FILE_NAME}"), world.number(), Tree::default());
    tree.files.insert(number, model::File::empty());
    tree.link(&path, number);
    tree.file(&path).set_len(SIZE_MIN as usize);
    let name = volumes::create_holding(world, tree, redundancy, &format!(" --block --size {SIZE_MIN}"))?;
    let spot = Spot::new(world, &name, &path)?;
    write_sectors(world, &spot)?;
    volumes::snapshot_of(world, &name)?;
    write_sectors(world, &spot)?;
    world.sync()?;
    world.kill_client()?;
    world.evict_sessions()?;
    if world.random.percent(50) {
        let agent = placement::any_agent(world);
        faults::destroy_disks(world, &[agent])?;
    } else {
        audit::audit(world)?;
    }
    volumes::erase(world, &name).map(|()| Done)
}

fn write_sectors(world: &mut World, spot: &Spot) -> anyhow::Result<()> {
    let (sector, sectors) = (SECTOR as usize, (SIZE_MIN / SECTOR) as usize);
    for count in [512, 1, 8, 9] {
        let first = world.below(sectors - count + 1);
        files::write(world, spot, first * sector, count * sector, true)?;
    }
    Ok(())
}
