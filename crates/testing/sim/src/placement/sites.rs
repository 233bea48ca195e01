//! Stretch mode: two sites, of which either may fail. The witness has no disks, so it is not simulated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use status::admin::{AdminAnswer, AdminRequest};
use status::stretch::{Stretch, StretchChange};

use super::faults::bring_up;
use super::leader::{TIMEOUTS, admin, elect};
use super::model::Cause;
use super::world::{State, World};
use super::{promises, setup, verdict};

/// Writes resume within this time after a site has failed.
const RESUME: Duration = Duration::from_secs(30);

pub(super) async fn stretch(world: &World) {
    let sites = Stretch { zones: ["zone-0".into(), "zone-1".into()], witness_zone: "witness".into() };
    let answer = admin(world, AdminRequest::Stretch { change: Some(StretchChange::On(sites)) }).await;
    assert!(!matches!(answer, AdminAnswer::Refused { .. }), "cannot stretch the cluster: {answer:?}");
}

impl State {
    /// Cuts off either site, and returns its nodes.
    fn take_site_down(&mut self) -> Vec<usize> {
        let zone = format!("zone-{}", self.random.below(2));
        let nodes: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].zone == zone).collect();
        self.fault("site outages", zone);
        nodes.iter().for_each(|node| self.nodes[*node].outages += 1);
        nodes
    }
}

/// A site is away for a while, in half of the cases with the leader.
pub(super) async fn outage(world: Arc<World>) {
    let nodes = world.with(State::take_site_down);
    if world.percent(50) {
        elect(&world);
    }
    world.pause(500..16_000).await;
    let has_restarted = world.percent(50);
    nodes.into_iter().for_each(|node| bring_up(&mut world.state(), node, has_restarted));
}

/// Without one site, volumes with two or four copies can be written and read, and the other site does not take over its slots. The site
/// then returns, or is destroyed and built anew.
pub(super) async fn survives_a_site(world: &Arc<World>) -> anyhow::Result<()> {
    let is_even = |width: usize| width.is_multiple_of(2);
    let volumes = world.state().volumes.clone();
    let mut mounts: Vec<_> = setup::mount_all(world).into_iter().zip(volumes).collect();
    mounts.retain(|(_, (volume, _))| {
        world.state().options(*volume).redundancy.is_some_and(|it| is_even(it.width()))
    });
    let nodes = world.with(State::take_site_down);
    if world.percent(50) {
        elect(world);
    }
    let mut extents = Vec::new();
    for (mount, (volume, name)) in &mounts {
        let written = world.within(RESUME, mount.write(false)).await;
        written.with_context(|| format!("dead end: a write to {name} does not end"))??;
        let (files, readable) = world.with(|state| (state.model.files_of(*volume), state.readable(*volume)));
        for file in files.iter().filter(|file| readable.contains(&file.row.id)) {
            let read = world.within(RESUME, mount.read(file)).await;
            read.with_context(|| format!("dead end: a read of {name} does not end"))??;
        }
        extents.extend(readable);
    }
    let long = 2 * TIMEOUTS.away.as_millis() as u64;
    world.pause(long..2 * long).await;
    world.state().check_sites(is_even)?;

    world.with(|state| {
        let is_lost = state.random.percent(50);
        state.count(if is_lost { "sites lost" } else { "sites returned" });
        for node in nodes {
            if is_lost {
                state.destroy_node(node, Cause::Fault);
            }
            bring_up(state, node, true);
        }
    });
    promises::settle(world).await?;
    extents.retain(|extent| !world.state().model.survives(*extent));
    ensure!(extents.is_empty(), "data lost: the extents {extents:?} were in only one site");
    verdict::check_files(world).await.map_err(anyhow::Error::msg)
}
