use std::time::{Duration, Instant};

use status::DiskState;
use status::admin::NodeState;

use super::{Agents, Next, Progress};
use crate::cluster::daemons::{Daemon, Outdated};
use crate::cluster::report::{Disk, Report};
use crate::cluster::storage_nodes::tests::report as node_report;

const NODES: [&str; 4] = ["a", "b", "c", "d"];

/// Four whole nodes, whose agents are outdated except for that of `a`.
struct World {
    agents: Vec<Daemon>,
    report: Report,
    generation: &'static str,
    progress: Progress,
    now: Instant,
}

fn agent(node: &str, is_updated: bool) -> Daemon {
    let outdated = (!is_updated).then(|| Outdated { name: node.into(), uid: None });
    Daemon {
        node: node.into(),
        outdated,
        is_ready: true,
        is_settled: true,
        is_waiting: false,
        is_excused: false,
    }
}

impl World {
    fn new() -> World {
        let mut report: Report =
            serde_json::from_str(r#"{"version": "1", "state": "ready"}"#).expect("a report");
        let disk =
            |node: &str| Disk { node: Some(node.into()), state: Some(DiskState::Ok), ..Disk::default() };
        report.disks = NODES.map(disk).into();
        report.placement.nodes = NODES.map(|node| node_report(node, NodeState::Active)).into();
        let agents = NODES.map(|node| agent(node, node == "a")).into();
        World { agents, report, generation: "2", progress: Progress::default(), now: Instant::now() }
    }

    /// The step after so many minutes, in words.
    fn after(&mut self, minutes: u64) -> String {
        self.now += Duration::from_secs(60 * minutes);
        let (generation, is_a_node_away) = (self.generation, self.agents.len() < NODES.len());
        let agents = Agents { generation, all: &self.agents, is_a_node_away, report: Some(&self.report) };
        match self.progress.next(agents, self.now) {
            Next::Done => "done".into(),
            Next::Replace(pod) => format!("replace {}", pod.name),
            Next::Repair(node, _) => format!("repair {node}"),
            Next::Excuse(node) => format!("excuse {node}"),
            Next::Wait(waiting) => waiting.why,
        }
    }

    #[track_caller]
    fn expect(&mut self, minutes: u64, words: &str) {
        let step = self.after(minutes);
        assert!(step.contains(words), "{step}");
    }

    /// Sets the state of a node's disk, which has one slot.
    fn set_disk(&mut self, number: usize, state: DiskState) {
        self.report.disks[number].state = Some(state);
        self.report.placement.nodes[number].online = state != DiskState::Away;
        let count = |state| self.report.disks.iter().filter(|disk| disk.state == Some(state)).count() as u64;
        (self.report.data.slots_absent, self.report.data.slots_filling) =
            (count(DiskState::Away), count(DiskState::Filling));
    }

    fn stop(&mut self, number: usize) {
        (self.agents[number].is_ready, self.agents[number].is_settled) = (false, false);
        self.set_disk(number, DiskState::Away);
    }
}

#[test]
fn the_next_agent_waits_for_as_long_as_the_last_one_starts_and_catches_up() {
    let mut world = World::new();
    world.stop(0);
    world.expect(0, "the agent on a has not started");
    world.agents[0] = agent("a", true);
    world.expect(1, "the disks of a have not returned");
    world.set_disk(0, DiskState::Filling);
    for _ in 0..100 {
        world.report.data.filled_bytes += 1 << 30;
        world.expect(20, "being rebuilt");
    }
    world.set_disk(0, DiskState::Ok);
    world.expect(0, "replace b");
    world.agents = NODES.map(|node| agent(node, true)).into();
    world.expect(0, "done");
}

#[test]
fn a_rebuild_that_cannot_finish_delays_the_update_once() {
    let mut world = World::new();
    world.set_disk(0, DiskState::Filling);
    world.expect(0, "continues in 30 min");
    world.report.data.filled_bytes += 1 << 20;
    world.expect(29, "continues in 1 min");
    world.expect(1, "replace b");
    world.agents[1] = agent("b", true);
    world.set_disk(1, DiskState::Filling);
    world.expect(1, "continues in 30 min");
    world.set_disk(1, DiskState::Ok);
    world.expect(0, "replace c");
    world.generation = "3";
    world.expect(0, "being rebuilt");
}

#[test]
fn a_dead_node_delays_the_update_only_for_a_last_copy_whose_agent_comes_last() {
    let mut world = World::new();
    world.agents.pop();
    world.set_disk(3, DiskState::Away);
    world.expect(0, "replace b");
    (world.report.data.groups_on_last_copy, world.report.placement.nodes[1].has_only_copy) = (1, true);
    world.expect(0, "lacks its copies on d");
    world.expect(30, "replace c");
    world.agents[2] = agent("c", true);
    world.expect(0, "replace b");
}

#[test]
fn a_broken_image_stops_at_the_first_agent_and_is_rolled_back_there_first() {
    let crashes: fn(&mut World) = |world| world.stop(2);
    let serves_nothing: fn(&mut World) = |world| world.set_disk(2, DiskState::Away);
    for (fault, waits) in
        [(crashes, "on c has not started"), (serves_nothing, "disks of c have not returned")]
    {
        let mut world = World::new();
        world.agents = NODES.map(|node| agent(node, node == "c")).into();
        fault(&mut world);
        world.expect(0, waits);
        world.expect(100_000, waits);
        (world.generation, world.agents[2].outdated) = ("3", agent("c", false).outdated);
        world.after(0);
        world.expect(1, "repair c");
    }
}

#[test]
fn an_outdated_agent_that_alone_lacks_data_comes_first() {
    let mut world = World::new();
    world.set_disk(2, DiskState::Filling);
    world.expect(0, "replace c");
    world.set_disk(3, DiskState::Filling);
    world.expect(0, "being rebuilt");
}

#[test]
fn a_disk_that_fails_beside_a_working_one_is_not_blamed_on_the_update() {
    let mut world = World::new();
    (world.agents[0].is_ready, world.agents[0].is_settled) = (false, false);
    world.set_disk(0, DiskState::Failed);
    world.expect(0, "excuse a");
}

#[test]
fn an_agent_that_was_down_before_its_update_delays_the_others_once() {
    let mut world = World::new();
    world.stop(0);
    world.agents[0].is_excused = true;
    world.expect(0, "the agent on a is not ready");
    world.expect(30, "replace b");
    world.agents[1] = agent("b", true);
    world.expect(0, "replace c");
}

#[test]
fn an_agent_that_may_still_serve_is_not_taken_for_down() {
    let mut world = World::new();
    (0..4).for_each(|number| world.set_disk(number, DiskState::Away));
    world.expect(0, "does not reach the disks of b");
    let mut world = World::new();
    world.set_disk(0, DiskState::Filling);
    (world.agents[1].is_ready, world.agents[1].is_settled) = (false, false);
    world.expect(0, "being rebuilt");
    world.set_disk(0, DiskState::Ok);
    world.expect(0, "repair b");
}
