//! A large cluster: leader changes must not create groups, usage must be even, and a rebuild must be shared.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use futures_util::future::join_all;
use store::FragmentStore;

use super::leader::{TIMEOUTS, elect};
use super::model::Cause;
use super::world::{State, World};
use super::{operations, setup, verdict};

/// The disks of a node, by the copies that they hold.
const DISKS: [u64; 8] = [192, 192, 192, 192, 256, 256, 384, 384];

/// The data fills this many percent of the disks.
const FILLED: u64 = 40;

/// The greatest allowed difference in usage between two disks, in percentage points.
const SPREAD_MAX: u64 = 10;

/// The cluster must be whole and idle within this time.
pub(super) const SETTLE: Duration = Duration::from_secs(600);

const WRITERS: u64 = 64;

pub(super) async fn run(world: Arc<World>, nodes: u64, leader_changes: u64) -> Result<(), String> {
    for node in 0..nodes {
        world.state().add_node(format!("zone-{}", node % 5), &DISKS);
    }
    setup::start(&world, &[types::Redundancy::copies(3)]).await;
    settle(&world).await?;
    let mount = setup::mount_all(&world).remove(0);
    let files = nodes * DISKS.iter().sum::<u64>() * FILLED / 100 / 3;
    let write = || async {
        for _ in 0..files / WRITERS {
            mount.write_or_count(false).await;
            world.pause(0..100).await;
        }
    };
    join_all((0..WRITERS).map(|_| write())).await;
    world.with(|state| state.figure("usage spread after writing, points", state.spread()));
    settle(&world).await?;

    let groups = || world.state().placement().groups.iter().map(|group| group.id).collect::<BTreeSet<_>>();
    let before = groups();
    world.state().figure("groups before the leader changes", before.len() as u64);
    for _ in 0..leader_changes {
        world.state().event("leader changes", ());
        elect(&world);
        // Some leaders are deposed before they have heard from all nodes.
        world.pause(if world.percent(30) { 500..1_500 } else { 2_000..4_000 }).await;
    }
    settle(&world).await?;
    let (after, spread) = (groups(), world.state().spread());
    world.state().figure("groups after the leader changes", after.len() as u64);
    world.state().figure("usage spread after the leader changes, points", spread);
    if after != before {
        return Err(format!(
            "leader changes have changed the groups: {} before, {} after",
            before.len(),
            after.len()
        ));
    }
    if spread > SPREAD_MAX {
        return Err(format!("the usage of the disks differs by {spread} points"));
    }
    lose_a_node(&world).await
}

async fn lose_a_node(world: &Arc<World>) -> Result<(), String> {
    world.with(|state| {
        let node = state.pick_node().expect("there are nodes");
        state.fault("nodes lost", node);
        state.destroy_node(node, Cause::Fault);
        state.disks.iter_mut().for_each(|disk| disk.background_io = 0);
    });
    // Measured as soon as the groups are whole, so that a later rebalance does not count.
    let is_whole = |state: &mut State| {
        let slots = state.placement().groups.into_iter().flat_map(|group| group.slots);
        let is_intact = |disk| !state.disks[super::disk::Disk::number(disk)].is_destroyed;
        slots.into_iter().all(|slot| slot.state == namespace::SlotState::In && is_intact(slot.disk))
    };
    let rebuild = async {
        while !world.with(is_whole) {
            world.pause(100..200).await;
        }
    };
    world.within(SETTLE, rebuild).await.ok_or("dead end: the rebuild does not end")?;
    let (remaining, sharing) = world.with(|state| {
        let remaining = || state.disks.iter().filter(|disk| !disk.is_destroyed);
        (remaining().count() as u64, remaining().filter(|disk| disk.background_io > 0).count() as u64)
    });
    world.state().figure("disks that remain", remaining);
    world.state().figure("disks that share the rebuild", sharing);
    if sharing * 2 < remaining {
        return Err(format!("only {sharing} of {remaining} disks took part in the rebuild"));
    }
    settle(world).await?;
    world.with(|state| state.figure("usage spread after the rebuild, points", state.spread()));
    match world.with(|state| state.model.extents().into_iter().find(|extent| !state.model.survives(*extent)))
    {
        Some(extent) => Err(format!("data lost: extent {extent} has no copy after the loss of one node")),
        None => Ok(()),
    }
}

/// Waits until the cluster is whole and has had no job for a while.
pub(super) async fn settle(world: &World) -> Result<(), String> {
    let (deadline, mut busy) = (world.clock.elapsed() + SETTLE, world.clock.elapsed());
    loop {
        world.pause(2_000..3_000).await;
        let now = world.clock.elapsed();
        let outcome = match operations::jobs(world).await.iter().find(|job| job.state.is_active()) {
            Some(job) => {
                busy = now;
                Err(format!("dead end: the job {} does not end: {:?}", job.kind, job.message))
            }
            None if now < busy + 2 * TIMEOUTS.away => Err("dead end: jobs keep starting".into()),
            None => {
                let report = world.driver().await.report();
                verdict::check_cluster(&world.state(), &report)
            }
        };
        if outcome.is_ok() || now > deadline {
            return outcome;
        }
    }
}

impl State {
    pub(super) fn figure(&mut self, name: &'static str, value: u64) {
        tracing::info!(at = ?self.now(), value, "{name}");
        self.counts.insert(name, value);
    }

    /// The difference in usage between the fullest and the emptiest disk, in percentage points, rounded up.
    pub(super) fn spread(&self) -> u64 {
        let spaces = self.disks.iter().filter(|disk| !disk.is_destroyed).map(|disk| disk.store.space());
        let usage: Vec<u64> = spaces.map(|space| (space.total - space.free) * 10_000 / space.total).collect();
        (usage.iter().max().unwrap_or(&0) - usage.iter().min().unwrap_or(&0)).div_ceil(100)
    }
}
