//! Stretch mode. The nodes 1 to 4 are in zone `a`, and the nodes 5 to 7 in zone `b`.

use extents::Placement;
use extents::memory::MemoryStore;
use namespace::SlotState::{Absent, In};
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobState, NodeIntent, NodeState, NodeUpdate};
use status::stretch::{Stretch, StretchChange, StretchReport};

use super::super::{MINUTE, Nodes, SECOND, id};
use super::groups::{cluster, options_of, used};
use super::placed::{Volume, count};
use super::upkeep::move_disk;
use crate::records::uuid;

const ZONE_A: [u8; 4] = [10, 20, 30, 40];

fn on(second_zone: &str) -> AdminRequest {
    let stretch = Stretch { zones: ["a".into(), second_zone.into()], witness_zone: "c".into() };
    AdminRequest::Stretch { change: Some(StretchChange::On(stretch)) }
}

fn set(redundancy: &str) -> AdminRequest {
    AdminRequest::SetRedundancy { volume: "v".into(), redundancy: redundancy.into() }
}

impl Nodes {
    /// Raises the feature level, and gives the nodes their zones.
    async fn set_zones(&self) {
        self.driver.raise_level(2).await.expect("raised");
        for disk in self.disks.keys() {
            self.update(disk / 10, None, Some(if *disk < 50 { "a" } else { "b" })).await;
        }
    }

    async fn stretch(&self) {
        self.set_zones().await;
        let answer = self.ask(on("b")).await;
        assert!(matches!(answer, AdminAnswer::Stretch { report: Some(_) }), "{answer:?}");
    }

    fn stretch_report(&self) -> StretchReport {
        *self.driver.stretch_report().expect("stretch mode")
    }

    async fn refusal(&self, request: AdminRequest) -> String {
        match self.ask(request).await {
            AdminAnswer::Refused { why, .. } => why,
            answer => panic!("not refused: {answer:?}"),
        }
    }

    /// Lets the timeouts of absent disks pass, and plans once more.
    async fn outlast_timeouts(&self) {
        self.pass(6 * SECOND).await;
        self.clock.advance(11 * MINUTE);
        self.run(2 * SECOND).await;
    }

    /// Whether each group has two slots in each zone.
    fn is_divided(&self) -> bool {
        let in_a = |slots: &Vec<(u8, _)>| slots.iter().filter(|(disk, _)| *disk < 50).count();
        self.groups().iter().all(|slots| slots.len() == 4 && in_a(slots) == 2)
    }
}

#[tokio::test]
async fn existing_copies_are_divided_between_the_data_centers() {
    let (mut nodes, mount, rows) = Nodes::with_files(4, &ZONE_A, 5).await;
    for disk in [50, 60] {
        nodes.add(disk, 64 << 20).await;
    }
    nodes.stretch().await;
    assert!(nodes.stretch_report().misplaced_groups > 0);
    nodes.run(25 * SECOND).await;
    assert_eq!((nodes.stretch_report().misplaced_groups, nodes.disks[&50].fragments()), (0, rows.len()));
    nodes.assert_intact(&mount, &rows, 4).await;
}

#[tokio::test]
async fn one_data_center_takes_writes_and_does_not_rebuild_the_other() {
    let nodes = Nodes::new(1, &[10, 20, 30, 40, 50, 60]).await;
    nodes.stretch().await;
    nodes.run(3 * SECOND).await;
    let mount = nodes.mount().await;
    mount.extents.follow(&types::VolumeOptions::with_copies(Some(4)));
    assert_eq!(nodes.driver.redundancy_of(nodes.cluster.volume), Some(types::Redundancy::copies(4)));

    nodes.driver.left_all(&[id(50), id(60)]);
    nodes.outlast_timeouts().await;
    let row = mount.seal().await;
    mount.file("alone", &row).await;
    assert!(nodes.is_divided(), "{:?}", nodes.groups());
    assert!(nodes.state(50).iter().all(|state| *state == Absent));
    assert_eq!(nodes.stretch_report().zones.map(|zone| zone.is_behind), [false, true]);
    assert_eq!(nodes.driver.zone_further_behind().as_deref(), Some("b"));

    // The sides change before the second one has caught up. Only the groups that lack nothing there may go on.
    nodes.driver.left_all(&ZONE_A.map(id));
    nodes.arrive(50).await;
    nodes.arrive(60).await;
    nodes.outlast_timeouts().await;
    let group = nodes.driver.group(row.group).expect("its group");
    assert!(
        group.slots.iter().all(|slot| (slot.state == In) == (slot.disk.0[0] < 50)) && !group.is_reachable()
    );
    assert_eq!(nodes.stretch_report().zones.map(|zone| zone.is_behind), [true, true]);

    nodes.arrive_all().await;
    nodes.run(3 * SECOND).await;
    assert!(nodes.is_whole() && nodes.is_divided());
    nodes.assert_intact(&mount, &[row], 4).await;
}

#[tokio::test]
async fn a_data_center_that_cannot_write_alone_is_behind_and_does_not_give_up_the_other() {
    let (nodes, mount, rows) = Nodes::with_files(4, &[10, 20, 50, 60], 1).await;
    nodes.stretch().await;
    assert_eq!(nodes.driver.zone_further_behind(), None);
    for lost in [vec![id(20)], vec![id(50), id(60)]] {
        nodes.driver.left_all(&lost);
        nodes.outlast_timeouts().await;
        assert_eq!(nodes.driver.zone_further_behind().as_deref(), Some("a"));
        let zones = nodes.stretch_report().zones;
        assert_eq!(
            zones.map(|zone| (zone.cannot_write_alone, zone.is_behind)),
            [(true, false), (false, false)]
        );
    }
    // With its second node, it goes on without the other data center.
    nodes.arrive(20).await;
    nodes.run(3 * SECOND).await;
    assert_eq!(nodes.driver.zone_further_behind().as_deref(), Some("b"));
    nodes.arrive_all().await;
    nodes.run(3 * SECOND).await;
    nodes.assert_intact(&mount, &rows, 4).await;
}

#[tokio::test]
async fn a_disk_that_cannot_grow_is_full_only_without_free_blocks() {
    for (free, is_full) in [(16 << 20, false), (2 << 20, true)] {
        let (mut nodes, _, _) = Nodes::with_files(3, &[10, 50, 60], 1).await;
        nodes.disks.insert(20, MemoryStore::growing(free, 64 << 20).into());
        nodes.arrive(20).await;
        nodes.stretch().await;
        let unable = || nodes.stretch_report().zones.map(|zone| zone.cannot_write_alone);
        assert_eq!(unable(), [false, false]);
        nodes.disks[&20].set_shortfall(5);
        assert_eq!((unable(), nodes.driver.usable_space().shortfall), ([is_full, false], 5));
    }
}

#[tokio::test]
async fn a_redundancy_without_groups_is_refused_while_a_data_center_is_away() {
    let (nodes, _, _) = Nodes::with_files(4, &[10, 20, 50, 60], 1).await;
    nodes.stretch().await;
    let create =
        |copies| nodes.driver.check_new_volume(&types::VolumeOptions::with_copies(Some(copies)), false);
    assert_eq!(create(2), Ok(()));
    nodes.driver.left_all(&[id(50), id(60)]);
    nodes.outlast_timeouts().await;
    assert!(nodes.refusal(set("replica:2")).await.contains("until both data centers"));
    assert_eq!([1, 2, 4].map(|copies| create(copies).is_ok()), [true, false, true]);

    nodes.ask(AdminRequest::Stretch { change: Some(StretchChange::Off) }).await;
    assert!(matches!(nodes.ask(set("replica:2")).await, AdminAnswer::Job(_)));
}

#[tokio::test]
async fn a_lost_node_is_rebuilt_in_its_data_center_until_stretch_mode_is_off() {
    let (mut nodes, _, _) = Nodes::with_files(4, &[10, 20, 50, 60], 3).await;
    nodes.stretch().await;
    // The second one has no zone.
    for disk in [30, 90] {
        nodes.add(disk, 64 << 20).await;
    }
    nodes.update(3, None, Some("a")).await;
    nodes.destroy(60);
    nodes.outlast_timeouts().await;
    assert!(nodes.is_divided() && !nodes.is_whole() && nodes.state(90).is_empty(), "{:?}", nodes.groups());
    assert_eq!(nodes.stretch_report().outside_nodes, ["node9"]);
    nodes.add(70, 64 << 20).await;
    nodes.update(7, None, Some("b")).await;
    nodes.run(3 * SECOND).await;
    assert!(nodes.is_divided() && nodes.is_whole(), "{:?}", nodes.groups());

    nodes.destroy(70);
    nodes.outlast_timeouts().await;
    assert!(!nodes.is_whole());
    let off = nodes.ask(AdminRequest::Stretch { change: Some(StretchChange::Off) }).await;
    assert_eq!(off, AdminAnswer::Stretch { report: None });
    nodes.run(3 * SECOND).await;
    assert!(nodes.is_whole() && nodes.driver.groups().iter().all(|group| group.min_present() == 3));
}

#[tokio::test]
async fn what_cannot_be_divided_is_refused() {
    let (mut nodes, _, _) = Nodes::with_files(2, &[10, 20, 50], 0).await;
    assert!(nodes.refusal(on("b")).await.contains("cannot turn on stretch mode yet"));
    nodes.set_zones().await;
    assert!(nodes.refusal(on("x")).await.contains("no storage node is in zone \"x\" (their zones: a, b)"));
    assert!(nodes.refusal(on("c")).await.contains("three different zones"));
    assert!(nodes.refusal(on("b")).await.contains("zone b has 1 storage node"));
    nodes.add(60, 64 << 20).await;
    nodes.set_zones().await;
    nodes.add(30, 64 << 20).await;
    assert!(nodes.refusal(on("b")).await.contains("neither data center (node3)"));
    nodes.set_zones().await;
    assert_eq!(nodes.job(set("ec:2+1"), 20 * SECOND).await.state, JobState::Done);
    assert!(nodes.refusal(on("b")).await.contains("erasure codes, which some volumes use (v)"));
    assert_eq!(nodes.driver.stretch(), None);

    assert_eq!(nodes.job(set("replica:2"), 20 * SECOND).await.state, JobState::Done);
    nodes.stretch().await;
    assert_eq!(nodes.stretch_report().volumes_with_fewer_copies, 1);
    assert!(nodes.refusal(set("ec:2+2")).await.contains("does not support erasure codes"));
    assert!(nodes.refusal(set("replica:6")).await.contains("they have 3 and 2 storage nodes"));
}

#[tokio::test]
async fn the_default_redundancy_fits_the_data_center_that_is_left() {
    let (nodes, _, _) = Nodes::with_files(4, &[10, 20, 50, 60], 1).await;
    nodes.stretch().await;
    nodes.destroy(50);
    nodes.destroy(60);
    nodes.outlast_timeouts().await;
    nodes.ask(AdminRequest::Stretch { change: Some(StretchChange::Off) }).await;
    assert_eq!(nodes.driver.placeable_copies(3), 3, "the nodes may return");
    for node in [5, 6] {
        nodes.update(node, Some(NodeIntent::Remove), None).await;
    }
    assert_eq!(nodes.driver.placeable_copies(3), 2);
}

#[tokio::test]
async fn one_data_center_at_a_time_is_drained_as_a_whole_and_copies_nothing() {
    let (nodes, mount, mut rows) = Nodes::with_files(4, &[10, 20, 50, 60], 3).await;
    nodes.stretch().await;
    assert_eq!(nodes.update(1, Some(NodeIntent::Drain), None).await, (NodeState::Drained, None));
    let (state, warning) = nodes.update(2, Some(NodeIntent::Drain), None).await;
    assert!(state == NodeState::Drained && warning.is_some_and(|why| why.contains("all of zone a")));
    for node in [5, 6] {
        let (state, why) = nodes.update(node, Some(NodeIntent::Drain), None).await;
        assert!(state == NodeState::Draining && why.is_some_and(|why| why.contains("node1 is drained")));
    }

    nodes.driver.left_all(&[id(10), id(20)]);
    nodes.outlast_timeouts().await;
    rows.push(mount.seal().await);
    mount.file("alone", &rows[3]).await;
    for node in [1, 2] {
        nodes.update(node, Some(NodeIntent::Stay), None).await;
    }
    nodes.arrive_all().await;
    assert_eq!(nodes.drain(5).await, NodeState::Draining, "the first data center lacks a file");
    nodes.run(3 * SECOND).await;
    assert_eq!([nodes.drain(5).await, nodes.drain(6).await], [NodeState::Drained; 2]);
    nodes.assert_intact(&mount, &rows, 4).await;
}

#[tokio::test]
async fn a_data_center_is_not_drained_while_the_other_lacks_a_node() {
    let (nodes, _, _) = Nodes::with_files(4, &[10, 20, 50, 60], 1).await;
    nodes.stretch().await;
    nodes.driver.left(id(60));
    nodes.pass(6 * SECOND).await;
    nodes.drain(1).await;
    let (state, why) = nodes.update(2, Some(NodeIntent::Drain), None).await;
    assert!(state == NodeState::Draining && why.is_some_and(|why| why.contains("node6")));
    assert_eq!(nodes.drain(1).await, NodeState::Draining);
}

#[tokio::test]
async fn a_volume_with_one_copy_stays_on_a_renamed_node_that_has_no_zone_yet() {
    let nodes = cluster(&[10, 20, 50, 60]).await;
    nodes.stretch().await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:1 node=node1", 4).await;
    move_disk(&nodes, 10, "node9").await;
    nodes.ask(AdminRequest::Rebalance).await;
    for zone in [None, Some("a")] {
        nodes.update(9, None, zone).await;
        nodes.run(15 * SECOND).await;
        assert_eq!(options_of(&nodes, volume.id).await.node(), Some("node9"));
        assert_eq!((used(&nodes), count(&nodes, JobKind::Placement)), (vec![10], 0));
    }
}

#[tokio::test]
async fn the_drained_disk_of_the_witness_is_forgotten_and_its_zone_is_not() {
    let (mut nodes, _, _) = Nodes::with_files(4, &[10, 20, 50, 60], 1).await;
    nodes.add(90, 64 << 20).await;
    nodes.stretch().await;
    nodes.update(9, None, Some("c")).await;
    nodes.job(AdminRequest::DrainDisk { disk: uuid(id(90)) }, 5 * SECOND).await;
    let is_listed = |nodes: &Nodes| nodes.driver.report().nodes.iter().any(|node| node.name == "node9");
    nodes.destroy(90);
    nodes.run(6 * SECOND).await;
    assert!(is_listed(&nodes));
    nodes.outlast_timeouts().await;
    assert_eq!((is_listed(&nodes), nodes.driver.zone_of("node9").as_str()), (false, "c"));
}

#[tokio::test]
async fn a_node_keeps_the_zone_that_it_was_given_before_its_disks_arrived() {
    let (mut nodes, _, _) = Nodes::with_files(4, &[10, 20, 50, 60], 1).await;
    nodes.stretch().await;
    let update = NodeUpdate { name: "node3".into(), zone: Some("a".into()), intent: None };
    nodes.ask(AdminRequest::UpdateNodes { nodes: vec![update] }).await;
    nodes.add(30, 64 << 20).await;
    nodes.run(2 * SECOND).await;
    let node = nodes.driver.report().nodes.into_iter().find(|node| node.name == "node3");
    assert_eq!(node.expect("the node is listed").zone, "a");
}

#[tokio::test]
async fn a_node_whose_disks_were_forgotten_returns_into_its_zone() {
    let (mut nodes, _, _) = Nodes::with_files(4, &[10, 20, 30, 50, 60], 1).await;
    nodes.stretch().await;
    let zone = |nodes: &Nodes| {
        nodes.driver.report().nodes.into_iter().find(|node| node.name == "node3").map(|node| node.zone)
    };
    nodes.destroy(30);
    nodes.outlast_timeouts().await;
    nodes.run(20 * SECOND).await;
    assert_eq!(zone(&nodes), None);
    nodes.add(30, 64 << 20).await;
    nodes.run(2 * SECOND).await;
    assert_eq!(zone(&nodes).as_deref(), Some("a"));
}
