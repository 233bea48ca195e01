//! What placement promises while nothing fails and there is room. These steps run on the cluster that a recovery has left.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clock::Clock;
use status::admin::{AdminRequest, JobState};
use store::Temperature;
use types::{DeviceClass, ExtentId, VolumeOptions as Options};

use super::changes::{modify, remount};
use super::controls::{CLASSES, COOLING, FAST, NEAR, SINGLE};
use super::leader::elect;
use super::operations::{run_job, uuid};
use super::world::{State, World};
use super::{RECOVERY, scenario, setup, sites};

/// Data is where it should be within this time.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) async fn run(world: &Arc<World>) -> anyhow::Result<()> {
    stays_in_its_class(world).await.context("through a drain and a rebalance")?;
    cools_and_reheats(world).await.context("with a cold class")?;
    follows_its_pod(world).await.context("after its pod has moved")?;
    if world.state().controls.has_sites {
        sites::survives_a_site(world).await.context("without one site")?;
    }
    Ok(())
}

/// Stops the writers, and waits until the cluster is whole and idle.
pub(super) async fn settle(world: &Arc<World>) -> anyhow::Result<()> {
    world.state().is_quiet = true;
    scenario::recover(world, &[], RECOVERY).await.map_err(anyhow::Error::msg)
}

pub(super) async fn until(world: &World, check: impl Fn(&State) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let deadline = world.clock.elapsed() + PATIENCE;
    loop {
        world.pause(1_000..2_000).await;
        let outcome = check(&world.state());
        if outcome.is_ok() || world.clock.elapsed() > deadline {
            return outcome;
        }
    }
}

/// Sets options that events may have changed.
async fn set(world: &Arc<World>, volume: &str, changes: &[(&str, &str)]) -> anyhow::Result<()> {
    ensure!(modify(world, volume, changes).await.is_some(), "{changes:?} was refused for {volume}");
    settle(world).await
}

/// Adds a node that has room for several volumes in either class.
async fn add_large_node(world: &World, zone: String) -> usize {
    let node = world.with(|state| {
        let node = state.add_node(zone, &[]);
        let fragments = 256 + 2 * state.model.files.len() as u64;
        CLASSES.iter().for_each(|class| state.add_disk(node, fragments, Some(*class)));
        node
    });
    setup::announce(world, node).await;
    node
}

fn zone_of_any_node(world: &World) -> String {
    world.with(|state| state.pick_node().map(|node| state.nodes[node].zone.clone())).unwrap_or_default()
}

/// Under writes, no fragment of a volume on SSDs is ever put on another disk.
async fn stays_in_its_class(world: &Arc<World>) -> anyhow::Result<()> {
    let on_ssds = [(Options::DEVICE_CLASS, "ssd"), (Options::COLD_DEVICE_CLASS, "none")];
    set(world, FAST, &on_ssds).await?;
    let (volume, disk) = world.with(|state| {
        let volume = state.volume(FAST);
        let copies = state.readable(volume).into_iter().flat_map(|extent| state.model.copies(extent));
        let mut disks: Vec<usize> = copies.map(|(disk, _)| disk).collect();
        // A strict volume may have no other disk to go to.
        let is_pinned = |node| state.controls.pinned.values().any(|home| *home == node);
        disks.retain(|disk| !state.disks[*disk].is_leaving && !is_pinned(state.disks[*disk].node));
        (volume, state.pick(&disks))
    });
    let Some(disk) = disk else { return Ok(()) };
    let zone = world.with(|state| state.nodes[state.disks[disk].node].zone.clone());
    add_large_node(world, zone).await;
    world.with(|state| {
        (state.controls.confined, state.is_quiet) = (Some((volume, DeviceClass::Ssd)), false);
        state.disks[disk].is_leaving = true;
    });
    setup::start_writers(world, &setup::mount_all(world));
    let drained = run_job(world, AdminRequest::DrainDisk { disk: uuid(world, disk) }).await;
    ensure!(drained == Some(JobState::Done), "the drain of disk {disk} ended as {drained:?}");
    add_large_node(world, zone_of_any_node(world)).await;
    // On disks this small, every new file shifts the balance, so the job would chase the writers for minutes.
    world.within(Duration::from_secs(8), run_job(world, AdminRequest::Rebalance)).await;
    settle(world).await?;
    let mut state = world.state();
    state.controls.confined = None;
    state.count("classes kept through a drain and a rebalance");
    Ok(())
}

/// Exactly the cold extents move to hard disks, stay there through a rebalance, and return when they are hot.
async fn cools_and_reheats(world: &Arc<World>) -> anyhow::Result<()> {
    set(world, COOLING, &[(Options::DEVICE_CLASS, "ssd"), (Options::COLD_DEVICE_CLASS, "hdd")]).await?;
    let extents = world.with(|state| state.readable(state.volume(COOLING)));
    let some: Vec<ExtentId> = extents.iter().copied().step_by(2).collect();
    for cold in [&some[..], &[]] {
        let temperature = |extent| if cold.contains(extent) { Temperature::Cold } else { Temperature::Hot };
        world.state().controls.temperatures = extents.iter().map(|it| (*it, temperature(it))).collect();
        // A new leader looks at the temperatures at once, instead of within an hour.
        elect(world);
        let check = |state: &State| {
            extents.iter().try_for_each(|extent| {
                let wanted = CLASSES[usize::from(cold.contains(extent))];
                let found: Vec<_> = state.disks_of(*extent).map(|disk| disk.class).collect();
                let is_right = !found.is_empty() && found.iter().all(|class| *class == Some(wanted));
                ensure!(is_right, "misplaced: extent {extent} is on {found:?} instead of {wanted}");
                Ok(())
            })
        };
        until(world, check).await?;
        run_job(world, AdminRequest::Rebalance).await;
        settle(world).await?;
        check(&world.state()).context("after a rebalance")?;
    }
    some.iter().for_each(|_| world.state().count("extents moved to the cold class and back"));
    Ok(())
}

/// A preferred volume follows its mount to a new node, and a narrow one with one copy follows its option `node`. Both stay there.
async fn follows_its_pod(world: &Arc<World>) -> anyhow::Result<()> {
    let preferred = [(Options::REDUNDANCY, "replica:2"), (Options::LOCALITY, "preferred")];
    set(world, NEAR, &preferred).await?;
    let narrow =
        [(Options::REDUNDANCY, "replica:1"), (Options::LOCALITY, "none"), (Options::SPREAD, "narrow")];
    set(world, SINGLE, &narrow).await?;
    let node = add_large_node(world, zone_of_any_node(world)).await;
    let (volumes, name) =
        world.with(|state| ([NEAR, SINGLE].map(|name| state.volume(name)), state.nodes[node].name.clone()));
    remount(world, volumes[0], node);
    ensure!(modify(world, SINGLE, &[(Options::NODE, &name)]).await.is_some(), "{name} was refused");
    let check = |state: &State| volumes.iter().try_for_each(|volume| state.check_is_on(*volume, node));
    until(world, check).await?;
    add_large_node(world, zone_of_any_node(world)).await;
    run_job(world, AdminRequest::Rebalance).await;
    settle(world).await?;
    check(&world.state()).context("after a rebalance")?;
    world.state().count("volumes that followed their pod");
    Ok(())
}
