//! Redundancy that nobody chose grows with the cluster, and no other does.

use std::sync::Arc;
use std::time::Duration;

use namespace::{Command, Reply, SnapshotChange, SnapshotId, VolumeInfo};
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobState};
use status::growth::{Growth, SetGrowth};
use status::marks::NodeMark;
use types::{Feature, VolumeId, VolumeOptions};

use super::super::{MINUTE, Nodes, SECOND};
use super::full::{COPY, DISK};
use super::groups::{add, cluster, create, options_of, purge, used};
use super::marks::mark;
use super::placed::{Volume, count, modify};
use crate::growth::Grower;
use crate::records::job_key;

async fn growing_cluster(disks: &[u8]) -> Nodes {
    let nodes = cluster(disks).await;
    nodes.driver.raise_level(Feature::GrowingRedundancy.level()).await.expect("raised");
    nodes
}

async fn join(nodes: &mut Nodes, disks: &[u8]) {
    for disk in disks {
        add(nodes, *disk, 64 << 20).await;
    }
}

/// Runs only the task that starts jobs.
async fn look(nodes: &Nodes, grower: &mut Grower, time: Duration) {
    for _ in 0..time.as_secs() {
        nodes.driver.measure().await;
        nodes.pass(SECOND).await;
        grower.step().await.expect("a step");
    }
}

/// Lets the cluster start its jobs and finish them.
async fn settle(nodes: &Nodes) {
    let mut grower = Grower::new(Arc::clone(&nodes.driver));
    look(nodes, &mut grower, 20 * SECOND).await;
    nodes.run(20 * SECOND).await;
    look(nodes, &mut grower, SECOND).await;
}

async fn row(nodes: &Nodes, name: &str) -> VolumeInfo {
    nodes.driver.volume_by_name(name).await.expect("read").expect("the volume")
}

async fn copies(nodes: &Nodes, name: &str) -> Option<u8> {
    row(nodes, name).await.options.copies()
}

async fn growth(nodes: &Nodes, name: &str) -> Option<Growth> {
    nodes.driver.growth_of(&row(nodes, name).await)
}

async fn set_growth(nodes: &Nodes, name: &str, up_to: Option<u8>, created_at: u64) {
    let request = AdminRequest::SetGrowth(SetGrowth { volume: name.into(), up_to, created_at });
    assert_eq!(nodes.ask(request).await, AdminAnswer::Done);
}

#[tokio::test]
async fn copies_follow_the_nodes_up_to_three_through_changes_of_the_leader() {
    let mut nodes = growing_cluster(&[10, 11]).await;
    let volume = Volume::new(&nodes, "a", "", 8).await;
    assert_eq!(options_of(&nodes, volume.id).await.home(), Some("node1"));
    settle(&nodes).await;
    assert_eq!(copies(&nodes, "a").await, Some(1), "two disks are one node");

    join(&mut nodes, &[20]).await;
    settle(&nodes).await;
    nodes.assert_intact(&volume.mount, &volume.rows, 2).await;

    join(&mut nodes, &[30, 40]).await;
    nodes.restart(1).await;
    nodes.arrive_all().await;
    look(&nodes, &mut Grower::new(Arc::clone(&nodes.driver)), 20 * SECOND).await;
    nodes.restart(1).await;
    nodes.arrive_all().await;
    assert_eq!(growth(&nodes, "a").await, Some(Growth::Copying { from: "replica:2".into() }));
    settle(&nodes).await;
    assert!(volume.groups(&nodes).await.iter().all(|group| group.slots.len() == 3));
    assert_eq!((count(&nodes, JobKind::Redundancy), nodes.driver.choices().len()), (2, 0));

    create(&nodes, "b", "").await.expect("a volume");
    assert_eq!(copies(&nodes, "b").await, Some(3));
    [30, 40].into_iter().for_each(|disk| nodes.destroy(disk));
    settle(&nodes).await;
    assert_eq!(copies(&nodes, "a").await, Some(3), "it never falls");
}

#[tokio::test]
async fn a_chosen_redundancy_stays() {
    let mut nodes = growing_cluster(&[10]).await;
    for (name, options) in [("a", ""), ("named", "redundancy=replica:1"), ("pinned", ""), ("limited", "")] {
        create(&nodes, name, options).await.expect("a volume");
    }
    assert_eq!(nodes.ask(modify(None, "redundancy=replica:1")).await, AdminAnswer::Done);
    set_growth(&nodes, "pinned", None, 0).await;
    set_growth(&nodes, "limited", Some(2), 0).await;
    for name in ["a", "pinned"] {
        set_growth(&nodes, name, Some(3), 0).await;
    }
    join(&mut nodes, &[20, 30]).await;
    settle(&nodes).await;
    for (name, expected) in [("a", 1), ("named", 1), ("pinned", 1), ("limited", 2)] {
        assert_eq!(copies(&nodes, name).await, Some(expected), "{name}");
    }
    purge(&nodes, row(&nodes, "a").await.id);
    settle(&nodes).await;
    assert_eq!(nodes.driver.choices().len(), 2, "a record goes with its volume");
}

#[tokio::test]
async fn a_choice_takes_back_the_copies_that_are_being_added() {
    let mut nodes = growing_cluster(&[10]).await;
    let volume = Volume::new(&nodes, "a", "", 4).await;
    join(&mut nodes, &[20, 30]).await;
    look(&nodes, &mut Grower::new(Arc::clone(&nodes.driver)), 20 * SECOND).await;
    nodes.run(2 * SECOND).await;
    assert_eq!(used(&nodes), [10, 20, 30]);
    assert_eq!(nodes.job(modify(None, "redundancy=replica:1"), 20 * SECOND).await.state, JobState::Done);
    settle(&nodes).await;
    nodes.assert_intact(&volume.mount, &volume.rows, 1).await;
}

#[tokio::test]
async fn only_nodes_with_disks_of_the_class_count() {
    let mut nodes = growing_cluster(&[10]).await;
    create(&nodes, "a", "deviceClass=ssd").await.expect("a volume");
    join(&mut nodes, &[20, 31]).await;
    settle(&nodes).await;
    settle(&nodes).await;
    let automatic = Growth::Automatic { up_to: 3, obstacle: None };
    assert_eq!((copies(&nodes, "a").await, growth(&nodes, "a").await), (Some(2), Some(automatic)));
}

#[tokio::test]
async fn a_tainted_node_gets_a_copy_and_a_spot_node_does_not() {
    let mut nodes = growing_cluster(&[10]).await;
    let volume = Volume::new(&nodes, "a", "", 4).await;
    mark(&nodes, &[(2, NodeMark::Spot), (3, NodeMark::Tainted), (4, NodeMark::Spot)]).await;
    join(&mut nodes, &[20, 30, 40]).await;
    settle(&nodes).await;
    nodes.assert_intact(&volume.mount, &volume.rows, 2).await;
    assert_eq!(used(&nodes), [10, 30]);
}

#[tokio::test]
async fn a_cluster_that_is_too_full_adds_what_fits_and_says_why_and_tries_again() {
    let mut nodes = growing_cluster(&[]).await;
    add(&mut nodes, 10, DISK).await;
    let volume = Volume::new(&nodes, "a", "", 40).await;
    add(&mut nodes, 20, DISK).await;
    add(&mut nodes, 30, 20 * COPY).await;
    settle(&nodes).await;
    let mut grower = Grower::new(Arc::clone(&nodes.driver));
    look(&nodes, &mut grower, 20 * SECOND).await;
    let Some(Growth::Automatic { obstacle: Some(why), .. }) = growth(&nodes, "a").await else {
        panic!("no obstacle")
    };
    assert!(why.contains("add disks"), "{why}");
    nodes.assert_intact(&volume.mount, &volume.rows, 2).await;

    add(&mut nodes, 31, DISK).await;
    look(&nodes, &mut grower, MINUTE).await;
    nodes.run(20 * SECOND).await;
    nodes.assert_intact(&volume.mount, &volume.rows, 3).await;
}

#[tokio::test]
async fn the_space_that_a_job_will_take_is_not_given_to_another_volume() {
    let mut nodes = growing_cluster(&[10]).await;
    for name in ["a", "b"] {
        Volume::new(&nodes, name, "", 40).await;
    }
    add(&mut nodes, 20, 50 * COPY).await;
    look(&nodes, &mut Grower::new(Arc::clone(&nodes.driver)), 20 * SECOND).await;
    assert_eq!((copies(&nodes, "a").await, copies(&nodes, "b").await), (Some(2), Some(1)));
}

#[tokio::test]
async fn a_volume_of_an_older_release_grows_if_it_is_known_that_nobody_chose() {
    let mut nodes = cluster(&[10, 20]).await;
    let mounted = Volume::new(&nodes, "mounted", "", 4).await;
    for (name, copies) in [("a", 2), ("claim", 1), ("unknown", 1), ("late", 1)] {
        create(&nodes, name, &format!("redundancy=replica:{copies}")).await.expect("a volume");
    }
    for changes in ["compression=lz4", "redundancy=replica:1"] {
        nodes.ask(modify(None, changes)).await;
    }
    join(&mut nodes, &[30]).await;
    settle(&nodes).await;
    assert_eq!((copies(&nodes, "mounted").await, growth(&nodes, "claim").await), (None, None));

    nodes.driver.raise_level(Feature::GrowingRedundancy.level()).await.expect("raised");
    for name in ["a", "claim"] {
        set_growth(&nodes, name, Some(3), 0).await;
    }
    // The history no longer goes back to the creation of the volume.
    nodes.driver.delete_record(&job_key(1)).await.expect("deleted");
    set_growth(&nodes, "late", Some(3), 0).await;
    settle(&nodes).await;
    for (name, expected) in [("mounted", 3), ("claim", 3), ("a", 1), ("unknown", 1), ("late", 1)] {
        assert_eq!(copies(&nodes, name).await, Some(expected), "{name}");
    }
    assert!(mounted.groups(&nodes).await.iter().all(|group| group.slots.len() == 3));
    set_growth(&nodes, "unknown", Some(3), nodes.driver.wall()).await;
    assert_eq!(growth(&nodes, "unknown").await, Some(Growth::Automatic { up_to: 3, obstacle: None }));
}

/// Three nodes, a strict volume on the first, and its clone `a` with so many copies and no locality.
async fn strict_with_clone(copies: u8) -> (Nodes, Volume, VolumeId) {
    let nodes = growing_cluster(&[10, 20, 30]).await;
    let source = Volume::new(&nodes, "local", "redundancy=replica:1 locality=strict node=node1", 8).await;
    let run = |change| nodes.cluster.service.run(Command::Snapshot(change));
    run(SnapshotChange::Create { name: "s".into(), volumes: vec![(source.id, true)] });
    let (snapshot, options) =
        (SnapshotId { volume: source.id, number: 1 }, VolumeOptions::with_copies(Some(copies)));
    let clone = SnapshotChange::Clone { source: snapshot, name: "a".into(), limit: 1 << 30, options };
    let Reply::Volume(clone) = run(clone) else { panic!("no clone") };
    (nodes, source, clone)
}

#[tokio::test]
async fn the_clone_of_a_strict_volume_gets_copies_of_the_shared_data_for_as_long_as_it_exists() {
    for (copies_at_first, is_chosen) in [(1, false), (3, true)] {
        let (nodes, mut source, clone) = strict_with_clone(copies_at_first).await;
        if !is_chosen {
            nodes.driver.inherit_growth(&row(&nodes, "local").await, clone).await.expect("recorded");
        }
        settle(&nodes).await;
        assert_eq!((copies(&nodes, "a").await, copies(&nodes, "local").await), (Some(3), Some(1)));
        assert_eq!(nodes.latest(JobKind::Redundancy).state, JobState::Done);
        nodes.assert_intact(&source.mount, &source.rows, 3).await;
        source.write(8..9).await;
        assert!(source.groups(&nodes).await[8].place.is_pinned, "new data of the source stays on its node");

        purge(&nodes, clone);
        settle(&nodes).await;
        settle(&nodes).await;
        assert_eq!(used(&nodes), [10]);
        assert!(source.groups(&nodes).await.iter().all(|group| group.place.is_pinned));
    }
}

#[tokio::test]
async fn the_clone_of_a_strict_volume_keeps_its_copies_when_the_source_is_purged() {
    let (nodes, source, clone) = strict_with_clone(1).await;
    nodes.driver.inherit_growth(&row(&nodes, "local").await, clone).await.expect("recorded");
    let session = source.mount.session.info().session;
    nodes.cluster.service.run(Command::CloseSession { volume: source.id, session });
    purge(&nodes, source.id);
    settle(&nodes).await;
    settle(&nodes).await;
    nodes.assert_intact(&source.mount, &source.rows, 3).await;
}
