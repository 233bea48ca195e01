//! Planned work on a small cluster, after which all data must be where it was meant to be.
//!
//! Three members of a database have one copy each. They and a strict volume use hard disks, so the loss of an SSD loses no data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{Command, Envelope, Reply, SlotState, SnapshotChange, SnapshotId};
use placement::GroupProvisioner;
use status::admin::NodeIntent;
use types::DeviceClass::{Hdd, Ssd};
use types::{DeviceClass, ExtentId, VolumeOptions as Options};

use super::controls::{self, FAST, PINNED};
use super::disk::Disk;
use super::faults::bring_up;
use super::leader::{TIMEOUTS, elect};
use super::meta::LeaderService;
use super::model::Cause;
use super::mount::Mount;
use super::operations::{drain, set_intent, wait_for_drain};
use super::promises::{settle, until};
use super::world::{State, World};
use super::{setup, sites, verdict};

const MEMBERS: [&str; 3] = ["member-0", "member-1", "member-2"];

const ROUNDS: usize = 10;

/// The size of a disk, by the copies that it holds.
const DISK: u64 = 512;

/// The files that a step writes to a volume.
const FILES: usize = 8;

/// A drain or a write ends within this time.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) async fn run(world: Arc<World>) -> anyhow::Result<()> {
    start(&world).await?;
    rolling_drains(&world).await.context("after rolling drains")?;
    rename(&world).await.context("after a rename")?;
    if world.state().controls.has_sites {
        shut_down_a_site(&world).await.context("with one site drained")?;
    }
    lose_an_ssd(&world).await.context("without one SSD")?;
    verdict::check_files(&world).await.map_err(anyhow::Error::msg)?;
    clone_to_ssds(&world).await.context("after a clone into another class")
}

impl State {
    /// The copies of the volume on SSDs, and so the nodes that have one.
    fn fast_copies(&self) -> usize {
        self.redundancies()[2].width()
    }

    fn copies_on(&self, extent: ExtentId, class: DeviceClass) -> usize {
        self.disks_of(extent).filter(|disk| disk.class == Some(class)).count()
    }

    /// Checks that each member is on one node, and that no two share one.
    fn check_apart(&self) -> anyhow::Result<()> {
        let nodes_of = |name: &str| -> BTreeSet<usize> {
            let extents = self.readable(self.volume(name)).into_iter();
            extents.flat_map(|extent| self.disks_of(extent)).map(|disk| disk.node).collect()
        };
        let nodes = MEMBERS.map(nodes_of);
        let distinct: BTreeSet<&usize> = nodes.iter().flatten().collect();
        let are_apart = nodes.iter().all(|own| own.len() == 1) && distinct.len() == MEMBERS.len();
        ensure!(are_apart, "misplaced: the volumes with one copy are on the nodes {nodes:?}");
        Ok(())
    }
}

/// Three nodes or four. Each has one or two hard disks, and as many have an SSD as there are copies on SSDs.
async fn start(world: &Arc<World>) -> anyhow::Result<()> {
    let has_sites = world.state().controls.has_sites;
    world.with(|state| {
        (state.controls.are_used, state.zones) = (true, if has_sites { 2 } else { 0 });
        for number in 0..state.fast_copies().max(state.random.pick(&[3, 4])) {
            let node =
                state.add_node(if has_sites { format!("zone-{}", number % 2) } else { String::new() }, &[]);
            (0..=state.random.below(2)).for_each(|_| state.add_disk(node, DISK, Some(Hdd)));
            if number < state.fast_copies() {
                state.add_disk(node, DISK, Some(Ssd));
            }
        }
    });
    setup::start(world, &[]).await;
    if has_sites {
        sites::stretch(world).await;
    }
    let one_copy = [(Options::REDUNDANCY, "replica:1"), (Options::DEVICE_CLASS, "hdd")];
    for name in MEMBERS {
        controls::create(world, name, &one_copy, None).await;
    }
    let strict = [one_copy, [(Options::LOCALITY, "strict"), (Options::NODE, "node-0")]].concat();
    controls::create(world, PINNED, &strict, Some(0)).await;
    create_on_ssds(world, FAST).await;
    for name in MEMBERS.into_iter().chain([PINNED, FAST]) {
        write(world, name).await?;
    }
    world.state().check_apart().context("at the start")
}

async fn create_on_ssds(world: &Arc<World>, name: &str) {
    let redundancy = format!("replica:{}", world.state().fast_copies());
    controls::create(
        world,
        name,
        &[(Options::REDUNDANCY, &redundancy), (Options::DEVICE_CLASS, "ssd")],
        None,
    )
    .await;
}

/// Writes a few files through a new mount.
async fn write(world: &Arc<World>, name: &str) -> anyhow::Result<()> {
    let volume = world.state().volume(name);
    let mount = Mount::open(world, volume);
    for _ in 0..FILES {
        let written = world.within(PATIENCE, mount.write(false)).await;
        written.with_context(|| format!("dead end: a write to {name} does not end"))??;
    }
    Ok(())
}

async fn settle_apart(world: &Arc<World>) -> anyhow::Result<()> {
    settle(world).await?;
    until(world, State::check_apart).await
}

/// Each node is drained as soon as the last one is back. Applications write during the first and the last round.
async fn rolling_drains(world: &Arc<World>) -> anyhow::Result<()> {
    let mut nodes = Vec::from_iter(0..world.state().nodes.len());
    for round in 0..ROUNDS {
        let has_writers = [0, ROUNDS - 1].contains(&round);
        world.state().is_quiet = !has_writers;
        if has_writers {
            setup::start_writers(world, &setup::mount_all(world));
        }
        world.state().shuffle(&mut nodes);
        for node in &nodes {
            let rebooted = world.within(PATIENCE, drain(world, *node, false)).await;
            rebooted.with_context(|| format!("dead end: the drain of node {node} does not end"))?;
            if world.percent(15) {
                elect(world);
            }
        }
        world.state().count("rounds of rolling drains");
    }
    settle_apart(world).await
}

/// The node of the strict volume returns under another name.
async fn rename(world: &Arc<World>) -> anyhow::Result<()> {
    world.with(|state| {
        state.fault("nodes renamed", 0);
        state.nodes[0].outages += 1;
    });
    world.pause(2_000..4_000).await;
    world.with(|state| {
        state.nodes[0].name = "renamed".into();
        bring_up(state, 0, true);
    });
    setup::announce(world, 0).await;
    write(world, PINNED).await?;
    settle_apart(world).await
}

/// All nodes of one site are drained, and are off for longer than any timeout.
async fn shut_down_a_site(world: &Arc<World>) -> anyhow::Result<()> {
    let nodes: Vec<usize> = world.with(|state| {
        let zone = format!("zone-{}", state.random.below(2));
        (0..state.nodes.len()).filter(|node| state.nodes[*node].zone == zone).collect()
    });
    let drains: Vec<_> = nodes.iter().map(|node| wait_for_drain(world, *node)).collect();
    world.within(PATIENCE, join_all(drains)).await.context("dead end: the drains do not end")?;
    world.with(|state| {
        state.fault("sites shut down", &nodes);
        nodes.iter().for_each(|node| state.nodes[*node].outages += 1);
    });
    for name in MEMBERS.into_iter().chain([FAST]) {
        write(world, name).await?;
        let state = world.state();
        let mut cut_off = state.readable(state.volume(name));
        cut_off.retain(|extent| state.disks_of(*extent).all(|disk| nodes.contains(&disk.node)));
        ensure!(cut_off.is_empty(), "the extents {cut_off:?} of {name} are only in the drained site");
    }
    let long = 2 * TIMEOUTS.away.as_millis() as u64;
    world.pause(long..2 * long).await;
    for node in nodes {
        bring_up(&mut world.state(), node, true);
        set_intent(world, node, NodeIntent::Stay).await;
    }
    settle_apart(world).await
}

/// An SSD fails, and no other node has one to spare. Only its own copies may go to hard disks, until it is replaced.
async fn lose_an_ssd(world: &Arc<World>) -> anyhow::Result<()> {
    let node = world.with(|state| {
        let disk = state.disks.iter().rposition(|disk| disk.class == Some(Ssd)).expect("there are SSDs");
        state.fault("disks failed", disk);
        state.destroy_disk(disk, Cause::Fault);
        state.disks[disk].is_removed = true;
        state.disks[disk].node
    });
    let is_rebuilt = |state: &State| {
        let mut slots = state.placement().groups.into_iter().flat_map(|group| group.slots);
        let is_whole = slots
            .all(|slot| slot.state == SlotState::In && !state.disks[Disk::number(slot.disk)].is_destroyed);
        ensure!(is_whole, "dead end: the rebuild does not end");
        Ok(())
    };
    until(world, is_rebuilt).await?;
    create_on_ssds(world, "late").await;
    world.state().count("volumes created without an SSD");
    for name in [FAST, "late"] {
        write(world, name).await?;
        let state = world.state();
        let mut slow = state.readable(state.volume(name));
        slow.retain(|extent| state.copies_on(*extent, Ssd) < state.fast_copies() - 1);
        ensure!(
            slow.is_empty(),
            "misplaced: the extents {slow:?} of {name} lack a copy on an SSD that works"
        );
    }
    world.state().add_disk(node, DISK, Some(Ssd));
    settle_apart(world).await
}

/// The model knows no snapshots, so this is the last step.
async fn clone_to_ssds(world: &Arc<World>) -> anyhow::Result<()> {
    let on_hard_disks = [(Options::REDUNDANCY, "replica:2"), (Options::DEVICE_CLASS, "hdd")];
    controls::create(world, "image", &on_hard_disks, None).await;
    write(world, "image").await?;
    let (volume, mut options, shared) = world.with(|state| {
        let volume = state.volume("image");
        state.run(Command::Snapshot(SnapshotChange::Create {
            name: "s".into(),
            volumes: vec![(volume, true)],
        }));
        (volume, state.options(volume), state.readable(volume))
    });
    options.set(Options::DEVICE_CLASS, "ssd")?;
    let source = SnapshotId { volume, number: 1 };
    let command =
        Command::Snapshot(SnapshotChange::Clone { source, name: "guest".into(), limit: 1 << 40, options });
    let service = Arc::new(LeaderService { world: Arc::clone(world), term: world.state().term });
    let provisioner = GroupProvisioner::new(service, world.driver().await);
    let reply = provisioner.call(Envelope { slot: None, command }).await;
    ensure!(matches!(reply, Ok(Reply::Volume(_))), "cannot create the clone: {reply:?}");
    write(world, "image").await?;
    let are_placed = |state: &State| {
        state.readable(volume).into_iter().try_for_each(|extent| {
            let class = if shared.contains(&extent) { Ssd } else { Hdd };
            let is_placed = state.copies_on(extent, class) == 2 && state.disks_of(extent).count() == 2;
            ensure!(is_placed, "misplaced: extent {extent} is not on {class}");
            Ok(())
        })
    };
    until(world, are_placed).await?;
    shared.iter().for_each(|_| world.state().count("extents moved to the class of a clone"));
    Ok(())
}
