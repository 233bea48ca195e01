use std::sync::Arc;
use std::time::Instant;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use uuid::Uuid;

use super::offers::Storage;
use super::{Observed, REPORT_AGE_MAX, sync, wanted};
use crate::cluster::Report;
use crate::mock_api::MockApi;

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn parse<T: DeserializeOwned>(document: Value) -> T {
    serde_json::from_value(document).expect("a valid document")
}

/// Its host name differs from its name.
fn node(name: &str) -> Arc<Node> {
    let pool = if name == "e" { "apps" } else { "disks" };
    let labels = json!({"kubernetes.io/hostname": format!("host-{name}"), "pool": pool});
    Arc::new(parse(json!({"metadata": {"name": name, "labels": labels}})))
}

fn class(parameters: Value) -> StorageClass {
    parse(json!({
        "metadata": {"name": "local"}, "provisioner": crate::DRIVER, "volumeBindingMode": "WaitForFirstConsumer",
        "parameters": parameters,
    }))
}

fn local() -> StorageClass {
    class(json!({"locality": "Strict"}))
}

fn disk(node: &str, class: &str, bytes: u64, free: u64) -> Value {
    json!({"node": node, "class": class, "state": "ok", "data_bytes": bytes, "free_bytes": free})
}

fn report(disks: &[Value], placement: Value) -> Report {
    parse(json!({"version": "0", "state": "ready", "disks": disks, "placement": placement}))
}

fn storage(spec: Value, disks: &[Value]) -> Storage {
    Storage::new(&Cluster::new("hf", parse(spec)), &report(disks, json!({})))
}

fn objects(class: StorageClass, storage: Option<&Storage>) -> Vec<CSIStorageCapacity> {
    wanted(&[Arc::new(class)], storage, &NODES.map(node))
}

/// The scheduler's check.
fn admits(objects: &[CSIStorageCapacity], node: &Node, bytes: u64) -> bool {
    objects.iter().any(|object| {
        let (selector, labels) = (object.node_topology.clone().expect("a selector"), node.labels());
        let limit = k8s_api::Quantity::Text(object.capacity.clone().expect("a capacity").0).bytes();
        limit.expect("a size") >= bytes
            && selector.match_labels.iter().flatten().all(|(key, value)| labels.get(key) == Some(value))
            && selector.match_expressions.iter().flatten().all(|one| {
                let values = one.values.as_ref().filter(|values| !values.is_empty()).expect("values");
                values.contains(&labels[&one.key]) == (one.operator == "In")
            })
    })
}

/// The nodes that the scheduler may select for a claim of this size.
fn chosen(objects: &[CSIStorageCapacity], bytes: u64) -> String {
    NODES.into_iter().filter(|name| admits(objects, &node(name), bytes)).collect()
}

#[test]
fn local_claims_avoid_a_node_without_disks_a_full_one_and_one_that_is_too_small() {
    let mut ceded = disk("b", "ssd", 60, 10);
    ceded["ceded_bytes"] = json!(40);
    let disks = [disk("a", "ssd", 100, 0), disk("a", "ssd", 100, 16), ceded, disk("c", "ssd", 1000, 150)];
    for spec in [json!({}), json!({"storage": {"nodeSelector": {"pool": "disks"}}})] {
        let all = objects(local(), Some(&storage(spec, &disks)));
        assert_eq!([1, 100, 101, 1 << 40].map(|bytes| chosen(&all, bytes)), ["ab", "ab", "a", "a"]);
        assert!(admits(&all, &node("new"), 1 << 40));
    }
}

#[test]
fn a_node_needs_the_device_classes_of_the_claim() {
    let disks = [
        disk("a", "ssd", 100, 100),
        disk("a", "hdd", 900, 900),
        disk("b", "ssd", 200, 200),
        disk("c", "hdd", 50, 50),
        disk("c", "ssd", 100, 0),
    ];
    for (spec, mut parameters, expected) in [
        (json!({}), json!({"deviceClass": "ssd"}), ["ab", "b"]),
        (json!({"deviceClass": "ssd"}), json!({}), ["ab", "b"]),
        (json!({"deviceClass": "ssd"}), json!({"deviceClass": "any"}), ["abc", "ab"]),
        (json!({}), json!({"deviceClass": "ssd", "coldDeviceClass": "hdd"}), ["a", "a"]),
        (json!({}), json!({"deviceClass": "ssd", "tier": "tier"}), ["ab", "ab"]),
    ] {
        parameters["locality"] = json!("strict");
        let all = objects(class(parameters.clone()), Some(&storage(spec, &disks)));
        assert_eq!([1, 151].map(|bytes| chosen(&all, bytes)), expected, "{parameters}");
    }
}

#[test]
fn drained_and_failed_storage_takes_no_claim() {
    let mut disks = NODES.map(|name| disk(name, "ssd", 100, 100));
    (disks[1]["uuid"], disks[2]["state"]) = (json!(Uuid::max()), json!("failed"));
    (disks[3]["state"], disks[3]["free_bytes"]) = (json!("away"), json!(0));
    let leaving =
        json!({"name": "e", "zone": "", "state": "draining", "online": true, "disks": [], "has_data": true});
    let report = report(&disks, json!({"drained_disks": [Uuid::max()], "nodes": [leaving]}));
    let storage = Storage::new(&Cluster::new("hf", parse(json!({}))), &report);
    assert_eq!(chosen(&objects(local(), Some(&storage)), 1), "a");
}

#[test]
fn nothing_that_is_unknown_or_independent_of_the_node_blocks_a_claim() {
    let (known, full) =
        (storage(json!({}), &[disk("a", "ssd", 9, 9)]), storage(json!({}), &[disk("a", "ssd", 9, 0)]));
    let mut untracked = local();
    untracked.annotations_mut().insert("holdfast.io/track-capacity".into(), "false".into());
    for all in [
        objects(local(), None),
        objects(local(), Some(&full)),
        wanted(&[Arc::new(local())], Some(&known), &[]),
        objects(untracked, Some(&known)),
        objects(class(json!({"locality": "preferred", "deviceClass": "ssd"})), Some(&known)),
        objects(class(json!({"locality": "strict", "node": "a"})), Some(&known)),
        objects(class(json!({"locality": "strict", "deviceClass": "tape"})), Some(&known)),
    ] {
        assert_eq!((all.len(), chosen(&all, 1 << 50).as_str()), (1, "abcde"));
    }
    assert!(objects(StorageClass { volume_binding_mode: None, ..local() }, Some(&known)).is_empty());

    let (observed, before) = (Observed::default(), Instant::now());
    observed.set(&Cluster::new("hf", parse(json!({}))), &report(&[], json!({})));
    assert!(
        observed.current(before).is_some() && observed.current(Instant::now() + REPORT_AGE_MAX).is_none()
    );
}

#[tokio::test]
async fn objects_are_replaced_without_a_gap_and_only_when_the_answer_changes() {
    let (api, operator) = MockApi::start().await;
    let with_free = |free| {
        objects(local(), Some(&storage(json!({}), &[disk("a", "ssd", 100, 90), disk("b", "ssd", 100, free)])))
    };
    let published = Vec::from_iter(with_free(90).into_iter().map(Arc::new));
    api.reply(&format!("DELETE csistoragecapacities/{}", published[0].name_any()), json!(*published[0]));
    let verbs = async |free: u64| {
        let is_done = sync(&operator, with_free(free), &published).await.is_ok();
        let all = api.changes();
        (is_done, Vec::from_iter(all.iter().filter_map(|one| one.what.split(' ').next())).join(" "))
    };
    assert_eq!(verbs(20).await, (true, String::new()));
    assert_eq!(verbs(10).await, (true, "POST DELETE".to_owned()));
    api.fail("POST csistoragecapacities");
    assert_eq!(verbs(10).await, (false, "POST".to_owned()));
}
