//! Faults of nodes, disks and the metadata. Each runs until it is over.

use std::sync::Arc;

use namespace::{Command, Reply};
use types::{Epoch, ExtentId, Nanos};

use super::leader::elect;
use super::model::Cause;
use super::setup;
use super::world::{State, World};

impl State {
    /// A node that still exists.
    pub(super) fn pick_node(&mut self) -> Option<usize> {
        let nodes: Vec<usize> = (0..self.nodes.len()).filter(|node| self.has_disks(*node)).collect();
        self.pick(&nodes)
    }

    /// A disk that still exists.
    pub(super) fn pick_disk(&mut self) -> Option<usize> {
        let disks: Vec<usize> =
            (0..self.disks.len()).filter(|disk| !self.disks[*disk].is_destroyed).collect();
        self.pick(&disks)
    }

    pub(super) fn has_disks(&self, node: usize) -> bool {
        self.nodes[node].disks.iter().any(|disk| !self.disks[*disk].is_destroyed)
    }
}

/// Takes a node away for less than the first timeout, or for longer than the last one, or in between.
pub(super) async fn take_down(world: &World, node: usize) {
    world.state().nodes[node].outages += 1;
    let millis = [100..1_000, 1_000..6_000, 6_000..16_000][world.below(3) as usize].clone();
    world.pause(millis).await;
}

pub(super) fn bring_up(state: &mut State, node: usize, has_restarted: bool) {
    state.nodes[node].outages -= 1;
    state.nodes[node].life += u64::from(has_restarted);
    tracing::info!(at = ?state.now(), node, has_restarted, "the outage ends");
}

/// A node is cut off or rebooted, and returns with its data.
pub(super) async fn outage(world: Arc<World>) {
    let Some(node) = world.with(State::pick_node) else { return };
    world.state().fault("node outages", node);
    take_down(&world, node).await;
    let has_restarted = world.percent(50);
    bring_up(&mut world.state(), node, has_restarted);
}

pub(super) async fn node_loss(world: Arc<World>) {
    let mut state = world.state();
    let Some(node) = state.pick_node() else { return };
    state.fault("nodes lost", node);
    state.destroy_node(node, Cause::Fault);
}

/// A disk fails for good. Sometimes it is pulled, and a blank one takes its place.
pub(super) async fn disk_failure(world: Arc<World>) {
    let Some(disk) = world.with(State::pick_disk) else { return };
    world.with(|state| {
        state.fault("disks failed", disk);
        state.destroy_disk(disk, Cause::Fault);
    });
    world.pause(0..5_000).await;
    let mut state = world.state();
    let node = state.disks[disk].node;
    if state.random.percent(50) && !state.nodes[node].is_destroyed {
        state.event("disks swapped", disk);
        state.disks[disk].is_removed = true;
        let fragments = state.random.pick(&[48, 128]);
        let class = state.disks[disk].detected;
        state.add_disk(node, fragments, class);
    }
}

/// An agent restarts with an older copy of one of its disks, fences included.
pub(super) async fn rollback(world: Arc<World>) {
    let Some(disk) = world.with(State::pick_disk) else { return };
    let (store, fragments, node) = world.with(|state| {
        let disk = &state.disks[disk];
        (disk.store.duplicate(), disk.fragments.clone(), disk.node)
    });
    world.pause(500..4_000).await;
    // Without an outage that anybody notices, the disk's slots stay complete.
    let has_outage = world.percent(50);
    if has_outage {
        world.state().fault("node outages", node);
        take_down(&world, node).await;
    }
    let mut state = world.state();
    if !state.disks[disk].is_destroyed {
        state.fault("disks rolled back", disk);
        state.is_harmed = true;
        for id in &state.disks[disk].fragments - &fragments {
            state.forget(disk, id, Cause::Fault);
        }
        fragments.iter().for_each(|id| state.model.stored(disk, *id));
        (state.disks[disk].store, state.disks[disk].fragments) = (store, fragments);
    }
    state.nodes[node].life += 1;
    if has_outage {
        bring_up(&mut state, node, false);
    }
}

pub(super) async fn leader_changes(world: Arc<World>) {
    for _ in 0..=world.below(3) {
        world.state().event("leader changes", ());
        elect(&world);
        world.pause(300..4_000).await;
    }
}

/// Other files fill the filesystems under some disks for a while.
pub(super) async fn full_disks(world: Arc<World>) {
    let disks: Vec<usize> = (0..=world.below(4)).filter_map(|_| world.with(State::pick_disk)).collect();
    let set = |is_full| disks.iter().for_each(|disk| world.state().disks[*disk].is_full = is_full);
    world.state().event("full disks", &disks);
    set(true);
    world.pause(2_000..15_000).await;
    set(false);
}

/// The mounts write as fast as they can, which fills a small cluster.
pub(super) async fn write_burst(world: Arc<World>) {
    let mut state = world.state();
    state.event("write bursts", ());
    state.burst += 150;
}

/// All metadata is lost, and restored from a backup that is a few seconds old. Data may have moved meanwhile.
pub(super) async fn restore(world: Arc<World>) {
    let (rows, files, carriers) = world.with(|state| {
        state.event("backups", ());
        (state.rows.clone(), state.model.files.clone(), state.model.carriers.clone())
    });
    world.pause(1_000..12_000).await;
    world.with(|state| {
        state.fault("restores", ());
        let epoch = state.placement().groups.iter().map(|group| group.epoch).max().unwrap_or(Epoch(1));
        let extents = state.disks.iter().flat_map(|disk| &disk.fragments).map(|id| id.extent);
        let mut sessions: Vec<_> =
            extents.map(|ExtentId { volume, session, .. }| (volume, session)).collect();
        // The restore of a cluster skips sessions by the clock, so a second one repeats none of the first.
        let by_clock = types::SessionId(state.restores << 22);
        sessions.extend(state.volumes.iter().map(|(volume, _)| (*volume, by_clock)));
        sessions.sort_unstable();
        sessions.dedup();
        // Files that were deleted or repacked since come back with whatever is left of their data.
        (state.model.files, state.model.carriers) = (files, carriers);
        (state.rows, state.is_harmed) = (rows, true);
        state.changes.forget();
        state.restores += 1;
        state.writers.drain(..).for_each(|(_, writer)| writer.abort());
        state.sessions.clear();
        state.nodes.iter_mut().for_each(|node| node.life += 1);
        let keep_until = Nanos(state.time_of_day().0 + 5_000_000_000);
        assert_eq!(state.run(Command::Restored { epoch, sessions, keep_until }), Reply::Done);
        for (volume, _) in state.volumes.clone() {
            while state.run(Command::Reclaim { volume, steps: 1000 }) != Reply::Left(0) {}
        }
    });
    elect(&world);
    setup::start_writers(&world, &setup::mount_all(&world));
}
