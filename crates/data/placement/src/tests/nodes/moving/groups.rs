//! The groups of device classes and of strict volumes, and the requests that the disks do not allow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use extents::Extents;
use meta_client::{MetaService, Session};
use namespace::{Answer, Command, Envelope, Query, Reply, Unplaceable};
use status::admin::{AdminAnswer, AdminRequest, JobState, NodeIntent, NodeState};
use status::modify::ModifyVolume;
use status::problem::Code;
use types::DeviceClass::{Hdd, Nvme, Ssd};
use types::{Spread, VolumeId, VolumeOptions};

use super::super::{MINUTE, Mount, Nodes, SECOND, id};
use crate::GroupProvisioner;
use crate::plan::balance;
use crate::records::uuid;
use crate::tests::CRED;

/// Options from words such as `spread=wide`.
pub(super) fn words(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split(' ').filter_map(|word| word.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// A cluster at level 2 without volumes. The first disk of each node is an SSD, and the others are hard disks.
pub(super) async fn cluster(disks: &[u8]) -> Nodes {
    let mut nodes = Nodes::new(1, &[]).await;
    purge(&nodes, nodes.cluster.volume);
    nodes.driver.raise_level(2).await.expect("raised");
    nodes.pass(SECOND).await;
    for disk in disks {
        add(&mut nodes, *disk, 64 << 20).await;
    }
    nodes.pass(SECOND).await;
    nodes
}

pub(super) async fn add(nodes: &mut Nodes, disk: u8, bytes: u64) {
    nodes.driver.note_class(id(disk), if disk.is_multiple_of(10) { Ssd } else { Hdd }, false);
    nodes.add(disk, bytes).await;
}

pub(super) async fn create(nodes: &Nodes, name: &str, text: &str) -> Result<VolumeId, Option<Unplaceable>> {
    let mut options = VolumeOptions::default();
    words(text).iter().for_each(|(name, value)| options.set(name, value).expect("a valid option"));
    let command = Command::CreateWithOptions {
        options,
        name: name.into(),
        limit: 1 << 30,
        hash_key: [1; 16],
        mode: 0o755,
        cred: CRED,
    };
    let service = GroupProvisioner::new(nodes.cluster.service(), Arc::clone(&nodes.driver));
    match service.call(Envelope { slot: None, command }).await.expect("a reply") {
        Reply::Volume(volume) => Ok(volume),
        Reply::Unplaceable(why) => Err(Some(why)),
        Reply::Failed(_) => Err(None),
        other => panic!("{other:?}"),
    }
}

pub(super) async fn options_of(nodes: &Nodes, volume: VolumeId) -> VolumeOptions {
    match nodes.cluster.service().read(Query::Volume { volume }).await {
        Ok(Answer::Volume(volume)) => volume.options,
        other => panic!("{other:?}"),
    }
}

/// Mounts a volume, writes eight files whose names start with `prefix`, and unmounts it.
async fn write(nodes: &Nodes, volume: VolumeId, prefix: &str) {
    let session = Session::open(nodes.cluster.service(), volume, 1, 1).await.expect("a session");
    let number = session.info().session;
    let mount = Mount { session, extents: Extents::new(volume, number, 1, nodes.driver.clone(), None) };
    mount.extents.follow(&options_of(nodes, volume).await);
    for n in 0..8 {
        mount.file(&format!("{prefix}{n}"), &mount.seal().await).await;
    }
    nodes.cluster.service.run(Command::CloseSession { volume, session: number });
    reclaim(nodes, volume);
}

pub(super) fn reclaim(nodes: &Nodes, volume: VolumeId) {
    for _ in 0..20 {
        nodes.cluster.service.run(Command::Reclaim { volume, steps: 1_000 });
    }
}

pub(super) fn purge(nodes: &Nodes, volume: VolumeId) {
    assert_eq!(nodes.cluster.service.run(Command::DeleteVolume { volume }), Reply::Done);
    reclaim(nodes, volume);
}

/// The disks that have fragments.
pub(super) fn used(nodes: &Nodes) -> Vec<u8> {
    nodes.disks.iter().filter(|(_, store)| store.fragments() > 0).map(|(disk, _)| *disk).collect()
}

/// The disks of the pinned groups, each with whether its group is open.
fn pinned(nodes: &Nodes) -> BTreeSet<(u8, bool)> {
    let groups = nodes.driver.for_writers();
    let pinned = groups.iter().filter(|group| group.place.is_pinned);
    pinned.map(|group| (group.slots[0].disk.0[0], !group.is_closed())).collect()
}

async fn set_class(nodes: &Nodes, disk: u8, class: &str) -> AdminAnswer {
    nodes.ask(AdminRequest::SetDiskClass { disk: uuid(id(disk)), class: class.into() }).await
}

const STRICT: &str = "redundancy=replica:1 locality=strict node=node1";

#[tokio::test]
async fn an_override_beats_a_stated_class_which_beats_the_first_detected_one() {
    let mut nodes = cluster(&[10]).await;
    nodes.driver.note_class(id(10), Hdd, false);
    assert_eq!(nodes.driver.class_of(id(10)), Some(Ssd));
    nodes.driver.note_class(id(10), Nvme, true);
    assert_eq!(nodes.driver.class_of(id(10)), Some(Nvme));
    assert_eq!(set_class(&nodes, 10, "HDD").await, AdminAnswer::Done);
    nodes.restart(1).await;
    assert_eq!(nodes.driver.class_of(id(10)), Some(Hdd), "it is known before the disk reports");
    nodes.driver.note_class(id(10), Ssd, false);
    assert_eq!(set_class(&nodes, 10, "auto").await, AdminAnswer::Done);
    assert_eq!(nodes.driver.class_of(id(10)), Some(Ssd));
    assert!(matches!(set_class(&nodes, 10, "tape").await, AdminAnswer::Refused { code: Code::Invalid, .. }));

    // An agent of release 0.2 reports no class, and the upgraded one does.
    nodes.add(20, 64 << 20).await;
    nodes.pass(SECOND).await;
    assert_eq!(nodes.driver.class_of(id(20)), None);
    nodes.driver.note_class(id(20), Hdd, false);
    nodes.pass(SECOND).await;
    nodes.restart(1).await;
    assert_eq!(nodes.driver.class_of(id(20)), Some(Hdd));
}

#[tokio::test]
async fn a_forgotten_disk_returns_with_the_class_that_an_administrator_gave_it() {
    let mut nodes = cluster(&[10, 20, 21, 30]).await;
    assert_eq!(set_class(&nodes, 20, "nvme").await, AdminAnswer::Done);
    nodes.driver.left(id(20));
    nodes.driver.left(id(21));
    nodes.pass(11 * MINUTE).await;
    assert!(nodes.driver.view().find_node("node2").is_none(), "its disks are forgotten");
    assert!(!nodes.driver.records().disks.contains_key(&id(21)), "only an override is kept");

    nodes.restart(1).await;
    add(&mut nodes, 20, 64 << 20).await;
    nodes.pass(SECOND).await;
    assert_eq!(nodes.driver.class_of(id(20)), Some(Nvme));
}

#[tokio::test]
async fn a_disk_keeps_its_class_only_for_the_redundancies_that_use_the_class() {
    let nodes = cluster(&[10, 11, 20, 21, 30, 31]).await;
    let volume = create(&nodes, "a", "redundancy=replica:3 deviceClass=ssd").await.expect("created");
    write(&nodes, volume, "f").await;
    let archive = ModifyVolume {
        path: Some("f0".into()),
        ..ModifyVolume::new("a", words("redundancy=replica:2 deviceClass=hdd"))
    };
    nodes.job(AdminRequest::ModifyVolume(archive), SECOND).await;
    assert_eq!(
        set_class(&nodes, 31, "nvme").await,
        AdminAnswer::Done,
        "nothing has three copies on hard disks"
    );
    for (disk, says) in [(21, "hdd disks would be left for volumes with replica:2"), (30, "replica:3")] {
        let answer = set_class(&nodes, disk, "nvme").await;
        assert!(matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains(says)), "{answer:?}");
    }
}

#[tokio::test]
async fn volumes_that_are_created_at_once_count_for_the_choice_of_a_home() {
    let mut nodes = cluster(&[10, 20, 30]).await;
    add(&mut nodes, 40, 65 << 20).await;
    create(&nodes, "old", "redundancy=replica:1 node=node1").await.expect("created");
    nodes.pass(SECOND).await;
    let mut homes = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let volume = create(&nodes, name, "redundancy=replica:1").await.expect("created");
        homes.extend(options_of(&nodes, volume).await.home().map(str::to_owned));
        if name == "c" {
            add(&mut nodes, 50, 40 << 20).await;
        }
    }
    assert_eq!(homes, ["node4", "node2", "node3", "node5"]);
}

#[tokio::test]
async fn a_drain_waits_for_a_disk_of_the_class() {
    let mut nodes = cluster(&[10, 11, 20, 21, 31]).await;
    let volume = create(&nodes, "a", "redundancy=replica:2 deviceClass=ssd").await.expect("created");
    write(&nodes, volume, "f").await;
    assert!(matches!(set_class(&nodes, 10, "hdd").await, AdminAnswer::Refused { .. }));
    let remove = AdminRequest::RemoveDisk { disk: uuid(id(10)) };
    let job = nodes.job(remove.clone(), 3 * SECOND).await;
    assert!(job.message.as_ref().is_some_and(|why| why.contains("other ssd disks")), "{job:?}");
    assert_eq!(used(&nodes), [10, 20]);
    add(&mut nodes, 30, 64 << 20).await;
    assert_eq!(nodes.job(remove, 5 * SECOND).await.state, JobState::Done);
    assert_eq!(used(&nodes), [20, 30]);
}

#[tokio::test]
async fn a_rebuild_prefers_the_class_and_writes_continue_without_it() {
    let nodes = cluster(&[10, 20, 30, 41]).await;
    let volume =
        create(&nodes, "a", "redundancy=replica:2 deviceClass=ssd spread=wide").await.expect("created");
    write(&nodes, volume, "f").await;
    for (lost, left) in [(10, [20, 30]), (20, [30, 41])] {
        nodes.destroy(lost);
        assert_eq!(
            nodes.ask(AdminRequest::FailDisk { disk: uuid(id(lost)), accept_data_loss: false }).await,
            AdminAnswer::Done
        );
        nodes.run(5 * SECOND).await;
        write(&nodes, volume, &format!("after-{lost}-")).await;
        assert!(nodes.is_whole());
        assert_eq!(used(&nodes).into_iter().filter(|disk| *disk > lost).collect::<Vec<_>>(), left);
    }
}

#[tokio::test]
async fn the_groups_of_overlapping_pools_settle() {
    let mut nodes = cluster(&[]).await;
    for node in 1..=14 {
        add(&mut nodes, 10 * node, 16 << 20).await;
        add(&mut nodes, 10 * node + 1, 1 << 30).await;
    }
    for class in ["any", "hdd", "ssd"] {
        create(&nodes, class, &format!("redundancy=replica:3 deviceClass={class}")).await.expect("created");
    }
    nodes.pass(3 * SECOND).await;
    let epochs = nodes.epochs();
    nodes.pass(3 * SECOND).await;
    assert_eq!(nodes.epochs(), epochs);
    let groups = nodes.driver.for_writers();
    let of_a_class = groups.iter().filter(|group| !group.is_closed() && group.place.class.is_some());
    let disks: BTreeSet<_> = of_a_class.flat_map(|group| &group.slots).map(|slot| slot.disk).collect();
    assert_eq!(disks.len(), 28);
}

#[tokio::test]
async fn a_full_class_is_not_balanced_against_another() {
    let mut nodes = cluster(&[11, 21]).await;
    add(&mut nodes, 10, 512 << 10).await;
    create(&nodes, "any", "redundancy=replica:1").await.expect("created");
    let volume = create(&nodes, "a", "redundancy=replica:1 deviceClass=ssd").await.expect("created");
    write(&nodes, volume, "f").await;
    nodes.driver.measure().await;
    let view = nodes.driver.view();
    assert!(view.disks[0].fullness(0) > 0.1);
    assert!(balance::transfers(&view, &BTreeSet::new()).is_empty() && balance::excess(&view) == 0);
}

#[tokio::test]
async fn impossible_volumes_are_refused_and_change_nothing() {
    let mut nodes = cluster(&[10, 11, 20, 31]).await;
    add(&mut nodes, 40, 0).await;
    nodes.drain(2).await;
    let before = nodes.groups();
    for (text, why) in [
        ("redundancy=replica:1 deviceClass=nvme", Unplaceable::ClassTooSmall),
        ("redundancy=replica:3 deviceClass=hdd", Unplaceable::ClassTooSmall),
        ("redundancy=replica:1 coldDeviceClass=nvme", Unplaceable::ColdClassTooSmall),
        ("locality=preferred node=node9", Unplaceable::NodeWithoutDisk),
        ("redundancy=replica:1 node=node3 deviceClass=ssd", Unplaceable::NodeWithoutDisk),
        ("locality=strict node=node9", Unplaceable::NodeWithoutDisk),
        ("locality=strict node=node3 deviceClass=ssd", Unplaceable::NodeWithoutDisk),
        ("locality=strict node=node2", Unplaceable::NodeLeaving),
        ("locality=strict node=node4", Unplaceable::NodeFull),
    ] {
        assert_eq!(create(&nodes, "a", text).await, Err(Some(why)), "{text}");
    }
    assert_eq!(create(&nodes, "a", "locality=strict node=node1 redundancy=replica:2").await, Err(None));
    assert_eq!((nodes.driver.volumes().await.expect("listed").len(), nodes.groups()), (0, before));

    let strict = create(&nodes, "a", STRICT).await;
    nodes.drain(1).await;
    assert_eq!(create(&nodes, "a", STRICT).await, strict, "a repeated request finds its volume");
}

#[tokio::test]
async fn impossible_changes_are_refused_and_change_nothing() {
    let nodes = cluster(&[10, 11, 20, 31]).await;
    let strict = create(&nodes, "strict", STRICT).await.expect("created");
    let fast = create(&nodes, "fast", "redundancy=replica:2 deviceClass=ssd").await.expect("created");
    write(&nodes, strict, "f").await;
    write(&nodes, fast, "f").await;
    let before = nodes.driver.volumes().await.expect("listed");
    for (volume, path, text, says) in [
        ("strict", None, "locality=none", "chosen when a volume is created"),
        ("strict", None, "node=node2", "stays on its node"),
        ("strict", None, "redundancy=replica:2", "needs replica:1"),
        ("strict", None, "coldRedundancy=replica:2", "needs replica:1"),
        ("strict", Some("f0"), "redundancy=replica:2", "needs replica:1"),
        ("strict", None, "deviceClass=nvme", "no working disk of class nvme"),
        ("fast", None, "locality=strict", "chosen when a volume is created"),
        ("fast", None, "locality=preferred redundancy=ec:2+1", "whole copies"),
        ("fast", None, "locality=preferred node=node9", "no working disk"),
        ("fast", None, "redundancy=replica:1 node=node3", "no working disk of class ssd"),
        ("fast", None, "redundancy=replica:3 compression=lz4", "too few ssd disks"),
        ("fast", None, "coldDeviceClass=nvme", "too few nvme disks"),
        ("fast", Some("f0"), "deviceClass=nvme", "too few nvme disks"),
        ("fast", Some("f0"), "redundancy=replica:3", "too few ssd disks"),
    ] {
        let request = ModifyVolume { path: path.map(Into::into), ..ModifyVolume::new(volume, words(text)) };
        let answer = nodes.ask(AdminRequest::ModifyVolume(request)).await;
        assert!(
            matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains(says)),
            "{text}: {answer:?}"
        );
    }
    assert_eq!(nodes.driver.volumes().await.expect("listed"), before);
    assert!(nodes.driver.records().jobs.is_empty());
}

#[tokio::test]
async fn new_volumes_are_narrow_unless_they_or_an_old_client_object() {
    let nodes = cluster(&[10]).await;
    for (name, text, is_client_old, spread) in [
        ("a", "", false, Spread::Narrow),
        ("b", "spread=wide", false, Spread::Wide),
        ("c", "", true, Spread::Wide),
    ] {
        nodes.driver.set_clients_below(2, Vec::from_iter(is_client_old.then(|| "old".into())));
        let volume = create(&nodes, name, text).await.expect("created");
        assert_eq!(options_of(&nodes, volume).await.spread(), spread, "{name}");
    }
}

#[tokio::test]
async fn new_encrypted_volumes_encrypt_their_attributes_once_every_process_can() {
    let (nodes, encrypted) = (cluster(&[10]).await, "encryption=aes-256-gcm");
    for (name, text, level, is_client_old, expected) in [
        ("a", encrypted, 3, false, false),
        ("b", encrypted, 4, true, false),
        ("c", encrypted, 4, false, true),
        ("d", "", 4, false, false),
    ] {
        nodes.driver.raise_level(level).await.expect("raised");
        nodes.driver.set_clients_below(4, Vec::from_iter(is_client_old.then(|| "old".into())));
        let volume = create(&nodes, name, text).await.expect("created");
        assert_eq!(options_of(&nodes, volume).await.encrypts_attributes, expected, "{name}");
    }
}

#[tokio::test]
async fn a_narrow_volume_with_one_copy_keeps_its_node_until_that_is_drained() {
    let (mut nodes, mut volumes) = (cluster(&[10, 11, 20, 21, 30, 31]).await, Vec::new());
    for node in ["node1", "node2", "node3"] {
        let volume = create(&nodes, node, "redundancy=replica:1").await.expect("created");
        assert_eq!(options_of(&nodes, volume).await.home(), Some(node));
        volumes.push(volume);
    }
    let holders =
        |nodes: &Nodes| BTreeSet::from_iter(used(nodes).into_iter().map(|disk| format!("node{}", disk / 10)));
    write(&nodes, volumes[0], "a").await;
    add(&mut nodes, 40, 64 << 30).await;
    nodes.run(3 * SECOND).await;
    write(&nodes, volumes[0], "b").await;
    assert_eq!(Vec::from_iter(holders(&nodes)), ["node1"]);

    nodes.drain(1).await;
    for _ in 0..3 {
        nodes.run(20 * SECOND).await;
    }
    let options = options_of(&nodes, volumes[0]).await;
    let home = options.home().filter(|home| *home != "node1").expect("a new node");
    assert_eq!(Vec::from_iter(holders(&nodes)), [home]);
}

#[tokio::test]
async fn strict_data_moves_only_within_its_node() {
    let mut nodes = cluster(&[10, 20]).await;
    // The class of another volume does not keep the strict one from moving to a hard disk.
    create(&nodes, "shared", "redundancy=replica:1 deviceClass=ssd").await.expect("created");
    let volume = create(&nodes, "a", STRICT).await.expect("created");
    write(&nodes, volume, "f").await;
    nodes.drain(1).await;
    nodes.run(5 * SECOND).await;
    let (state, warning) = nodes.update(1, None, None).await;
    assert!(state == NodeState::Drained && warning.is_some_and(|why| why.contains("strict")));
    write(&nodes, volume, "drained-").await;

    let remove = AdminRequest::RemoveDisk { disk: uuid(id(10)) };
    let job = nodes.job(remove.clone(), 3 * SECOND).await;
    assert!(job.message.as_ref().is_some_and(|why| why.contains("add a disk to the node")), "{job:?}");
    assert_eq!((used(&nodes), pinned(&nodes)), (vec![10], [(10, true)].into()));
    add(&mut nodes, 11, 64 << 20).await;
    assert_eq!(nodes.job(remove, 5 * SECOND).await.state, JobState::Done);
    assert_eq!((used(&nodes), nodes.disks[&11].fragments()), (vec![11], 16));
}

/// A cluster in which node 1 was lost with a strict volume, more than ten minutes ago.
async fn after_the_loss_of_a_strict_node() -> (Nodes, VolumeId) {
    let nodes = cluster(&[10, 20, 30, 40]).await;
    let shared = create(&nodes, "shared", "redundancy=replica:2").await.expect("created");
    let volume = create(&nodes, "a", STRICT).await.expect("created");
    write(&nodes, shared, "f").await;
    write(&nodes, volume, "f").await;
    nodes.destroy(10);
    nodes.clock.advance(11 * MINUTE);
    nodes.run(5 * SECOND).await;
    assert_eq!(pinned(&nodes), [(10, true)].into());
    (nodes, volume)
}

#[tokio::test]
async fn a_lost_pinned_group_holds_up_nothing_and_goes_with_its_volume() {
    let (mut nodes, volume) = after_the_loss_of_a_strict_node().await;
    assert_eq!(nodes.job(AdminRequest::Rebalance, 3 * SECOND).await.state, JobState::Done);
    assert!(nodes.driver.usable_space().has_all_disks);
    nodes.restart(1).await;
    for disk in [20, 30, 40] {
        nodes.arrive(disk).await;
    }
    assert!(nodes.driver.view().is_settled, "a new leader does not wait for the lost node");
    nodes.clock.advance(MINUTE);
    nodes.run(2 * SECOND).await;
    assert_eq!(nodes.drain(2).await, NodeState::Drained);
    assert_eq!(nodes.update(1, Some(NodeIntent::Remove), None).await.0, NodeState::Removed);
    nodes.run(2 * SECOND).await;
    assert_eq!(pinned(&nodes), [(10, true)].into(), "the disk may yet return");

    purge(&nodes, volume);
    nodes.run(3 * SECOND).await;
    assert_eq!((pinned(&nodes), nodes.driver.view().find_disk(id(10))), ([].into(), None));
}

#[tokio::test]
async fn the_lost_disk_of_a_strict_volume_is_retired_only_on_request() {
    let (mut nodes, volume) = after_the_loss_of_a_strict_node().await;
    let fail = |accept_data_loss| AdminRequest::FailDisk { disk: uuid(id(10)), accept_data_loss };
    assert_eq!(nodes.job(fail(false), 3 * SECOND).await.state, JobState::Failed);
    assert!(nodes.driver.view().groups.iter().all(|group| group.successor.is_none()));
    assert_eq!(nodes.job(fail(true), 3 * SECOND).await.state, JobState::Done);

    add(&mut nodes, 11, 64 << 20).await;
    write(&nodes, volume, "again-").await;
    assert!(nodes.disks[&11].fragments() >= 8, "a new disk of the node takes the volume's writes");
}
