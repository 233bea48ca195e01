//! One seed: a small cluster under load, two to four overlapping events, and the recovery afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use namespace::{Command, SlotState};
use planted_bugs::Bug;
use status::admin::{AdminRequest, JobState};
use tokio::task::JoinHandle;

use super::disk::Disk;
use super::leader::{TIMEOUTS, admin};
use super::world::{Noise, State, World};
use super::{blocks, changes, controls, corruption, faults, operations, promises, setup, sites, verdict};

type Event = fn(Arc<World>) -> BoxFuture<'static, ()>;

const OUTAGE: Event = |world| faults::outage(world).boxed();
const NODE_LOSS: Event = |world| faults::node_loss(world).boxed();
const DISK_FAILURE: Event = |world| faults::disk_failure(world).boxed();
const ROLLBACK: Event = |world| faults::rollback(world).boxed();
const LEADER_CHANGES: Event = |world| faults::leader_changes(world).boxed();
const FULL_DISKS: Event = |world| faults::full_disks(world).boxed();
const WRITE_BURST: Event = |world| faults::write_burst(world).boxed();
const RESTORE: Event = |world| faults::restore(world).boxed();
const NEW_NODES: Event = |world| operations::new_nodes(world).boxed();
const DRAIN_DISK: Event = |world| operations::drain_disk(world).boxed();
const REMOVE_DISK: Event = |world| operations::remove_disk(world).boxed();
const FAIL_DISK: Event = |world| operations::fail_disk(world).boxed();
const FAIL_ABSENT_DISK: Event = |world| operations::fail_absent_disk(world).boxed();
const DRAIN_NODES: Event = |world| operations::drain_nodes(world).boxed();
const REPLACE_NODES: Event = |world| operations::replace_nodes(world).boxed();
const CHANGE_REDUNDANCY: Event = |world| operations::change_redundancy(world).boxed();
const REBALANCE: Event = |world| operations::rebalance(world).boxed();
const INTERRUPT_JOB: Event = |world| operations::interrupt_job(world).boxed();

/// The events with their weights.
const EVENTS: &[(u64, Event)] = &[
    (5, OUTAGE),
    (3, NODE_LOSS),
    (3, DISK_FAILURE),
    (3, ROLLBACK),
    (5, LEADER_CHANGES),
    (2, FULL_DISKS),
    (2, WRITE_BURST),
    (2, RESTORE),
    (1, NEW_NODES),
    (2, DRAIN_DISK),
    (2, REMOVE_DISK),
    (1, FAIL_DISK),
    (2, FAIL_ABSENT_DISK),
    (4, DRAIN_NODES),
    (2, REPLACE_NODES),
    (3, CHANGE_REDUNDANCY),
    (2, REBALANCE),
    (2, INTERRUPT_JOB),
];

/// The events of clusters with bad blocks. None destroys a copy that the cluster has not verified.
const MOVES: &[(u64, Event)] = &[
    (2, OUTAGE),
    (1, FULL_DISKS),
    (2, DRAIN_DISK),
    (3, REMOVE_DISK),
    (2, |world| operations::reboot_node(world).boxed()),
    (3, CHANGE_REDUNDANCY),
    (1, REBALANCE),
];

/// The further events of clusters whose volumes control their placement.
const PLACEMENT_EVENTS: &[(u64, Event)] = &[
    (12, |world| changes::change_placement(world).boxed()),
    (5, |world| changes::reclassify(world).boxed()),
    (5, |world| changes::move_pod(world).boxed()),
    (5, |world| changes::change_temperatures(world).boxed()),
];

/// The further events of stretched clusters.
const SITE_EVENTS: &[(u64, Event)] = &[(16, |world| sites::outage(world).boxed())];

/// How a planted bug is provoked, and how it shows.
pub(super) struct Provocation {
    events: &'static [Event],
    /// A part of the violation's text. Any other violation may be a coincidence.
    pub(super) symptom: &'static str,
}

pub(super) fn provocation(bug: Bug) -> Option<Provocation> {
    let (events, symptom): (&[Event], _) = match bug {
        Bug::SweepOpenLayout => {
            (&[CHANGE_REDUNDANCY, CHANGE_REDUNDANCY, CHANGE_REDUNDANCY], "deleted the last copy")
        }
        Bug::MoveWithoutFence => (&[DRAIN_NODES, REMOVE_DISK, DRAIN_NODES], "the cluster released"),
        Bug::DeleteUnrelocated => {
            (&[CHANGE_REDUNDANCY, CHANGE_REDUNDANCY, FULL_DISKS], "deleted the last copy")
        }
        Bug::DrainIgnoresDrainedNodes => (&[REPLACE_NODES], "the cluster released"),
        Bug::SalvageUnchecked => (&[FAIL_ABSENT_DISK], "the cluster released"),
        Bug::TakeoverIgnoresNodes => (&[NODE_LOSS], "two slots on one node"),
        Bug::NoAuditAfterRestart => (&[ROLLBACK, ROLLBACK], "lacks"),
        Bug::DamagedStrayDeleted => {
            (&[REMOVE_DISK, CHANGE_REDUNDANCY, REMOVE_DISK], "had a good copy of block")
        }
        _ => return None,
    };
    Some(Provocation { events, symptom })
}

/// Runs random events, or those of a provocation in a small cluster. It has the time `recovery` to become whole.
pub(super) async fn run(
    world: Arc<World>,
    provocation: Option<Provocation>,
    recovery: Duration,
) -> Result<(), String> {
    let (has_controls, has_sites) = world.with(|state| (state.controls.are_used, state.controls.has_sites));
    world.with(|state| {
        let zones: &[u64] = match () {
            () if has_sites => &[2],
            () if state.has_codes => &[0],
            () => &[0, 0, 2, 3],
        };
        state.zones = state.random.pick(zones);
        if has_controls {
            return state.add_first_nodes();
        }
        let sizes: &[u64] = if state.has_codes {
            &[6, 6, 7, 7, 8, 10]
        } else if provocation.is_some() {
            &[3, 4]
        } else {
            &[3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 6, 6, 7, 8, 10, 12]
        };
        for _ in 0..state.random.pick(sizes) {
            let node = state.add_random_node();
            tracing::info!(node, disks = ?state.nodes[node].disks, zone = state.nodes[node].zone, "a node");
        }
    });
    if has_controls {
        setup::start(&world, &[]).await;
        if has_sites {
            sites::stretch(&world).await;
        }
        controls::create_volumes(&world).await;
    } else {
        setup::start(&world, &world.with(|state| state.redundancies())).await;
    }
    if world.percent(30) {
        let bytes_per_second = Some(1 << 20);
        admin(&world, AdminRequest::SetRateLimit { bytes_per_second }).await;
    }
    world.with(|state| state.burst = (state.volumes.len() * setup::FILES) as u64);
    setup::start_writers(&world, &setup::mount_all(&world));
    world.pause(1_500..2_500).await;
    world.with(|state| {
        let (lost, late) = state.random.pick(&[(0, 0), (0, 0), (5, 2), (20, 10)]);
        let (slow, copy_millis) = (state.random.pick(&[0, 10, 50]), state.random.pick(&[0, 50, 400]));
        state.noise = Noise { lost, late, slow, copy_millis };
    });
    let has_bad_blocks = world.state().has_bad_blocks;
    if has_bad_blocks {
        blocks::damage(&world);
        tokio::spawn(blocks::elections(Arc::clone(&world)));
    }
    let chosen: Vec<Event> = match provocation {
        Some(provocation) => {
            world.state().noise = Noise { lost: 10, late: 0, slow: 10, copy_millis: 400 };
            provocation.events.to_vec()
        }
        None => {
            let usual = if has_bad_blocks { MOVES } else { EVENTS };
            let tables = [(usual, true), (PLACEMENT_EVENTS, has_controls), (SITE_EVENTS, has_sites)];
            let events = tables.into_iter().filter(|(_, is_used)| *is_used).flat_map(|(events, _)| events);
            let weighted: Vec<Event> =
                events.flat_map(|(weight, event)| (0..*weight).map(|_| *event)).collect();
            (0..2 + world.below(3)).map(|_| world.state().random.pick(&weighted)).collect()
        }
    };
    let mut events = Vec::new();
    for event in chosen {
        events.push(tokio::spawn(event(Arc::clone(&world))));
        wait_for_overlap(&world).await;
    }
    world.pause(if has_bad_blocks { 10_000..30_000 } else { 2_000..8_000 }).await;
    world.with(|state| {
        (state.noise, state.is_quiet) = (Noise::default(), true);
        tracing::info!(at = ?state.now(), "the recovery begins");
    });
    recover(&world, &events, recovery).await?;
    if has_bad_blocks {
        blocks::check(&world, recovery).await?;
    }
    if world.state().has_reductions {
        corruption::run(&world, recovery).await?;
        recover(&world, &[], recovery).await?;
    }
    verdict::check_files(&world).await?;
    if has_controls {
        promises::run(&world).await.map_err(|error| format!("{error:#}"))?;
        verdict::check_files(&world).await?;
    }
    Ok(())
}

/// Waits a moment, or until the cluster is in the middle of copying data.
async fn wait_for_overlap(world: &World) {
    let copied = || world.state().disks.iter().map(|disk| disk.background_io).sum::<u64>();
    match world.below(3) {
        0 => world.pause(0..300).await,
        1 => world.pause(0..3_000).await,
        _ => {
            let goal = copied() + 1 + world.below(10);
            let copying = async {
                while copied() < goal {
                    world.pause(5..30).await;
                }
            };
            world.within(TIMEOUTS.away + Duration::from_secs(2), copying).await;
        }
    }
}

/// Waits until the cluster is whole. The administrator only adds capacity, resumes paused jobs, and gives up destroyed
/// disks that had the last complete copy of a group. See also [`changes::look_after`] and
/// [`operations::undrain_after_restore`].
pub(super) async fn recover(
    world: &Arc<World>,
    events: &[JoinHandle<()>],
    limit: Duration,
) -> Result<(), String> {
    let began = world.clock.elapsed();
    let mut giving_up: BTreeMap<usize, JoinHandle<()>> = BTreeMap::new();
    loop {
        while world.with(|state| state.lacks_capacity()) {
            let (world, node) = (Arc::clone(world), world.with(State::grow));
            tokio::spawn(async move { setup::announce(&world, node).await });
        }
        let is_slow = world.clock.elapsed() > began + Duration::from_secs(60);
        world.pause(if is_slow { 8_000..12_000 } else { 1_000..2_000 }).await;
        // The time of the metadata passes only with its entries, of which a real cluster always has some.
        world.state().run(Command::RegisterNode { node: 1, incarnation: 1 });
        giving_up.retain(|_, task| !task.is_finished());
        let awaited = operations::lost_disks_that_jobs_await(world).await;
        for disk in world.with(|state| state.irreplaceable_disks()).into_iter().chain(awaited) {
            giving_up
                .entry(disk)
                .or_insert_with(|| tokio::spawn(operations::give_up(Arc::clone(world), disk)));
        }
        if world.state().restores > 0 {
            operations::undrain_after_restore(world).await;
        }
        if world.state().controls.are_used {
            changes::look_after(world, events.iter().all(JoinHandle::is_finished)).await;
        }
        let mut jobs = operations::jobs(world).await;
        jobs.retain(|job| job.state.is_active());
        let are_events_over = events.iter().all(JoinHandle::is_finished);
        for job in jobs.iter().filter(|job| job.state == JobState::Paused) {
            admin(world, AdminRequest::ResumeJob { id: job.id }).await;
        }
        let report = world.driver().await.report();
        let outcome = match jobs.first() {
            Some(job) => {
                Err(format!("dead end: the job {} {} does not end: {:?}", job.kind, job.target, job.message))
            }
            None if !are_events_over => {
                let waiting: Vec<_> = report
                    .nodes
                    .iter()
                    .filter_map(|node| Some((&node.name, node.message.as_ref()?)))
                    .collect();
                Err(format!("dead end: an operation does not end; nodes: {waiting:?}"))
            }
            None if !world.state().writers.iter().all(|(_, writer)| writer.is_finished()) => {
                Err("dead end: a write does not end".into())
            }
            None => verdict::check_cluster(&world.state(), &report),
        };
        tracing::debug!(at = ?world.clock.elapsed(), ?outcome, "a look at the recovery");
        if outcome.is_ok() || world.clock.elapsed() > began + limit {
            return outcome;
        }
    }
}

impl State {
    /// Whether the disks that stay cannot hold everything with the widest redundancy on distinct nodes and in all zones, with a
    /// third to spare.
    fn lacks_capacity(&self) -> bool {
        if self.controls.are_used {
            return self.lacks_capacity_in_a_class();
        }
        let bytes = |disk: &usize| match &self.disks[*disk] {
            disk if disk.is_destroyed || disk.is_leaving => 0,
            disk => store::FragmentStore::space(&disk.store).total,
        };
        let (mut nodes, mut zones) = (Vec::new(), BTreeMap::<&str, u64>::new());
        for node in self.nodes.iter().filter(|node| !node.is_leaving) {
            let size: u64 = node.disks.iter().map(bytes).sum();
            nodes.push(size);
            *zones.entry(&node.zone).or_default() += size;
        }
        let zones: Vec<u64> = zones.into_values().filter(|size| *size > 0).collect();
        let copies = zones.len().min(3);
        let [.., widest] = self.redundancies();
        let capacity = extents::capacity(nodes, widest.width()).min(extents::capacity(zones, copies));
        capacity
            < (self.model.files.len() as u64 + 8) * self.copy_bytes() * 3 / 2 / (widest.width() as u64 / 3)
    }

    /// Destroyed disks with a complete slot in a group that has too few on other disks.
    fn irreplaceable_disks(&self) -> Vec<usize> {
        let mut disks = Vec::new();
        for group in self.placement().groups {
            let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In);
            let complete: Vec<usize> = complete.map(|slot| Disk::number(slot.disk)).collect();
            let (destroyed, left): (Vec<usize>, Vec<usize>) =
                complete.iter().partition(|disk| self.disks[**disk].is_destroyed);
            if left.len() < group.redundancy().needed() {
                disks.extend(destroyed);
            }
        }
        disks
    }
}
