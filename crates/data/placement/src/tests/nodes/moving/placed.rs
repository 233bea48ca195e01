//! Jobs that move data to where its volume wants it, and leave it there.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use extents::{Extents, Group};
use heat::Temperature;
use meta_client::Session;
use namespace::{Command, ExtentRow, PlacementChange, Reply, SnapshotChange, SnapshotId};
use status::admin::{AdminRequest, JobKind, JobState, NodeIntent};
use status::damage::Condition;
use status::location::DataLocation;
use status::modify::ModifyVolume;
use types::VolumeId;

use super::super::{MINUTE, Mount, Nodes, SECOND, id};
use super::full::{COPY, DISK, says};
use super::groups::{add, cluster, create, options_of, purge, reclaim, used, words};
use crate::check::Monitor;
use crate::check::monitor::Backlog;
use crate::copies;
use crate::jobs::{Jobs, JobsStep};
use crate::records::uuid;

/// A mounted volume and the extents of its files `f0`, `f1` and so on.
pub(super) struct Volume {
    pub(super) id: VolumeId,
    pub(super) mount: Mount,
    pub(super) rows: Vec<ExtentRow>,
}

async fn mount_on(nodes: &Nodes, volume: VolumeId, node: u64) -> Mount {
    nodes.cluster.service.run(Command::RegisterNode { node, incarnation: 1 });
    let session = Session::open(nodes.cluster.service(), volume, node, 1).await.expect("a session");
    let extents = Extents::new(volume, session.info().session, 1, nodes.driver.clone(), None);
    extents.follow(&options_of(nodes, volume).await);
    Mount { session, extents }
}

impl Volume {
    /// A volume that is mounted on node 1.
    pub(super) async fn new(nodes: &Nodes, name: &str, options: &str, files: usize) -> Volume {
        let id = create(nodes, name, options).await.expect("a volume");
        nodes.pass(SECOND).await;
        let mut volume = Volume { id, mount: mount_on(nodes, id, 1).await, rows: Vec::new() };
        volume.write(0..files).await;
        volume
    }

    pub(super) async fn write(&mut self, files: Range<usize>) {
        for n in files {
            self.rows.push(self.mount.seal().await);
            self.mount.file(&format!("f{n}"), &self.rows[n]).await;
        }
    }

    pub(super) async fn move_to(&mut self, nodes: &Nodes, node: u64) {
        let session = self.mount.session.info().session;
        nodes.cluster.service.run(Command::CloseSession { volume: self.id, session });
        self.mount = mount_on(nodes, self.id, node).await;
    }

    /// The group of each extent.
    pub(super) async fn groups(&self, nodes: &Nodes) -> Vec<Group> {
        let ids = self.rows.iter().map(|row| row.id);
        let now = copies::live_rows(nodes.driver.service(), ids).await.expect("rows");
        self.rows.iter().map(|row| nodes.driver.group(now[&row.id].group).expect("its group")).collect()
    }

    pub(super) async fn is_on(&self, nodes: &Nodes, node: &str) -> bool {
        self.groups(nodes).await.iter().all(|group| group.place.has_node(node))
    }

    pub(super) async fn location(&self, nodes: &Nodes) -> DataLocation {
        checked(nodes).await.stored(self.id).and_then(|stored| stored.location).expect("it was checked")
    }
}

pub(super) async fn checked(nodes: &Nodes) -> Monitor {
    let monitor = Monitor::new(Arc::clone(&nodes.driver));
    monitor.pass(&mut Backlog::default()).await.expect("checked");
    monitor
}

async fn small_cluster(disks: &[u8]) -> Nodes {
    let mut nodes = cluster(&[]).await;
    for disk in disks {
        add(&mut nodes, *disk, DISK).await;
    }
    nodes
}

pub(super) fn modify(path: Option<&str>, changes: &str) -> AdminRequest {
    let (path, changes) = (path.map(str::to_owned), words(changes));
    AdminRequest::ModifyVolume(ModifyVolume { volume: "a".into(), path, changes, bypass_kubernetes: false })
}

pub(super) fn count(nodes: &Nodes, kind: JobKind) -> usize {
    nodes.driver.records().jobs.values().filter(|job| job.report.kind == kind).count()
}

#[tokio::test]
async fn a_new_class_is_reached_by_a_job_and_kept_through_other_jobs() {
    let nodes = small_cluster(&[10, 11, 20, 21, 30, 31, 40]).await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:2", 40).await;
    assert!(used(&nodes).iter().any(|disk| disk % 10 == 1));
    let drain = AdminRequest::DrainDisk { disk: uuid(id(10)) };
    for request in [
        modify(None, "deviceClass=ssd"),
        AdminRequest::Rebalance,
        drain,
        modify(None, "redundancy=replica:3"),
    ] {
        let job = nodes.job(request, 20 * SECOND).await;
        assert_eq!(job.state, JobState::Done, "{job:?}");
        assert!(used(&nodes).iter().all(|disk| disk % 10 == 0), "{:?} after {job:?}", used(&nodes));
    }
    nodes.assert_intact(&volume.mount, &volume.rows, 3).await;
    let location = volume.location(&nodes).await;
    assert_eq!((location.node_count, location.wrong_class_bytes), (3, 0));
    assert_eq!(Vec::from_iter(location.classes), [("ssd".to_owned(), 3 * 40 * 9_000)]);
}

#[tokio::test]
async fn a_job_without_room_ends_and_another_starts_when_there_is_room() {
    let mut nodes = small_cluster(&[11]).await;
    add(&mut nodes, 10, 32 * COPY).await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:1 spread=wide deviceClass=hdd", 40).await;
    let changes = vec![("deviceClass".into(), "ssd".into())];
    nodes.driver.change(PlacementChange::SetOptions { volume: volume.id, changes }).await.expect("set");
    nodes.run(SECOND).await;
    nodes.run(70 * SECOND).await;
    let job = nodes.latest(JobKind::Placement);
    assert!(says(&job, JobState::Failed, "too few ssd disks") && job.done_bytes > 0, "{job:?}");

    nodes.run(20 * SECOND).await;
    assert_eq!(count(&nodes, JobKind::Placement), 1, "a full class starts no job");
    let location = volume.location(&nodes).await;
    assert_eq!(location.wrong_class_bytes, 40 * 9_000 - job.done_bytes);
    assert!(location.obstacle.is_some_and(|why| why.contains("ssd")));
    assert_eq!(checked(&nodes).await.report().misplaced, ["a"]);

    add(&mut nodes, 20, DISK).await;
    nodes.run(20 * SECOND).await;
    assert_eq!((nodes.latest(JobKind::Placement).state, used(&nodes)), (JobState::Done, vec![10, 20]));
    nodes.assert_intact(&volume.mount, &volume.rows, 1).await;
}

#[tokio::test]
async fn the_data_of_a_purged_source_follows_its_clone() {
    let nodes = cluster(&[10, 11, 20, 21]).await;
    let source = Volume::new(&nodes, "b", "redundancy=replica:2 deviceClass=ssd", 8).await;
    let (volume, options) = (source.id, options_of(&nodes, source.id).await);
    let snapshot = SnapshotId { volume, number: 1 };
    for command in [
        Command::Snapshot(SnapshotChange::Create { name: "s".into(), volumes: vec![(volume, true)] }),
        Command::Snapshot(SnapshotChange::Clone {
            source: snapshot,
            name: "a".into(),
            limit: 1 << 30,
            options,
        }),
        Command::CloseSession { volume, session: source.mount.session.info().session },
    ] {
        let reply = nodes.cluster.service.run(command);
        assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
    }
    let (monitor, clone) =
        (checked(&nodes).await, nodes.driver.volume_by_name("a").await.expect("read").expect("the clone"));
    monitor.refresh(&clone).await;
    let shared = monitor.stored(clone.id).and_then(|stored| stored.location).expect("it was checked");
    assert!(shared.inherited_bytes > 0 && shared.node_count == 2, "{shared:?}");
    assert_eq!(shared.nodes, source.location(&nodes).await.nodes, "the clone shows where its shared data is");

    nodes.job(modify(None, "deviceClass=hdd"), 20 * SECOND).await;
    assert!(used(&nodes).iter().all(|disk| disk % 10 == 0), "its source has the say: {:?}", used(&nodes));
    nodes.job(modify(None, "deviceClass=ssd"), 20 * SECOND).await;

    reclaim(&nodes, volume);
    purge(&nodes, volume);
    nodes.run(SECOND).await;
    nodes.job(modify(None, "deviceClass=hdd"), 30 * SECOND).await;
    let classes = source.groups(&nodes).await.into_iter().map(|group| group.place.class);
    assert_eq!(Vec::from_iter(classes), [Some(types::DeviceClass::Hdd); 8]);
}

#[tokio::test]
async fn a_path_has_its_own_class_until_its_policy_is_removed() {
    let nodes = cluster(&[10, 11, 20, 21]).await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:1 spread=wide deviceClass=hdd", 2).await;
    for (changes, expected) in
        [("deviceClass=ssd", ["ssd", "hdd"]), ("redundancy=replica:2", ["ssd", "hdd"]), ("", ["hdd", "hdd"])]
    {
        let job = nodes.job(modify(Some("f0"), changes), 40 * SECOND).await;
        assert_eq!(job.state, JobState::Done, "{job:?}");
        let groups = volume.groups(&nodes).await;
        let classes = groups.iter().map(|group| group.place.class.expect("a class").as_str());
        assert_eq!(Vec::from_iter(classes), expected, "{changes}");
    }
}

#[tokio::test]
async fn a_wide_volume_becomes_narrow_although_the_leader_changes() {
    let mut nodes = cluster(&[10, 20, 30, 40, 50, 60, 70, 80]).await;
    let volume = Volume::new(&nodes, "a", "redundancy=replica:2 spread=wide", 80).await;
    let distinct = |groups: Vec<Group>| groups.iter().map(|group| group.id).collect::<BTreeSet<_>>().len();
    assert!(distinct(volume.groups(&nodes).await) > 12);
    assert_eq!(nodes.job(modify(None, "spread=narrow"), SECOND).await.state, JobState::Running);
    nodes.restart(1).await;
    nodes.arrive_all().await;
    nodes.run(15 * SECOND).await;
    assert_eq!(nodes.latest(JobKind::Placement).state, JobState::Done);
    assert!(distinct(volume.groups(&nodes).await) <= 12);
}

#[tokio::test]
async fn a_volume_follows_a_mount_that_stays_for_five_minutes() {
    let name_nodes = |nodes: &Nodes| nodes.driver.set_node_names(|number| Some(format!("node{number}")));
    let mut nodes = small_cluster(&[10, 20, 30, 40]).await;
    name_nodes(&nodes);
    let mut volume = Volume::new(&nodes, "a", "redundancy=replica:2 locality=preferred", 40).await;
    // The time for which the mount stays, and the volume's node afterwards.
    for (node, minutes, home) in [(1, 0, "node1"), (2, 4, "node1"), (3, 4, "node1"), (2, 4, "node1")] {
        volume.move_to(&nodes, node).await;
        nodes.run(SECOND).await;
        nodes.clock.advance(minutes * MINUTE);
        nodes.run(15 * SECOND).await;
        assert_eq!(options_of(&nodes, volume.id).await.node(), Some(home));
        assert!(volume.is_on(&nodes, home).await, "mounted on node {node}");
    }
    assert!(!volume.is_on(&nodes, "node2").await);

    nodes.restart(1).await;
    nodes.arrive_all().await;
    name_nodes(&nodes);
    nodes.run(65 * SECOND).await;
    assert!(volume.is_on(&nodes, "node2").await, "the new leader has continued the wait");
    assert!(nodes.driver.records_under::<serde_json::Value>("follow/").is_empty());

    let job = nodes.job(AdminRequest::Rebalance, 30 * SECOND).await;
    assert_eq!(job.state, JobState::Done, "{job:?}");
    assert!(volume.is_on(&nodes, "node2").await, "a rebalance has taken the data away");
}

#[tokio::test]
async fn a_rebalance_moves_what_it_may_and_does_not_start_again_for_the_rest() {
    let mut nodes = small_cluster(&[10]).await;
    let narrow = Volume::new(&nodes, "a", "redundancy=replica:1 spread=narrow", 50).await;
    let wide = Volume::new(&nodes, "b", "redundancy=replica:1 spread=wide", 10).await;
    add(&mut nodes, 20, DISK).await;
    let mut jobs = Jobs::new(Arc::clone(&nodes.driver), Arc::default());
    for _ in 0..60 {
        nodes.clock.advance(30 * SECOND);
        nodes.driver.reconcile().await.expect("reconciled");
        nodes.driver.measure().await;
        while jobs.step().await.expect("a step") == JobsStep::More {}
    }
    assert!(narrow.is_on(&nodes, "node1").await && wide.is_on(&nodes, "node2").await);
    let job = nodes.latest(JobKind::Rebalance);
    assert!(says(&job, JobState::Done, "the placement of the volumes"), "{job:?}");
    assert_eq!(count(&nodes, JobKind::Rebalance), 1);
}

#[tokio::test]
async fn a_slot_that_fits_nowhere_is_divided_by_the_classes_of_its_volumes() {
    let mut nodes = small_cluster(&[10]).await;
    let any = Volume::new(&nodes, "b", "redundancy=replica:1 spread=wide", 40).await;
    let fast = Volume::new(&nodes, "a", "redundancy=replica:1 spread=wide deviceClass=ssd", 10).await;
    add(&mut nodes, 21, DISK).await;
    add(&mut nodes, 30, 8 * COPY).await;
    let job = nodes.job(AdminRequest::DrainDisk { disk: uuid(id(10)) }, 5 * SECOND).await;
    assert!(says(&job, JobState::Running, "space for volume a"), "{job:?}");
    assert!(any.is_on(&nodes, "node2").await);
    assert_eq!((used(&nodes), nodes.disks[&21].fragments()), (vec![10, 21, 30], 40));
    add(&mut nodes, 40, DISK).await;
    nodes.run(5 * SECOND).await;
    assert_eq!((nodes.latest(JobKind::Drain).state, used(&nodes)), (JobState::Done, vec![21, 30, 40]));
    assert!(fast.groups(&nodes).await.iter().all(|group| !group.place.has_node("node2")));
}

#[tokio::test]
async fn cold_data_moves_to_the_cold_class_and_returns_when_it_is_hot() {
    for cold_redundancy in ["none", "replica:1"] {
        let nodes = cluster(&[10, 11, 20, 21]).await;
        let options = format!(
            "redundancy=replica:2 deviceClass=ssd coldDeviceClass=hdd coldRedundancy={cold_redundancy}"
        );
        let volume = Volume::new(&nodes, "a", &options, 40).await;
        for (temperature, rest) in
            [(Temperature::Warm, 0), (Temperature::Cold, 1), (Temperature::Warm, 1), (Temperature::Hot, 0)]
        {
            nodes.disks.values().for_each(|disk| disk.set_temperature(temperature));
            nodes.run(2 * SECOND).await;
            assert!(used(&nodes).iter().all(|disk| disk % 10 == rest), "{temperature:?}: {:?}", used(&nodes));
            let copies = if rest == 1 && cold_redundancy != "none" { 1 } else { 2 };
            nodes.assert_intact(&volume.mount, &volume.rows, copies).await;
        }
        assert_eq!(count(&nodes, JobKind::Placement) + count(&nodes, JobKind::Redundancy), 0);
    }
}

#[tokio::test]
async fn only_the_volumes_of_a_lost_node_suffer_and_that_shows_before_the_next_check() {
    let nodes = cluster(&[10, 20, 30]).await;
    let mut volumes = Vec::new();
    for (name, options, files) in [
        ("a", "redundancy=replica:1 locality=strict node=node1", 0),
        ("b", "redundancy=replica:1 locality=strict node=node2", 4),
        ("c", "redundancy=replica:1 node=node1", 4),
        ("d", "redundancy=replica:1 node=node3", 4),
        ("e", "redundancy=replica:3", 4),
    ] {
        volumes.push(Volume::new(&nodes, name, options, files).await);
    }
    nodes.pass(MINUTE).await;
    let monitor = checked(&nodes).await;
    let conditions = |monitor: &Monitor| {
        let of = |volume: &Volume| monitor.stored(volume.id).and_then(|stored| stored.condition);
        Vec::from_iter(volumes.iter().filter_map(of))
    };
    assert_eq!(conditions(&monitor), [Condition::Healthy; 5]);
    nodes.destroy(10);
    let (healthy, unavailable) = (Condition::Healthy, Condition::Unavailable);
    for monitor in [monitor, checked(&nodes).await] {
        assert_eq!(conditions(&monitor), [unavailable, healthy, unavailable, healthy, Condition::Degraded]);
        assert_eq!(monitor.stored(volumes[2].id).expect("checked").away_nodes, ["node1"]);
    }
    // The last copy and one of three are both shown as away.
    for (volume, reachable_nodes) in [(&volumes[2], 0), (&volumes[4], 2)] {
        let location = volume.location(&nodes).await;
        let away = Vec::from_iter(location.away.iter().map(|share| share.node.as_str()));
        let reachable = location.nodes.iter().filter(|share| location.reachable_bytes(share) > 0);
        assert_eq!((away, reachable.count()), (vec!["node1"], reachable_nodes), "{location:?}");
    }
}

#[tokio::test]
async fn data_that_only_a_removed_node_has_is_lost_until_the_node_returns() {
    let nodes = cluster(&[10, 20, 30]).await;
    let strict = Volume::new(&nodes, "a", "redundancy=replica:1 locality=strict node=node1", 4).await;
    let narrow = Volume::new(&nodes, "b", "redundancy=replica:1 node=node1", 4).await;
    let elsewhere = Volume::new(&nodes, "c", "redundancy=replica:1 node=node2", 4).await;
    nodes.pass(MINUTE).await;
    let conditions = |monitor: &Monitor| {
        [&strict, &narrow, &elsewhere]
            .map(|volume| monitor.stored(volume.id).and_then(|stored| stored.condition))
    };
    let outdated = checked(&nodes).await;
    nodes.destroy(10);
    nodes.destroy(20);
    nodes.pass(MINUTE).await;
    assert_eq!(conditions(&checked(&nodes).await), [Some(Condition::Unavailable); 3]);
    nodes.update(1, Some(NodeIntent::Remove), None).await;
    for monitor in [outdated, checked(&nodes).await] {
        assert_eq!(
            conditions(&monitor),
            [Condition::Lost, Condition::Lost, Condition::Unavailable].map(Some)
        );
    }
    for disk in [10, 20] {
        nodes.disks[&disk].set_broken(false);
        nodes.arrive(disk).await;
    }
    nodes.run(2 * SECOND).await;
    assert_eq!(conditions(&checked(&nodes).await), [Some(Condition::Healthy); 3]);
}
