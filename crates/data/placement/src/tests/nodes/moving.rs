//! Feature level 1: data moves off disks and nodes, and second faults have a way out.

mod policies;

mod damage;
mod full;
mod giving_up;
mod groups;
mod growth;
mod marks;
mod placed;
mod readability;
mod restore;
mod stretch;
mod tiers;
mod uncommitted;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use extents::memory::MemoryStore;
use namespace::ExtentRow;
use status::admin::{
    AdminAnswer, AdminCall, AdminRequest, JobReport, JobState, NodeIntent, NodeState, NodeUpdate,
};
use store::FragmentStore;

use super::{LEN, MINUTE, Mount, Nodes, SECOND, id};
use crate::audit::Audit;
use crate::jobs::{Jobs, JobsStep};
use crate::records::uuid;
use crate::recovery::Recovery;
use crate::{BackfillStep, StrayFragments, Sweep, copies};

impl Nodes {
    /// A cluster at level 1 with files `f0` and so on, of one extent each.
    async fn with_files(copies: usize, disks: &[u8], files: usize) -> (Nodes, Mount, Vec<ExtentRow>) {
        let nodes = Nodes::new(copies, disks).await;
        nodes.driver.raise_level(1).await.expect("raised");
        let (mount, mut rows) = (nodes.mount().await, Vec::new());
        for n in 0..files {
            rows.push(mount.seal().await);
            mount.file(&format!("f{n}"), &rows[n]).await;
        }
        nodes.run(SECOND).await;
        (nodes, mount, rows)
    }

    async fn add(&mut self, disk: u8, bytes: u64) {
        self.disks.insert(disk, Arc::new(MemoryStore::new(bytes)));
        self.arrive(disk).await;
    }

    /// Runs all tasks, each until it has nothing to do, once per second.
    async fn run(&self, time: Duration) {
        let driver = || Arc::clone(&self.driver);
        let (mut jobs, mut recovery) =
            (Jobs::new(driver(), Arc::default()), Recovery::new(driver(), Arc::default()));
        let (mut strays, mut audit) = (StrayFragments::new(driver(), Arc::default()), Audit::new(driver()));
        for _ in 0..time.as_secs() {
            self.driver.measure().await;
            self.pass(SECOND).await;
            let mut fill = self.filler();
            while fill.step().await.is_ok_and(|step| step != BackfillStep::Nothing) {}
            while !audit.step().await.expect("audited") {}
            strays.round().await.expect("cleaned");
            self.driver.measure().await;
            while jobs.step().await.expect("a step") == JobsStep::More {}
            recovery.step().await.expect("recovered");
        }
        Sweep::new(driver(), Arc::default()).round().await.expect("swept");
    }

    async fn ask(&self, request: AdminRequest) -> AdminAnswer {
        self.driver.admin(AdminCall { by: "test".into(), request }).await
    }

    /// Starts a job and returns it as it is after `time`.
    async fn job(&self, request: AdminRequest, time: Duration) -> JobReport {
        let answer = self.ask(request).await;
        let AdminAnswer::Job(job) = answer else { panic!("no job: {answer:?}") };
        self.run(time).await;
        self.driver.records().jobs[&job.id].report.clone()
    }

    async fn update(
        &self,
        node: u8,
        intent: Option<NodeIntent>,
        zone: Option<&str>,
    ) -> (NodeState, Option<String>) {
        let name = format!("node{node}");
        let update = NodeUpdate { name: name.clone(), zone: zone.map(str::to_owned), intent };
        let AdminAnswer::Nodes { nodes } = self.ask(AdminRequest::UpdateNodes { nodes: vec![update] }).await
        else {
            panic!("no nodes")
        };
        nodes
            .into_iter()
            .find(|node| node.name == name)
            .map(|node| (node.state, node.message))
            .expect("the node")
    }

    async fn drain(&self, node: u8) -> NodeState {
        self.update(node, Some(NodeIntent::Drain), None).await.0
    }

    fn destroy(&self, disk: u8) {
        self.disks[&disk].set_broken(true);
        self.driver.left(id(disk));
    }

    /// Asserts that every extent can be read, and has exactly this many copies on distinct nodes.
    async fn assert_intact(&self, mount: &Mount, rows: &[ExtentRow], copies: usize) {
        let now =
            copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await.expect("rows");
        assert_eq!(now.len(), rows.len());
        for row in now.values() {
            assert_eq!(crate::verify::extent(&self.driver.snapshot(), row).await, []);
            assert_eq!(mount.extents.read(row, 0..LEN as u32).await, Ok(vec![7; LEN]));
            let group = self.driver.group(row.group).expect("its group");
            assert_eq!(
                group.slots.iter().map(|slot| slot.disk.0[0] / 10).collect::<BTreeSet<_>>().len(),
                copies
            );
        }
        let stored: usize =
            self.disks.values().filter(|disk| !disk.has_failed()).map(|disk| disk.fragments()).sum();
        assert_eq!(stored, rows.len() * copies, "nothing is left behind");
    }
}

#[tokio::test]
async fn a_disk_is_removed_only_when_its_data_has_somewhere_to_go() {
    for copies in [1, 2] {
        let (mut nodes, mount, rows) = Nodes::with_files(copies, &[10, 20][..copies], 20).await;
        let remove = AdminRequest::RemoveDisk { disk: uuid(id(10)) };
        let job = nodes.job(remove.clone(), 3 * SECOND).await;
        assert!(job.state == JobState::Running && job.message.is_some_and(|why| why.contains("add a disk")));
        nodes.add(30, 64 << 20).await;
        nodes.restart(copies).await;
        nodes.arrive_all().await;
        assert_eq!(nodes.job(remove, 5 * SECOND).await.state, JobState::Done, "a new leader resumes the job");
        assert_eq!((nodes.disks[&10].fragments(), nodes.state(10)), (0, vec![]));
        let mount = Mount {
            extents: extents::Extents::new(
                nodes.cluster.volume,
                types::SessionId(99),
                1,
                nodes.driver.clone(),
                None,
            ),
            ..mount
        };
        nodes.assert_intact(&mount, &rows, copies).await;
    }
}

#[tokio::test]
async fn a_slot_that_fits_on_no_disk_is_spread_over_several() {
    let (mut nodes, mount, rows) = Nodes::with_files(1, &[10], 40).await;
    for disk in [20, 30, 40] {
        nodes.add(disk, 300 << 10).await;
    }
    let job = nodes.job(AdminRequest::DrainDisk { disk: uuid(id(10)) }, 5 * SECOND).await;
    assert_eq!((job.state, nodes.disks[&10].fragments()), (JobState::Done, 0), "{job:?}");
    nodes.assert_intact(&mount, &rows, 1).await;
}

#[tokio::test]
async fn one_node_is_drained_at_a_time_and_a_reboot_copies_nothing() {
    let (nodes, ..) = Nodes::with_files(3, &[10, 20, 30], 5).await;
    assert_eq!(nodes.drain(1).await, NodeState::Drained);
    let (state, why) = nodes.update(2, Some(NodeIntent::Drain), None).await;
    assert!(state == NodeState::Draining && why.is_some_and(|why| why.contains("node1")));
    nodes.driver.left(id(10));
    nodes.run(10 * SECOND).await;
    nodes.update(1, Some(NodeIntent::Stay), None).await;
    assert_eq!(nodes.drain(2).await, NodeState::Draining, "the first node is not back yet");
    nodes.arrive(10).await;
    nodes.run(2 * SECOND).await;
    assert_eq!((nodes.drain(2).await, nodes.groups().len()), (NodeState::Drained, 1));
}

#[tokio::test]
async fn a_node_is_undrained_while_only_its_record_is_left() {
    let (nodes, _, _) = Nodes::with_files(2, &[10, 20], 1).await;
    nodes.driver.set_node_state("node9", NodeState::Drained, None).await.expect("recorded");
    let update = NodeUpdate { name: "node9".into(), zone: None, intent: Some(NodeIntent::Stay) };
    nodes.ask(AdminRequest::UpdateNodes { nodes: vec![update] }).await;
    let state = nodes.driver.records().nodes.get("node9").map(|record| record.state);
    assert_eq!(state, Some(NodeState::Active));
}

#[tokio::test]
async fn all_nodes_can_be_drained_at_once_and_destroyed() {
    for copies in [1, 2, 3] {
        let (mut nodes, mount, rows) = Nodes::with_files(copies, &[10, 20, 30], 12).await;
        for disk in [40, 50, 60] {
            nodes.add(disk, 64 << 20).await;
        }
        for node in 1..=3 {
            nodes.drain(node).await;
        }
        nodes.run(10 * SECOND).await;
        for node in 1..=3 {
            assert_eq!(nodes.drain(node).await, NodeState::Drained, "{copies} copies");
        }
        for node in 1..=3 {
            nodes.destroy(node * 10);
            nodes.update(node, Some(NodeIntent::Remove), None).await;
        }
        nodes.run(5 * SECOND).await;
        nodes.assert_intact(&mount, &rows, copies).await;
        assert_eq!(nodes.driver.report().nodes.len(), 3, "removed nodes are forgotten");
    }
}

#[tokio::test]
async fn the_number_of_copies_changes_and_unused_groups_go() {
    let (nodes, mount, rows) = Nodes::with_files(2, &[10, 20, 30], 20).await;
    let set = |copies: u8| AdminRequest::SetRedundancy {
        volume: "v".into(),
        redundancy: format!("replica:{copies}"),
    };
    assert!(matches!(nodes.ask(set(4)).await, AdminAnswer::Refused { .. }));
    for (copies, groups) in [(3, 1), (2, 3)] {
        let job = nodes.job(set(copies), 16 * SECOND).await;
        assert_eq!(
            (job.state, job.done_bytes, nodes.groups().len()),
            (JobState::Done, 20 * LEN as u64, groups)
        );
        nodes.assert_intact(&mount, &rows, usize::from(copies)).await;
    }
}

#[tokio::test]
async fn a_rebuild_whose_source_dies_is_finished_from_the_disk_that_returns() {
    let (mut nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 20).await;
    nodes.add(30, 64 << 20).await;
    nodes.driver.left(id(10));
    nodes.pass(10 * MINUTE + SECOND).await;
    assert_eq!((nodes.state(10), nodes.disks[&30].fragments()), (vec![], 0));
    nodes.destroy(20);
    nodes.arrive(10).await;
    nodes.run(35 * SECOND).await;
    assert_eq!(
        nodes.ask(AdminRequest::FailDisk { disk: uuid(id(20)), accept_data_loss: false }).await,
        AdminAnswer::Done
    );
    nodes.run(5 * SECOND).await;
    nodes.assert_intact(&mount, &rows, 2).await;
}

#[tokio::test]
async fn a_disk_that_returns_from_an_older_image_is_filled_again() {
    let (mut nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 20).await;
    let group = nodes.driver.snapshot()[0].clone();
    let newer = rows[10..].iter().map(|row| group.fragment(row.id, row.layout, 0));
    nodes.disks[&10].delete(newer.collect()).await.expect("deleted");
    nodes.driver.restarted(id(10));
    assert_eq!(nodes.drain(2).await, NodeState::Draining);
    nodes.run(2 * SECOND).await;
    nodes.assert_intact(&mount, &rows, 2).await;
    assert_eq!(nodes.drain(2).await, NodeState::Drained);
    // The timeout of an absent disk does not start again with a new leader.
    nodes.add(30, 64 << 20).await;
    nodes.driver.left(id(20));
    nodes.pass(8 * MINUTE).await;
    nodes.restart(2).await;
    for disk in [10, 30] {
        nodes.arrive(disk).await;
    }
    nodes.pass(2 * MINUTE + SECOND).await;
    assert_eq!(nodes.state(20), []);
}

#[tokio::test]
async fn a_new_leader_puts_no_second_copy_on_a_node_that_has_not_reported_yet() {
    let mut nodes = Nodes::new(3, &[10, 11, 20, 21, 30]).await;
    nodes.driver.retire(id(30)).await.expect("retired");
    let before = nodes.groups();
    nodes.restart(3).await;
    for disk in [20, 11, 10, 21] {
        nodes.arrive(disk).await;
        nodes.pass(SECOND).await;
    }
    assert_eq!(nodes.groups(), before);
}

#[tokio::test]
async fn copies_move_into_other_zones() {
    let (mut nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 20).await;
    nodes.add(30, 64 << 20).await;
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        nodes.update(node, None, Some(zone)).await;
    }
    assert_eq!(nodes.driver.report().survives_zone_loss, Some(false));
    nodes.run(20 * SECOND).await;
    assert_eq!((nodes.driver.report().survives_zone_loss, nodes.disks[&30].fragments()), (Some(true), 20));
    nodes.assert_intact(&mount, &rows, 2).await;
}

#[tokio::test]
async fn full_disks_are_rebalanced_onto_new_ones() {
    let (mut nodes, mount, mut rows) = Nodes::with_files(2, &[], 0).await;
    for disk in [10, 20] {
        nodes.add(disk, 2 << 20).await;
    }
    for n in 0..100 {
        rows.push(mount.seal().await);
        mount.file(&format!("f{n}"), &rows[n]).await;
    }
    for (disk, bytes) in [(30, 2 << 20), (40, 4 << 20)] {
        nodes.add(disk, bytes).await;
    }
    nodes.run(40 * SECOND).await;
    let percent: Vec<u64> =
        nodes.disks.values().map(|disk| 100 - disk.space().free * 100 / disk.space().total).collect();
    assert!(percent.iter().all(|a| percent.iter().all(|b| a.abs_diff(*b) <= 6)), "{percent:?}");
    assert_eq!(nodes.driver.report().jobs, []);
    nodes.assert_intact(&mount, &rows, 2).await;
}
