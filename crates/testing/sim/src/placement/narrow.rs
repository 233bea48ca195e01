//! 200 narrow volumes on 100 disks: a lost group must damage few of them, although the disks fill up and are rebalanced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use status::admin::{AdminRequest, JobState};
use store::FragmentStore;
use types::{VolumeId, VolumeOptions};

use super::mount::Mount;
use super::operations::run_job;
use super::world::{State, World};
use super::{controls, scale, setup};

/// The disks of a node, by the copies that they hold.
const DISKS: [u64; 4] = [256, 256, 384, 384];

const NODES: u64 = 25;
const NEW_NODES: u64 = 5;
const VOLUMES: u64 = 200;

/// The most volumes that the loss of any three disks may damage.
const DAMAGED_MAX: u64 = VOLUMES / 10;

/// The usage of the disks differs by at most this many percentage points after a rebalance.
const SPREAD_MAX: u64 = 15;

pub(super) async fn run(world: Arc<World>) -> anyhow::Result<()> {
    (0..NODES).for_each(|_| _ = world.state().add_node(String::new(), &DISKS));
    setup::start(&world, &[]).await;
    // The volumes are narrow by default.
    for number in 0..VOLUMES {
        controls::create(
            &world,
            &format!("volume-{number}"),
            &[(VolumeOptions::REDUNDANCY, "replica:3")],
            None,
        )
        .await;
    }
    scale::settle(&world).await.map_err(anyhow::Error::msg)?;

    fill(&world, 50).await?;
    rebalance(&world, ["most volumes in a group at 50 %", "usage spread at 50 %, points"]).await?;
    fill(&world, 90).await?;
    world.with(|state| state.figure("usage, percent", state.usage()));
    rebalance(&world, ["most volumes in a group at 90 %", "usage spread at 90 %, points"]).await?;
    for _ in 0..NEW_NODES {
        let node = world.state().add_node(String::new(), &DISKS);
        setup::announce(&world, node).await;
    }
    rebalance(&world, ["most volumes in a group with new nodes", "usage spread with new nodes, points"]).await
}

/// All volumes write equally until the disks are this full. No write may lack space.
async fn fill(world: &Arc<World>, percent: u64) -> anyhow::Result<()> {
    let write = |mount: Arc<Mount>| async move {
        while world.state().usage() < percent {
            mount
                .write(false)
                .await
                .with_context(|| format!("with disks {} % full", world.state().usage()))?;
            world.pause(100..900).await;
        }
        anyhow::Ok(())
    };
    try_join_all(setup::mount_all(world).into_iter().map(write)).await?;
    world.with(|state| state.volumes.clone().into_iter().for_each(|(volume, _)| state.unmount(volume)));
    Ok(())
}

/// Rebalances until no job starts any more, and records and judges the two figures.
async fn rebalance(world: &Arc<World>, names: [&'static str; 2]) -> anyhow::Result<()> {
    let ended = world.within(scale::SETTLE, run_job(world, AdminRequest::Rebalance)).await;
    ensure!(ended == Some(Some(JobState::Done)), "dead end: the rebalance has ended as {ended:?}");
    scale::settle(world).await.map_err(anyhow::Error::msg)?;
    let mut state = world.state();
    let (damaged, spread) = (state.most_volumes_on_one_set_of_disks(), state.spread());
    state.figure(names[0], damaged);
    state.figure(names[1], spread);
    ensure!(damaged <= DAMAGED_MAX, "the loss of three disks would damage {damaged} of {VOLUMES} volumes");
    ensure!(spread <= SPREAD_MAX, "the usage of the disks differs by {spread} points");
    Ok(())
}

impl State {
    /// How full all disks are together, in percent, rounded down.
    fn usage(&self) -> u64 {
        let spaces = || self.disks.iter().map(|disk| disk.store.space());
        spaces().map(|space| space.total - space.free).sum::<u64>() * 100
            / spaces().map(|space| space.total).sum::<u64>()
    }

    /// Counts by disks instead of groups, because several groups may have the same disks.
    fn most_volumes_on_one_set_of_disks(&self) -> u64 {
        let mut volumes = BTreeMap::<Vec<usize>, BTreeSet<VolumeId>>::new();
        for extent in self.model.extents() {
            let disks = self.model.copies(extent).map(|(disk, _)| disk).collect();
            volumes.entry(disks).or_default().insert(extent.volume);
        }
        volumes.values().map(|volumes| volumes.len() as u64).max().unwrap_or(0)
    }
}
