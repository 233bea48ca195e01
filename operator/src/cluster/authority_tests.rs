use std::sync::Arc;

use identity::Authority;
use k8s_api::{Cluster, ClusterSpec, ClusterStatus};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{MISSING, SYNC_OPTIONS, choose_id, find_or_create, restore_if_deleted, secret};
use crate::cluster::ReconcileError;
use crate::mock_api::{Change, MockApi};

const ID: Uuid = Uuid::from_u128(7);

/// A Cluster that has been reconciled before.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new("hf", ClusterSpec::default());
    cluster.metadata.namespace = Some("storage".into());
    cluster.status = Some(ClusterStatus { cluster_id: Some(ID.to_string()), ..ClusterStatus::default() });
    cluster
}

fn authority() -> Arc<Authority> {
    Arc::new(Authority::new(ID).expect("a CA"))
}

/// Gives the cluster a PersistentVolume and, if `has_pods` is set, a workload.
fn install(api: &MockApi, has_pods: bool) {
    api.list("persistentvolumes", json!([{"metadata": {"labels": {"holdfast.io/cluster": ID}}}]));
    if has_pods {
        api.reply("GET daemonsets/hf-agent", json!({"metadata": {}}));
    }
}

fn summary(changes: &[Change]) -> Vec<String> {
    let one = |change: &Change| match change.body["reason"].as_str() {
        Some(reason) => format!("event {reason}"),
        None => change.what.clone(),
    };
    changes.iter().map(one).collect()
}

#[tokio::test]
async fn a_deleted_secret_is_restored_from_memory() {
    let ((api, operator), known) = (MockApi::start().await, authority());
    install(&api, true);
    let found = find_or_create(&cluster(), Some(Arc::clone(&known)), &operator).await.expect("a CA");
    assert_eq!(found.certificate(), known.certificate());
    let changes = api.changes();
    assert_eq!(summary(&changes), ["POST secrets", "event CARestored"]);
    assert_eq!(changes[0].body, json!(secret(&cluster(), &known)));
    // A standby does the same.
    api.list("clusters", json!([cluster()]));
    restore_if_deleted(&known, &operator).await.expect("no failure");
    assert_eq!(summary(&api.changes()), ["POST secrets", "event CARestored"]);
}

#[tokio::test]
async fn no_new_ca_is_created_while_pods_use_the_lost_one() {
    let (api, operator) = MockApi::start().await;
    install(&api, true);
    let Err(ReconcileError::Blocked(blocked)) = find_or_create(&cluster(), None, &operator).await else {
        panic!("the reconcile must stop");
    };
    assert_eq!(blocked.reason, MISSING);
    assert_eq!(summary(&api.changes()), ["event CAMissing"]);
    // A failed request is no proof that there are no pods.
    api.fail("GET daemonsets/hf-agent");
    assert!(matches!(find_or_create(&cluster(), None, &operator).await, Err(ReconcileError::Api(_))));
    assert!(api.changes().is_empty());
}

#[tokio::test]
async fn without_workloads_the_data_gets_a_new_ca_and_keeps_its_id() {
    let (api, operator) = MockApi::start().await;
    install(&api, false);
    assert_eq!(find_or_create(&cluster(), None, &operator).await.expect("a CA").cluster(), ID);
    assert_eq!(summary(&api.changes()), ["POST secrets", "event CAReplaced"]);
}

#[tokio::test]
async fn the_ca_of_an_erased_cluster_is_not_restored() {
    let ((api, operator), erased) = (MockApi::start().await, authority());
    api.list("persistentvolumes", json!([]));
    api.list("clusters", json!([cluster()]));
    restore_if_deleted(&erased, &operator).await.expect("no failure");
    assert!(api.changes().is_empty());
    assert_ne!(find_or_create(&cluster(), Some(erased), &operator).await.expect("a CA").cluster(), ID);
    assert_eq!(summary(&api.changes()), ["POST secrets"]);
}

#[tokio::test]
async fn the_spec_can_ask_for_another_cluster() {
    let ((api, operator), mut cluster, other) = (MockApi::start().await, cluster(), Uuid::from_u128(8));
    install(&api, true);
    cluster.spec.cluster_id = Some(other.to_string());
    assert_eq!(find_or_create(&cluster, Some(authority()), &operator).await.expect("a CA").cluster(), other);
}

#[tokio::test]
async fn the_secret_of_an_earlier_release_is_protected_from_pruning_once() {
    let (api, operator) = MockApi::start().await;
    let current = json!(secret(&cluster(), &authority()));
    assert!(current["metadata"]["labels"]["app.kubernetes.io/instance"].is_null());
    let mut released = current.clone();
    released["metadata"] = json!({"name": "hf-ca", "labels": {"app.kubernetes.io/instance": "hf"}});
    api.reply("GET secrets/hf-ca", released);
    find_or_create(&cluster(), None, &operator).await.expect("a CA");
    let changes = api.changes();
    assert_eq!(summary(&changes), ["PATCH secrets/hf-ca"]);
    let patched = &changes[0].body["metadata"];
    assert_eq!(patched["labels"].get("app.kubernetes.io/instance"), Some(&Value::Null));
    assert_eq!(patched["annotations"][SYNC_OPTIONS], "Prune=false,Delete=false");
    api.reply("GET secrets/hf-ca", current);
    find_or_create(&cluster(), None, &operator).await.expect("a CA");
    assert!(api.changes().is_empty());
}

#[tokio::test]
async fn a_damaged_or_exchanged_secret_is_reported() {
    let (api, operator) = MockApi::start().await;
    api.reply("GET secrets/hf-ca", json!(secret(&cluster(), &authority())));
    find_or_create(&cluster(), Some(authority()), &operator).await.expect("a CA");
    assert_eq!(summary(&api.changes()), ["event CAReplaced"]);
    api.reply("GET secrets/hf-ca", json!({"metadata": {"name": "hf-ca"}}));
    let found = find_or_create(&cluster(), None, &operator).await;
    assert!(matches!(found, Err(ReconcileError::Blocked(blocked)) if blocked.reason == MISSING));
    assert_eq!(summary(&api.changes()), ["event CAMissing"]);
}

#[test]
fn a_cluster_goes_on_with_what_one_left() {
    let [one, two] = [Uuid::from_u128(1), Uuid::from_u128(2)];
    let id = |asked: Option<Uuid>, left: &[Uuid]| choose_id(asked, &left.iter().copied().collect());
    assert_eq!(id(None, &[one]).expect("the only one"), one);
    assert_eq!(id(Some(two), &[one]).expect("as asked"), two);
    assert!(![one, two].contains(&id(None, &[]).expect("a new one")));
    let blocked = id(None, &[one, two]).expect_err("it is ambiguous");
    assert!(blocked.message.contains(&one.to_string()) && blocked.next.contains("clusterID"), "{blocked:?}");
}
