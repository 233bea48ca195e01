use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;
use uuid::Uuid;

use super::{ReplicaVolume, ReplicaVolumes, cluster_of};
use crate::cluster::build::Component;
use crate::cluster::directories;
use crate::cluster::observe::Rollout;
use crate::golden::read;
use crate::mock_api::{MockApi, until};

const ID: Uuid = Uuid::from_u128(7);

fn claims_volume(driver: &str, handle: &str) -> PersistentVolume {
    serde_json::from_value(
        json!({"metadata": {"name": "a"}, "spec": {"csi": {"driver": driver, "volumeHandle": handle}}}),
    )
    .expect("a volume")
}

fn as_volume(pv: &ReplicaVolume, initialized: bool, number: usize) -> PersistentVolume {
    pv.build(ID, initialized, number, "storage", "data-hf-metadata-0")
}

fn new(initialized: bool) -> ReplicaVolumes {
    ReplicaVolumes { initialized, ..ReplicaVolumes::among(&[], ID, false) }
}

#[test]
fn a_new_operator_recognizes_the_replicas_of_a_relocation() {
    let pvs = ReplicaVolumes { is_relocating: true, ..new(true) };
    let volumes = [(0, "a"), (1, "b"), (2, "b")]
        .map(|(number, node)| as_volume(&pvs.new_volume(number, node.into(), false), true, number));
    let found = |count: usize| ReplicaVolumes::among(&volumes[..count], ID, false);
    assert_eq!([1, 2, 3].map(|count| found(count).has_temporary()), [false, true, true]);
    assert_eq!([0, 1, 2].map(|number| found(3).shares_node(number)), [false, true, true]);
}

#[tokio::test]
async fn a_stalled_watch_hides_no_change_of_the_replicas() {
    let ((api, operator), cluster) = (MockApi::start().await, k8s_api::Cluster::default());
    let volume = |number, node: &str, version: &str| {
        let mut volume = as_volume(&new(true).new_volume(number, node.into(), true), true, number);
        volume.metadata.resource_version = Some(version.into());
        json!(volume)
    };
    let first = format!("GET persistentvolumes/holdfast-metadata-{ID}");
    api.list("persistentvolumes", json!([volume(0, "a", "1")]));
    api.reply(&first, volume(0, "a", "1"));
    let nodes = async |pods| {
        let mut pvs = ReplicaVolumes::find(&cluster, ID, &operator).await.expect("replicas");
        pvs.complete(pods, &operator).await.expect("replicas");
        pvs.all.into_values().map(|pv| pv.node).collect::<Vec<_>>()
    };
    let checks = async {
        until(|| operator.caches.persistent_volumes.cached().is_some()).await;
        api.reads();
        assert_eq!((nodes(1).await, api.reads()), (vec!["a".to_owned()], vec![first.clone()]));
        let mut marked = volume(0, "a", "2");
        marked["metadata"]["annotations"]["holdfast.io/watch-barrier"] = json!("token");
        api.reply(&first, marked);
        nodes(1).await;
        assert_eq!(api.reads(), [first.as_str()], "a barrier causes no list");
        api.list("persistentvolumes", json!([volume(0, "a", "1"), volume(1, "b", "2")]));
        assert_eq!(nodes(2).await, ["a", "b"], "a new replica must not be placed twice");
        api.list("persistentvolumes", json!([volume(0, "c", "3")]));
        api.reply(&first, volume(0, "c", "3"));
        assert_eq!(nodes(1).await, ["c"]);
    };
    tokio::select! {
        () = operator.caches.persistent_volumes.keep() => unreachable!(),
        () = checks => {}
    }
}

#[tokio::test]
async fn a_volume_whose_claim_was_deleted_stays_reserved() {
    let ((api, operator), cluster) =
        (MockApi::start().await, k8s_api::Cluster::new("hf", Default::default()));
    let mut volume = as_volume(&new(true).new_volume(0, "a".into(), true), true, 0);
    volume.spec.get_or_insert_default().claim_ref.get_or_insert_default().uid = Some("deleted".into());
    ReplicaVolumes::among(&[volume], ID, false).bind(&cluster, 0, &operator).await.expect("bound");
    let claims: Vec<_> = api.changes().iter().map(|change| change.body["spec"]["claimRef"].clone()).collect();
    assert_eq!(claims[0].get("uid"), Some(&json!(null)), "{claims:?}");
    assert!(
        claims.iter().all(|claim| claim["namespace"] == "storage" && claim["name"] == "data-hf-metadata-0")
    );
}

#[test]
fn a_claims_volume_says_whose_it_is() {
    assert_eq!(cluster_of(&claims_volume("csi.holdfast.io", &format!("v1.{ID}.3"))), Some(ID));
    assert_eq!(cluster_of(&claims_volume("csi.example.com", &format!("v1.{ID}.3"))), None);
    assert_eq!(cluster_of(&claims_volume("csi.holdfast.io", "v2.x")), None);
}

#[test]
fn the_volume_of_an_earlier_release_belongs_to_replica_0() {
    let mut volume = as_volume(&new(false).new_volume(0, "a".into(), true), true, 0);
    volume.metadata.labels.as_mut().expect("labels").remove("holdfast.io/replica");
    let pvs = ReplicaVolumes::among(&[volume], ID, false);
    let pv = &pvs.all[&0];
    assert_eq!((pv.volume.as_str(), pv.node.as_str()), (&*format!("holdfast-metadata-{ID}"), "a"));
    assert_eq!(pv.path, "/var/lib/holdfast/metadata");
    assert!(pvs.initialized && pvs.all.len() == 1);
}

#[test]
fn a_cluster_is_initialized_once_marked_or_if_only_its_claims_remain() {
    let pvs = new(false);
    let volumes =
        [0, 1].map(|number| as_volume(&pvs.new_volume(number, number.to_string(), true), false, number));
    // New PVs alone do not mean that metadata exists: the replicas still have to bootstrap the group.
    assert!(!ReplicaVolumes::among(&volumes, ID, false).initialized);
    assert!(!ReplicaVolumes::among(&[], ID, false).initialized);
    assert!(ReplicaVolumes::among(&[], ID, true).initialized);
    assert!(
        ReplicaVolumes::among(&[claims_volume("csi.holdfast.io", &format!("v1.{ID}.3"))], ID, false)
            .initialized
    );
    let noted = as_volume(&pvs.new_volume(2, "c".into(), true), true, 2);
    assert!(ReplicaVolumes::among(&[volumes[0].clone(), noted], ID, false).initialized);
}

#[test]
fn a_new_member_gets_a_directory_that_no_replica_had() {
    let mut pvs = new(true);
    let first = pvs.new_volume(0, "a".into(), true);
    pvs.all.insert(0, first.clone());
    let [one, other] = [1, 1].map(|number| pvs.new_volume(number, "b".into(), false));
    assert!(one.path != other.path && one.path.starts_with("/var/lib/holdfast/metadata-"), "{one:?}");
    assert!(one.volume != other.volume && one.path != first.path);
}

#[test]
fn a_deleted_volume_counts_until_there_is_another_one() {
    let mut pvs = new(true);
    pvs.all.insert(0, pvs.new_volume(0, "a".into(), true));
    let [mut old, next] = ["b", "c"].map(|node| as_volume(&pvs.new_volume(1, node.into(), false), true, 1));
    old.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("a time");
    let pv = |volumes: &[PersistentVolume]| ReplicaVolumes::among(volumes, ID, false).all[&1].clone();
    let first = as_volume(&pvs.all[&0], true, 0);
    let pods =
        |volumes: [&PersistentVolume; 2]| ReplicaVolumes::among(&volumes.map(Clone::clone), ID, false).pods();
    assert_eq!((pods([&first, &old]), pods([&first, &next])), (1, 2));
    assert!(pv(std::slice::from_ref(&old)).is_volume_deleted);
    assert_eq!(pv(&[old.clone(), next.clone()]).node, "c");
    assert_eq!(pv(&[next, old]).node, "c");
}

#[tokio::test]
async fn the_volumes_keep_the_size_of_the_sets_while_there_are_several() {
    let ((api, operator), cluster) =
        (MockApi::start().await, k8s_api::Cluster::new("hf", Default::default()));
    let mut pvs = ReplicaVolumes::on_nodes(&["a", "b", "c", "a"]);
    (pvs.id, pvs.set_size) = (ID, Some(3));
    pvs.assign(&cluster, 4, &[], &operator).await.expect("assigned");
    let parse = |change: crate::mock_api::Change| serde_json::from_value(change.body).expect("a volume");
    let mut applied: Vec<PersistentVolume> = api.changes().into_iter().map(parse).collect();
    let found = |volumes: &[PersistentVolume], pods: usize| {
        let mut pvs = ReplicaVolumes::among(volumes, ID, false);
        (pvs.settle_sets(pods.max(pvs.pods())), pvs.set_size)
    };
    assert_eq!(found(&applied, 3), (6, Some(3)), "an interrupted extension is completed");
    assert_eq!(found(&applied[1..2], 0), (2, None), "the survivor of a recovery");
    applied[3].metadata.deletion_timestamp =
        serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("a time");
    assert_eq!(found(&applied[3..], 4), (4, None), "set 0 grows while the volume of a removed set lingers");
}

#[test]
fn persistent_volumes_match_the_release() {
    let built = [(false, 0), (true, 2)].map(|(initialized, number)| {
        as_volume(&new(initialized).new_volume(number, "node-a".into(), true), initialized, number)
    });
    assert_eq!(json!(built), read("metadata-volumes")["objects"]);
}

/// Reconciles a replica's PV beside agents that run in a directory. Returns whether the spec is refused, the number of
/// deletions, and the new PV.
async fn with_spec(
    spec: serde_json::Value,
    volume: &PersistentVolume,
    agents: Option<&str>,
) -> (bool, usize, PersistentVolume) {
    let (api, operator) = MockApi::start().await;
    let mut cluster = k8s_api::Cluster::new("hf", serde_json::from_value(spec).expect("a spec"));
    let mut pvs = ReplicaVolumes::among(std::slice::from_ref(volume), ID, false);
    let set = Rollout { name: "hf-agent".into(), data_dir: agents.map(str::to_owned), ..Rollout::default() };
    let blocked =
        directories::settle(&mut cluster, &mut [(Component::Agent, set)], &mut pvs, &operator).await;
    pvs.assign(&cluster, 1, &[], &operator).await.expect("assigned");
    let mut changes = api.changes();
    let applied = serde_json::from_value(changes.pop().expect("an apply").body).expect("a volume");
    let deleted = changes.iter().filter(|change| change.what.starts_with("DELETE")).count();
    (blocked.expect("settled").is_some(), deleted, applied)
}

#[tokio::test]
async fn the_directories_change_only_until_there_is_metadata() {
    let (moved, default) = (|| json!({"dataDir": "/data"}), Some(directories::DEFAULT));
    let [empty, begun] = [false, true].map(|is| as_volume(&new(is).new_volume(0, "a".into(), true), is, 0));
    for agents in [default, None] {
        assert_eq!(with_spec(moved(), &begun, agents).await, (true, 0, begun.clone()));
        assert_eq!(
            with_spec(json!({"metadataDir": "/fast"}), &begun, agents).await,
            (false, 0, begun.clone())
        );
    }
    assert!(!with_spec(moved(), &begun, Some("/data")).await.0, "the PV of a restore has no annotation");

    let (is_refused, deleted, mut volume) = with_spec(moved(), &empty, default).await;
    assert_eq!((is_refused, deleted), (false, 2));
    assert_eq!(ReplicaVolume::of(&volume).expect("a replica").path, "/data/metadata");
    assert_ne!(volume.metadata.name, empty.metadata.name);
    // A reinstallation that forgets the value.
    volume.metadata.annotations.get_or_insert_default().insert(super::INITIALIZED.into(), "true".into());
    assert_eq!(with_spec(json!({}), &volume, None).await, (true, 0, volume.clone()));
    assert_eq!(with_spec(moved(), &volume, None).await, (false, 0, volume.clone()));
}
