//! Placement through upkeep: reboots, replaced and renamed nodes, a failed SSD, and clones into another class.

use std::collections::BTreeSet;
use std::sync::Arc;

use namespace::{Command, Reply, SnapshotChange, SnapshotId, Unplaceable};
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobState, NodeIntent, NodeState};
use status::location::DataLocation;
use status::modify::ModifyVolume;
use store::FragmentStore;
use types::DeviceClass::{Hdd, Ssd};
use types::{DeviceClass, VolumeId, VolumeOptions};

use super::super::{MINUTE, Nodes, SECOND, id};
use super::groups::{add, cluster, create, options_of, purge, used, words};
use super::placed::{Volume, checked, count, modify};
use crate::records::uuid;

const STRICT: &str = "redundancy=replica:1 locality=strict node=node1";

/// Three volumes with one copy, on the nodes 1 to 3.
async fn members(nodes: &Nodes) -> Vec<Volume> {
    let mut members = Vec::new();
    for (node, name) in (1..).zip(["a", "b", "c"]) {
        members.push(Volume::new(nodes, name, &format!("redundancy=replica:1 node=node{node}"), 6).await);
    }
    members
}

/// The nodes that have data of each volume.
async fn places(nodes: &Nodes, volumes: &[Volume]) -> Vec<String> {
    let mut places = Vec::new();
    for volume in volumes {
        let groups = volume.groups(nodes).await;
        let names =
            BTreeSet::from_iter(groups.iter().flat_map(|group| &group.place.nodes).map(|node| &**node));
        places.push(Vec::from_iter(names).join("+"));
    }
    places
}

fn records(nodes: &Nodes) -> usize {
    nodes.driver.records_under::<serde_json::Value>("homes/").len()
}

async fn empty(nodes: &Nodes, node: u8) {
    nodes.drain(node).await;
    nodes.run(5 * SECOND).await;
    assert_eq!(nodes.drain(node).await, NodeState::Drained);
}

async fn undrain(nodes: &Nodes, node: u8) {
    nodes.update(node, Some(NodeIntent::Stay), None).await;
}

/// Puts a disk into another node.
pub(super) async fn move_disk(nodes: &Nodes, disk: u8, node: &str) {
    nodes.driver.left(id(disk));
    let store = Arc::clone(&nodes.disks[&disk]) as Arc<dyn FragmentStore>;
    nodes.driver.arrived(id(disk), node, store).await.expect("it is used");
}

#[tokio::test]
async fn one_copy_volumes_return_after_rolling_reboots_under_changing_leaders() {
    let mut nodes = cluster(&[10, 20, 30]).await;
    let members = members(&nodes).await;
    for node in 1..=3 {
        empty(&nodes, node).await;
        assert!(records(&nodes) > 0 && !used(&nodes).contains(&(node * 10)));
        nodes.restart(1).await;
        nodes.arrive_all().await;
        undrain(&nodes, node).await;
    }
    nodes.run(20 * SECOND).await;
    assert_eq!(places(&nodes, &members).await, ["node1", "node2", "node3"]);
    assert_eq!(records(&nodes), 0);
}

#[tokio::test]
async fn a_drained_volume_is_copied_once_and_to_a_node_of_its_own() {
    let mut nodes = cluster(&[10, 20, 30]).await;
    let members = members(&nodes).await;
    // The spare node will be fuller than the others.
    add(&mut nodes, 40, 2 << 20).await;
    empty(&nodes, 1).await;
    nodes.run(15 * SECOND).await;
    assert_eq!(places(&nodes, &members).await, ["node4", "node2", "node3"]);
    assert_eq!(options_of(&nodes, members[0].id).await.node(), Some("node4"));
    assert_eq!(count(&nodes, JobKind::Placement), 0);

    assert_eq!(nodes.ask(modify(None, "node=node4")).await, AdminAnswer::Done);
    undrain(&nodes, 1).await;
    nodes.run(15 * SECOND).await;
    assert_eq!(places(&nodes, &members).await[0], "node4", "the administrator has chosen that node");
}

#[tokio::test]
async fn a_volume_whose_node_is_forgotten_takes_that_node_again_or_its_replacement() {
    for (disk, node) in [(10, "node1"), (40, "node4")] {
        let mut nodes = cluster(&[10, 20, 30]).await;
        let members = members(&nodes).await;
        empty(&nodes, 1).await;
        nodes.driver.left(id(10));
        nodes.clock.advance(11 * MINUTE);
        nodes.run(3 * SECOND).await;
        assert_eq!(nodes.driver.view().find_node("node1"), None);
        assert!(explanation(&nodes, members[0].id).await.contains("node1 is gone, and it shares node"));
        add(&mut nodes, disk, 64 << 20).await;
        nodes.run(20 * SECOND).await;
        assert_eq!(places(&nodes, &members).await, [node, "node2", "node3"]);
        assert_eq!(records(&nodes), 0);
    }
}

#[tokio::test]
async fn volumes_follow_a_renamed_node_without_a_copy() {
    let nodes = cluster(&[10, 20]).await;
    let mut volumes = Vec::new();
    for (name, options, files) in
        [("a", STRICT, 4), ("b", STRICT, 0), ("c", "redundancy=replica:1 node=node1", 4)]
    {
        volumes.push(Volume::new(&nodes, name, options, files).await);
    }
    move_disk(&nodes, 10, "node9").await;
    nodes.run(3 * SECOND).await;
    for volume in &mut volumes {
        let (options, files) = (options_of(&nodes, volume.id).await, volume.rows.len());
        assert_eq!(options.node(), Some("node9"));
        volume.mount.extents.follow(&options);
        volume.write(files..files + 1).await;
    }
    assert_eq!((used(&nodes), count(&nodes, JobKind::Placement), records(&nodes)), (vec![10], 0, 0));
}

#[tokio::test]
async fn strict_data_returns_to_a_node_that_has_kept_a_disk() {
    let nodes = cluster(&[10, 11, 20]).await;
    let volume = Volume::new(&nodes, "a", STRICT, 20).await;
    assert_eq!(used(&nodes), [10, 11]);
    move_disk(&nodes, 11, "node2").await;
    nodes.run(3 * SECOND).await;
    assert!(volume.location(&nodes).await.remote_bytes > 0);
    nodes.run(15 * SECOND).await;
    assert_eq!((options_of(&nodes, volume.id).await.node(), used(&nodes)), (Some("node1"), vec![10]));
}

#[tokio::test]
async fn a_strict_volume_whose_node_has_no_disk_can_be_given_another() {
    let nodes = cluster(&[10, 20]).await;
    let volume = Volume::new(&nodes, "a", STRICT, 4).await;
    // As after a rename under an earlier release, which recorded nothing about it.
    let changes = vec![(VolumeOptions::NODE.into(), "old".into())];
    let rename = namespace::PlacementChange::SetOptions { volume: volume.id, changes };
    nodes.driver.change(rename).await.expect("set");
    nodes.run(2 * SECOND).await;
    assert!(matches!(nodes.ask(modify(None, "node=node7")).await, AdminAnswer::Refused { .. }));
    assert_eq!(nodes.job(modify(None, "node=node2"), 15 * SECOND).await.state, JobState::Done);
    assert_eq!(used(&nodes), [20]);
}

#[tokio::test]
async fn a_class_that_has_lost_a_disk_takes_new_volumes_and_keeps_the_other_copies() {
    let mut nodes = cluster(&[10, 11, 20, 21, 30, 31]).await;
    let options = "redundancy=replica:3 deviceClass=ssd";
    let mut old = Volume::new(&nodes, "a", options, 4).await;
    nodes.destroy(30);
    nodes.ask(AdminRequest::FailDisk { disk: uuid(id(30)), accept_data_loss: false }).await;
    nodes.run(3 * SECOND).await;
    old.write(4..20).await;
    let new = Volume::new(&nodes, "b", options, 20).await;
    assert_eq!([10, 11, 20, 21, 31].map(|disk| nodes.disks[&disk].fragments()), [40, 0, 40, 0, 40]);
    let unused = create(&nodes, "c", "redundancy=replica:4 deviceClass=ssd").await;
    assert_eq!(unused, Err(Some(Unplaceable::ClassTooSmall)));

    add(&mut nodes, 40, 64 << 20).await;
    assert!(new.location(&nodes).await.wrong_class_bytes > 0);
    nodes.run(15 * SECOND).await;
    assert_eq!(classes(&nodes, &new).await, [Some(Ssd); 20]);
}

async fn classes(nodes: &Nodes, volume: &Volume) -> Vec<Option<DeviceClass>> {
    volume.groups(nodes).await.into_iter().map(|group| group.place.class).collect()
}

/// Creates the clone `a` of a volume's first snapshot, as if the leader had changed right afterwards.
async fn clone_with(nodes: &Nodes, source: VolumeId, changes: &str) -> VolumeId {
    let mut options = options_of(nodes, source).await;
    words(changes).iter().for_each(|(name, value)| options.set(name, value).expect("a valid option"));
    let service = &nodes.cluster.service;
    service
        .run(Command::Snapshot(SnapshotChange::Create { name: "s".into(), volumes: vec![(source, true)] }));
    let source = SnapshotId { volume: source, number: 1 };
    let clone = SnapshotChange::Clone { source, name: "a".into(), limit: 1 << 30, options };
    let Reply::Volume(clone) = service.run(Command::Snapshot(clone)) else { panic!("no clone") };
    nodes.pass(SECOND).await;
    clone
}

async fn location(nodes: &Nodes, volume: VolumeId) -> DataLocation {
    checked(nodes).await.stored(volume).and_then(|stored| stored.location).expect("it was checked")
}

#[tokio::test]
async fn shared_data_is_on_the_faster_class_of_a_clone_while_that_exists() {
    let nodes = cluster(&[10, 11, 20, 21]).await;
    let mut image = Volume::new(&nodes, "image", "redundancy=replica:2 deviceClass=hdd", 4).await;
    let clone = clone_with(&nodes, image.id, "deviceClass=ssd").await;
    image.write(4..6).await;
    assert!(location(&nodes, clone).await.wrong_class_bytes > 0);
    nodes.run(15 * SECOND).await;
    let expected = [Ssd, Ssd, Ssd, Ssd, Hdd, Hdd].map(Some);
    assert_eq!(classes(&nodes, &image).await, expected, "only the shared data moves");
    for volume in [clone, image.id] {
        assert_eq!(location(&nodes, volume).await.wrong_class_bytes, 0);
    }
    assert!(explanation(&nodes, image.id).await.contains("shares with a clone is on ssd disks"));

    let widen = AdminRequest::ModifyVolume(ModifyVolume::new("image", words("spread=wide")));
    assert_eq!(nodes.job(widen, 15 * SECOND).await.state, JobState::Done);
    assert_eq!(classes(&nodes, &image).await, expected, "a job of the source leaves it there");

    purge(&nodes, clone);
    nodes.pass(SECOND).await;
    assert!(location(&nodes, image.id).await.wrong_class_bytes > 0);
    nodes.run(15 * SECOND).await;
    assert_eq!(classes(&nodes, &image).await, [Some(Hdd); 6]);
}

#[tokio::test]
async fn the_job_of_a_clone_ends_only_when_its_shared_data_has_moved() {
    let nodes = cluster(&[10, 11, 20, 21]).await;
    let image = Volume::new(&nodes, "image", "redundancy=replica:2 deviceClass=hdd", 4).await;
    clone_with(&nodes, image.id, "deviceClass=hdd").await;
    let job = nodes.job(modify(None, "deviceClass=ssd"), 12 * SECOND).await;
    assert!(job.state == JobState::Done && job.done_bytes > 0, "{job:?}");
    assert_eq!(used(&nodes), [10, 20]);
}

#[tokio::test]
async fn a_volume_follows_shared_mounts_only_while_they_are_on_one_node() {
    let nodes = cluster(&[10, 20, 30, 40]).await;
    nodes.driver.set_node_names(|number| Some(format!("node{number}")));
    let volume = Volume::new(&nodes, "a", "redundancy=replica:2 locality=preferred node=node1", 20).await;
    let service = &nodes.cluster.service;
    service.run(Command::CloseSession { volume: volume.id, session: volume.mount.session.info().session });
    let mut sessions = Vec::new();
    for node in [2, 3] {
        service.run(Command::RegisterNode { node, incarnation: 1 });
        let session = meta_client::SharedSession::open(nodes.cluster.service(), volume.id, node, 1).await;
        sessions.push(session.expect("a session"));
    }
    for (session, home) in sessions.iter().zip(["node1", "node3"]) {
        nodes.run(SECOND).await;
        nodes.clock.advance(6 * MINUTE);
        nodes.run(15 * SECOND).await;
        assert_eq!(options_of(&nodes, volume.id).await.node(), Some(home));
        assert!(volume.is_on(&nodes, home).await);
        service.run(Command::CloseSession { volume: volume.id, session: session.session().info().session });
    }
}

async fn explanation(nodes: &Nodes, volume: VolumeId) -> String {
    location(nodes, volume).await.obstacle.unwrap_or_default()
}

#[tokio::test]
async fn a_volume_returns_if_its_stored_size_fits_and_says_why_it_waits() {
    let nodes = cluster(&[10, 20, 30]).await;
    let members = members(&nodes).await;
    let volume = members[0].id;
    empty(&nodes, 1).await;
    nodes.run(2 * SECOND).await;
    assert!(explanation(&nodes, volume).await.ends_with("node1, and returns once that node is back in use"));

    // As with large snapshots.
    nodes.driver.hints().footprints.insert(volume, [(None, 60 << 20)].into());
    undrain(&nodes, 1).await;
    nodes.run(2 * SECOND).await;
    // As with compressed, shared or offloaded files.
    nodes.driver.schemes().used.insert(volume, 1 << 30);
    assert_eq!(count(&nodes, JobKind::Placement), 0);
    assert!(explanation(&nodes, volume).await.contains("its 60.0 MiB fit there"));
    // That check has measured it again.
    nodes.run(20 * SECOND).await;
    assert_eq!(places(&nodes, &members).await, ["node1", "node2", "node3"]);
    assert_eq!(explanation(&nodes, volume).await, "");
}

#[tokio::test]
async fn a_class_that_is_too_small_for_shared_data_is_refused_and_no_fault_of_the_source() {
    for class in ["hdd", "ssd"] {
        let nodes = cluster(&[10, 11, 21, 31]).await;
        let image = Volume::new(&nodes, "image", "redundancy=replica:3 deviceClass=hdd", 4).await;
        let clone = clone_with(&nodes, image.id, &format!("redundancy=replica:1 deviceClass={class}")).await;
        if class == "hdd" {
            for path in [None, Some("f0")] {
                let answer = nodes.ask(modify(path, "deviceClass=ssd")).await;
                let is_explained =
                    |why: &str| why.contains("of its source") && why.contains("replica:3 needs 3");
                assert!(
                    matches!(&answer, AdminAnswer::Refused { why, .. } if is_explained(why)),
                    "{answer:?}"
                );
            }
            continue;
        }
        checked(&nodes).await;
        nodes.run(70 * SECOND).await;
        let states = Vec::from_iter(nodes.driver.records().jobs.values().map(|job| job.report.state));
        assert!(states.contains(&JobState::Done) && !states.contains(&JobState::Failed), "{states:?}");
        assert_eq!(checked(&nodes).await.report().misplaced, ["a"]);
        assert!(explanation(&nodes, clone).await.contains("keeps the redundancy of its source"));
    }
}
