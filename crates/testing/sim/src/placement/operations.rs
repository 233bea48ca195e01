//! What an administrator or Kubernetes does to a cluster. Each operation runs until the cluster has carried it out.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use futures_util::future::join_all;
use status::admin::{
    AdminAnswer, AdminRequest, JobKind, JobReport, JobState, NodeIntent, NodeReport, NodeState, NodeUpdate,
};
use uuid::Uuid;

use super::disk::Disk;
use super::faults::{bring_up, take_down};
use super::leader::admin;
use super::model::{Cause, UNNOTICED};
use super::setup::announce;
use super::world::{State, World};

/// The milliseconds between two looks at a job or node.
const POLL: std::ops::Range<u64> = 200..700;

pub(super) fn uuid(world: &World, disk: usize) -> Uuid {
    Uuid::from_bytes(world.state().disks[disk].id.0)
}

pub(super) async fn jobs(world: &World) -> Vec<JobReport> {
    match admin(world, AdminRequest::Jobs).await {
        AdminAnswer::Jobs { jobs, .. } => jobs,
        other => panic!("unexpected answer {other:?}"),
    }
}

/// Sends a request and waits for the end of its job. `None` if it is refused, or a restore has erased the job.
pub(super) async fn run_job(world: &World, request: AdminRequest) -> Option<JobState> {
    let job = match admin(world, request).await {
        AdminAnswer::Done => return Some(JobState::Done),
        AdminAnswer::Job(job) => job,
        _ => return None,
    };
    loop {
        world.pause(POLL).await;
        let now = jobs(world).await.into_iter().find(|now| (now.id, now.kind) == (job.id, job.kind))?;
        if (now.kind, now.state) == (JobKind::Placement, JobState::Done) {
            world.state().controls.finished.insert(now.target, now.id);
        }
        if !now.state.is_active() {
            return Some(now.state);
        }
    }
}

pub(super) async fn new_nodes(world: Arc<World>) {
    for _ in 0..=world.below(3) {
        let node = world.with(State::grow);
        announce(&world, node).await;
    }
}

/// A disk that no other operation is working on.
fn claim_disk(state: &mut State) -> Option<usize> {
    let disk = state.pick_disk().filter(|disk| !state.disks[*disk].is_leaving)?;
    state.disks[disk].is_leaving = true;
    Some(disk)
}

/// Pulls a disk out of its node if it is retired, and otherwise leaves it in use.
fn pull_if_retired(state: &mut State, disk: usize, cause: Cause) {
    let id = state.disks[disk].id.0;
    if state.placement().disks.iter().any(|row| row.disk == id && row.retired) {
        state.event("retired disks pulled", disk);
        state.destroy_disk(disk, cause);
        state.disks[disk].is_removed = true;
    }
    state.disks[disk].is_leaving = false;
}

/// Drains a disk, and either leaves it empty or undrains it, possibly before the drain has ended.
pub(super) async fn drain_disk(world: Arc<World>) {
    let Some(disk) = world.with(claim_disk) else { return };
    world.state().event("disk drains", disk);
    let drain = run_job(&world, AdminRequest::DrainDisk { disk: uuid(&world, disk) });
    if world.percent(50) {
        drain.await;
        return;
    }
    world.within(world.with(|state| state.span(100..4_000)), drain).await;
    world.state().event("disk undrains", disk);
    admin(&world, AdminRequest::UndrainDisk { disk: uuid(&world, disk) }).await;
    world.state().disks[disk].is_leaving = false;
}

pub(super) async fn remove_disk(world: Arc<World>) {
    let Some(disk) = world.with(claim_disk) else { return };
    world.state().event("disk removals", disk);
    let began = world.clock.elapsed();
    run_job(&world, AdminRequest::RemoveDisk { disk: uuid(&world, disk) }).await;
    world.with(|state| pull_if_retired(state, disk, state.cause_of_release(began, None)));
}

/// Gives up a disk that may well be working.
pub(super) async fn fail_disk(world: Arc<World>) {
    let Some(disk) = world.with(claim_disk) else { return };
    fail(&world, disk).await;
}

/// Gives up a disk while its node is away.
pub(super) async fn fail_absent_disk(world: Arc<World>) {
    let Some(disk) = world.with(claim_disk) else { return };
    let node = world.with(|state| {
        let node = state.disks[disk].node;
        state.fault("node outages", node);
        state.nodes[node].outages += 1;
        node
    });
    world.pause(1_500..8_000).await;
    world.within(Duration::from_secs(20), fail(&world, disk)).await;
    bring_up(&mut world.state(), node, true);
}

async fn fail(world: &World, disk: usize) {
    let (accept_data_loss, began) = (world.percent(40), world.clock.elapsed());
    let fault = world
        .state()
        .fault(if accept_data_loss { "disks given up with their data" } else { "disks given up" }, disk);
    world.with(|state| {
        state.is_harmed |= accept_data_loss;
        state.controls.unpinned.insert(state.disks[disk].node);
    });
    run_job(world, AdminRequest::FailDisk { disk: uuid(world, disk), accept_data_loss }).await;
    world.with(|state| {
        let is_unnoticed = state.last_release.is_some_and(|released| released + UNNOTICED > began);
        let cause = if accept_data_loss || is_unnoticed {
            Cause::Fault
        } else {
            state.cause_of_release(began, Some(fault))
        };
        pull_if_retired(state, disk, cause);
    });
}

/// The destroyed disks that a job asks to bring back or to give up.
pub(super) async fn lost_disks_that_jobs_await(world: &World) -> Vec<usize> {
    let active = jobs(world).await.into_iter().filter(|job| job.state.is_active());
    let message: String = active.filter_map(|job| job.message).collect();
    let state = world.state();
    let is_awaited = |disk: &Disk| disk.is_destroyed && message.contains(&format!("disk fail {}", disk.id));
    (0..state.disks.len()).filter(|disk| is_awaited(&state.disks[*disk])).collect()
}

/// Gives up a destroyed disk as the manual says: first without accepting a loss.
pub(super) async fn give_up(world: Arc<World>, disk: usize) {
    for accept_data_loss in [false, true] {
        world.state().event(if accept_data_loss { "losses accepted" } else { "lost disks given up" }, disk);
        let request = AdminRequest::FailDisk { disk: uuid(&world, disk), accept_data_loss };
        if run_job(&world, request).await == Some(JobState::Done) {
            return;
        }
    }
}

pub(super) async fn change_redundancy(world: Arc<World>) {
    let (volume, redundancy) = world.with(|state| {
        let (id, name) = state.volumes[state.random.below(state.volumes.len() as u64) as usize].clone();
        let (all, now) = (state.redundancies(), state.options(id).redundancy);
        let at = all.iter().position(|one| Some(*one) == now).unwrap_or(2);
        let other = all[(at + 1 + state.random.below(2) as usize) % 3].to_string();
        state.event("redundancy changes", (id, &other));
        (name, other)
    });
    run_job(&world, AdminRequest::SetRedundancy { volume, redundancy }).await;
}

pub(super) async fn rebalance(world: Arc<World>) {
    if world.percent(70) {
        new_nodes(Arc::clone(&world)).await;
    }
    world.state().event("rebalances", ());
    run_job(&world, AdminRequest::Rebalance).await;
}

/// Waits a while for a job to run, and pauses or cancels it.
pub(super) async fn interrupt_job(world: Arc<World>) {
    for _ in 0..40 {
        let Some(JobReport { id, kind, target, .. }) =
            jobs(&world).await.into_iter().find(|job| job.state == JobState::Running)
        else {
            world.pause(50..300).await;
            continue;
        };
        if world.percent(50) {
            world.state().event("jobs canceled", id);
            world.state().controls.canceled.extend((kind == JobKind::Placement).then_some((target, id)));
            admin(&world, AdminRequest::CancelJob { id, expected: None }).await;
        } else {
            world.state().event("jobs paused", id);
            admin(&world, AdminRequest::PauseJob { id }).await;
            world.pause(500..8_000).await;
            admin(&world, AdminRequest::ResumeJob { id }).await;
        }
        return;
    }
}

pub(super) async fn set_intent(world: &World, node: usize, intent: NodeIntent) -> Option<NodeReport> {
    let name = world.state().nodes[node].name.clone();
    let nodes = vec![NodeUpdate { name: name.clone(), zone: None, intent: Some(intent) }];
    match admin(world, AdminRequest::UpdateNodes { nodes }).await {
        AdminAnswer::Nodes { nodes } => nodes.into_iter().find(|node| node.name == name),
        other => panic!("unexpected answer {other:?}"),
    }
}

/// Undrains the nodes and disks that are to stay. A restore brings back the drains from the time of its backup.
pub(super) async fn undrain_after_restore(world: &World) {
    let report = world.driver().await.report();
    for NodeReport { name, .. } in
        report.nodes.iter().filter(|node| matches!(node.state, NodeState::Draining | NodeState::Drained))
    {
        let stays = world.state().nodes.iter().position(|node| node.name == *name && !node.is_leaving);
        let Some(node) = stays else { continue };
        // No drain may begin until the request is answered.
        world.state().nodes[node].is_leaving = true;
        world.state().event("nodes undrained after a restore", node);
        set_intent(world, node, NodeIntent::Stay).await;
        world.state().nodes[node].is_leaving = false;
    }
    for id in report.draining_disks.iter().chain(&report.drained_disks) {
        let disk = Disk::number(*id.as_bytes());
        if world.with(|state| state.disks[disk].is_leaving || state.disks[disk].is_destroyed) {
            continue;
        }
        world.state().disks[disk].is_leaving = true;
        world.state().event("disks undrained after a restore", disk);
        admin(world, AdminRequest::UndrainDisk { disk: *id }).await;
        world.state().disks[disk].is_leaving = false;
    }
}

/// Waits until a node is drained. Returns when that was asked, and whether it came with a warning.
pub(super) async fn wait_for_drain(world: &World, node: usize) -> Option<(Duration, bool)> {
    while world.with(|state| state.has_disks(node)) {
        let asked = world.clock.elapsed();
        match set_intent(world, node, NodeIntent::Drain).await {
            Some(report) if report.state == NodeState::Drained => {
                return Some((asked, report.message.is_some()));
            }
            _ => world.pause(POLL).await,
        }
    }
    None
}

pub(super) async fn reboot_node(world: Arc<World>) {
    if let Some(node) = world.with(State::pick_node) {
        drain(&world, node, false).await;
    }
}

/// Drains a node, then destroys or reboots it.
pub(super) async fn drain(world: &World, node: usize, destroys: bool) {
    if world.with(|state| std::mem::replace(&mut state.nodes[node].is_leaving, true)) {
        return;
    }
    world.state().event("node drains", node);
    let Some((granted, has_warning)) = wait_for_drain(world, node).await else {
        // A node whose disks have all failed may get a blank one, which must not stay drained.
        if !world.with(|state| state.nodes[node].is_destroyed) {
            set_intent(world, node, NodeIntent::Stay).await;
            world.state().nodes[node].is_leaving = false;
        }
        return;
    };
    world.state().event(if has_warning { "drains granted with a warning" } else { "drains granted" }, node);
    world.pause(if world.percent(50) { 0..50 } else { 0..4_000 }).await;
    if has_warning || !destroys {
        world.state().fault("drained nodes rebooted", node);
        take_down(world, node).await;
        bring_up(&mut world.state(), node, true);
        set_intent(world, node, NodeIntent::Stay).await;
        world.state().nodes[node].is_leaving = false;
        return;
    }
    world.with(|state| {
        state.event("drained nodes destroyed", node);
        state.last_release = Some(state.now());
        state.destroy_node(node, state.cause_of_release(granted, None));
    });
    if world.percent(60) {
        world.pause(0..3_000).await;
        set_intent(world, node, NodeIntent::Remove).await;
    }
}

/// Drains one to three nodes at once.
pub(super) async fn drain_nodes(world: Arc<World>) {
    let count = world.state().random.pick(&[1, 1, 2, 3]);
    let nodes: Vec<usize> = (0..count).filter_map(|_| world.with(State::pick_node)).collect();
    join_all(nodes.into_iter().map(|node| drain(&world, node, world.percent(80)))).await;
}

/// Replaces all nodes by new ones, either one by one or all at once.
pub(super) async fn replace_nodes(world: Arc<World>) {
    let old: Vec<usize> =
        world.with(|state| (0..state.nodes.len()).filter(|node| state.has_disks(*node)).collect());
    let at_once = world.percent(50);
    world.state().event(if at_once { "pools replaced at once" } else { "pools replaced in turn" }, &old);
    for nodes in old.chunks(if at_once { old.len().max(1) } else { 1 }) {
        let new: Vec<usize> = nodes.iter().map(|_| world.with(State::grow)).collect();
        join_all(new.into_iter().map(|node| announce(&world, node))).await;
        join_all(nodes.iter().map(|node| drain(&world, *node, true))).await;
    }
}
