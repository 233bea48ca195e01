//! The metadata leader: a real driver with its background tasks, which learns about disks from heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::Clock;
use placement::{AbsenceTimeouts, Background, Driver, Pace};
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use store::FragmentStore;

use super::disk::{Caller, Link};
use super::meta::LeaderService;
use super::world::World;

/// The milliseconds between two heartbeats of a node.
const BEAT: std::ops::Range<u64> = 200..300;

/// A node has left after this long without a heartbeat.
const SILENT: Duration = Duration::from_millis(700);

pub(super) const TIMEOUTS: AbsenceTimeouts = AbsenceTimeouts {
    silent: Duration::from_secs(1),
    cold: Duration::from_secs(3),
    away: Duration::from_secs(6),
};

fn pace() -> Pace {
    Pace {
        sweep_every: Duration::from_secs(10),
        after_failure: Duration::from_secs(1),
        follow_after: Duration::from_secs(5),
        repacks_all: true,
        ..Pace::default()
    }
}

/// The number under which a node opens sessions. `None` is a node without disks.
pub(super) fn number_of(node: Option<usize>) -> u64 {
    node.map_or(1, |node| node as u64 + 2)
}

/// What a leader knows about a node.
#[derive(Default)]
struct Agent {
    /// The life of the agent at its last heartbeat.
    life: Option<u64>,
    heard: Duration,
    is_here: bool,
    disks: BTreeMap<usize, Arc<dyn FragmentStore>>,
}

/// Deposes the leader, if there is one, and elects another. The old one takes a while to notice.
pub(super) fn elect(world: &Arc<World>) {
    let (term, _deposed) = world.with(|state| {
        state.term += 1;
        (state.term, state.driver.take())
    });
    tokio::spawn(lead(Arc::clone(world), term));
}

async fn lead(world: Arc<World>, term: u64) {
    let service = Arc::new(LeaderService { world: Arc::clone(&world), term });
    let clock = Arc::new(world.clock.clone());
    let leads = || world.state().term == term;
    let (driver, bad_copies) = loop {
        world.pause(50..600).await;
        match Driver::without_disks(service.clone(), clock.clone(), TIMEOUTS, 3).await {
            _ if !leads() => return,
            Ok(started) => break started,
            Err(_) => {}
        }
    };
    driver.set_node_names(|number| number.checked_sub(number_of(Some(0))).map(|node| format!("node-{node}")));
    let background = Background::start(Arc::clone(&driver), bad_copies, service, clock, pace());
    let restores = world.with(|state| {
        state.driver = Some(Arc::clone(&driver));
        state.restores
    });
    let has_stopped = Arc::new(AtomicBool::new(false));
    let caller = Caller::Leader { term, restores, has_stopped: Arc::clone(&has_stopped) };
    let mut agents: Vec<Agent> = Vec::new();
    while leads() {
        let mut nodes: Vec<usize> = (0..world.state().nodes.len()).collect();
        world.state().shuffle(&mut nodes);
        agents.resize_with(nodes.len(), Agent::default);
        for node in nodes {
            heartbeat(&world, &driver, &caller, node, &mut agents[node]);
        }
        world.pause(BEAT).await;
    }
    if world.state().restores == restores {
        world.pause(0..2_000).await;
    }
    has_stopped.store(true, Ordering::Relaxed);
    drop(background);
}

/// Tells the driver what a node's heartbeat, or its absence, shows.
fn heartbeat(world: &Arc<World>, driver: &Arc<Driver>, caller: &Caller, node: usize, agent: &mut Agent) {
    let now = world.clock.elapsed();
    let id = |disk: usize| world.state().disks[disk].id;
    if !world.state().nodes[node].is_up() {
        if agent.is_here && now > agent.heard + SILENT {
            agent.is_here = false;
            agent.disks.keys().for_each(|disk| driver.left(id(*disk)));
        }
        return;
    }
    // The first heartbeats reach a new leader over a second or so.
    if agent.life.is_none() && world.percent(40) {
        return;
    }
    let (life, mut disks) = world.with(|state| {
        let mut disks = state.nodes[node].disks.clone();
        disks.retain(|disk| !state.disks[*disk].is_removed);
        disks.iter().for_each(|disk| state.disks[*disk].heartbeat());
        state.shuffle(&mut disks);
        (state.nodes[node].life, disks)
    });
    for disk in &disks {
        let detected = world.state().disks[*disk].detected;
        detected.into_iter().for_each(|class| driver.note_class(id(*disk), class, false));
    }
    if agent.life.is_none() {
        let name = world.state().nodes[node].name.clone();
        let reported = Vec::from_iter(disks.iter().map(|disk| id(*disk)));
        driver.replaced_on(&name, &reported).into_iter().for_each(|disk| driver.gone(disk));
    }
    if agent.life.replace(life).is_some_and(|before| before != life) {
        disks.iter().for_each(|disk| driver.restarted(id(*disk)));
    }
    for (disk, _) in agent.disks.extract_if(.., |disk, _| !disks.contains(disk)) {
        driver.gone(id(disk));
    }
    disks.retain(|disk| !agent.is_here || !agent.disks.contains_key(disk));
    (agent.heard, agent.is_here) = (now, true);
    if disks.is_empty() {
        return;
    }
    let mut link = |disk| {
        Arc::clone(agent.disks.entry(disk).or_insert_with(|| Link::connect(world, disk, caller.clone())))
    };
    let arrived = disks.into_iter().map(|disk| (id(disk), link(disk))).collect();
    let (driver, name) = (Arc::clone(driver), world.state().nodes[node].name.clone());
    // After an error the driver retries by itself.
    tokio::spawn(async move { driver.arrived_all(&name, arrived).await.is_ok() });
}

/// Sends a request to the leader until it gives a final answer.
pub(super) async fn admin(world: &World, request: AdminRequest) -> AdminAnswer {
    loop {
        let call = AdminCall { by: "simulation".into(), request: request.clone() };
        match world.driver().await.admin(call).await {
            AdminAnswer::Refused { temporary: true, why, .. } => {
                tracing::debug!(?request, why, "refused for now");
                world.pause(200..600).await;
            }
            answer => return answer,
        }
    }
}
