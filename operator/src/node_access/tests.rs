//! The rule, against a mock API server.

use identity::{Name, Role};
use serde_json::{Value, json};

use super::publish::current;
use super::{Access, AccessError, may_use};
use crate::DRIVER;
use crate::mock_api::{MockApi, until};
use crate::mock_service::MockService;

/// The PersistentVolume of the volume `id`, bound to this claim in the namespace `app`.
fn volume(id: u32, claim: &str) -> Value {
    json!({
        "metadata": {"name": format!("pv-{id}"), "resourceVersion": "1"},
        "spec": {
            "claimRef": {"namespace": "app", "name": claim},
            "csi": {"driver": DRIVER, "volumeHandle": format!("v1.c.{id}")},
        },
        "status": {"phase": "Bound"},
    })
}

fn pod(name: &str, node: &str, volume: Value) -> Value {
    json!({
        "metadata": {"namespace": "app", "name": name, "resourceVersion": "1"},
        "spec": {"nodeName": node, "volumes": [volume]},
    })
}

fn claim(name: &str, is_read_only: bool) -> Value {
    json!({"name": "data", "persistentVolumeClaim": {"claimName": name, "readOnly": is_read_only}})
}

fn gateway(namespace: &str, name: &str, account: &str, command: &[&str]) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name, "resourceVersion": "1"},
        "spec": {"nodeName": "n1", "serviceAccountName": account, "containers": [{"command": command}]},
    })
}

fn with(mut object: Value, part: &str, field: &str, value: Value) -> Value {
    object[part][field] = value;
    object
}

fn fill(api: &MockApi) {
    let foreign = json!({"driver": DRIVER, "volumeHandle": "v1.other.7"});
    let volumes = json!([
        volume(1, "a"),
        volume(2, "b"),
        volume(3, "job-scratch"),
        with(volume(4, "a"), "status", "phase", json!("Released")),
        with(volume(5, "ro"), "spec", "mountOptions", json!(["rw", "noatime,ro"])),
        volume(6, "secret"),
        with(volume(7, "a"), "spec", "csi", foreign),
    ]);
    api.list("persistentvolumes", volumes);
    let mirror = json!({"kubernetes.io/config.mirror": "hash"});
    let deleted = json!("2026-01-01T00:00:00Z");
    let pods = json!([
        with(pod("ending", "n1", claim("a", false)), "metadata", "deletionTimestamp", deleted),
        pod("reader-beside-it", "n1", claim("a", true)),
        pod("reader", "n1", claim("b", true)),
        pod("job", "n2", json!({"name": "scratch", "ephemeral": {}})),
        pod("option", "n2", claim("ro", false)),
        with(pod("mirror", "n2", claim("secret", false)), "metadata", "annotations", mirror),
        with(pod("neighbor", "n2", claim("secret", false)), "metadata", "namespace", json!("other")),
        with(pod("pending", "", claim("secret", false)), "spec", "nodeName", Value::Null),
        pod("forged-node", "s3-0.gateway", claim("secret", false)),
        gateway("storage", "s3-0", "holdfast-gateway", &["--volume=x=volume-1"]),
        gateway("storage", "nfs-abcde", "holdfast-pnfs", &["--read-only", "--volume=y=volume-2"]),
        gateway("app", "s3-0", "holdfast-gateway", &["--volume=x=volume-6"]),
    ]);
    api.list("pods", pods);
    let cluster = json!({
        "apiVersion": "holdfast.io/v1alpha1",
        "kind": "Cluster",
        "metadata": {"namespace": "storage", "name": "hf", "resourceVersion": "1"},
        "spec": {"nodeAccess": {"mode": "Audit", "exemptNodes": ["admin"]}},
    });
    api.list("clusters", json!([cluster]));
}

#[tokio::test]
async fn a_node_gets_the_volumes_of_its_pods_and_a_gateway_those_of_its_command_line() {
    let (api, operator) = MockApi::start().await;
    fill(&api);
    assert_eq!(current(&operator, "c"), None, "the caches are not in sync");
    let checks = async {
        until(|| current(&operator, "c").is_some()).await;
        let nodes = json!({
            "n1": {"read": [2], "write": [1]},
            "n2": {"read": [5], "write": [3]},
            "s3-0.gateway": {"write": ["volume-1"]},
            "nfs.n1.gateway": {"read": ["volume-2"]},
        });
        assert_eq!(
            json!(current(&operator, "c")),
            json!({"mode": "audit", "exempt": ["admin"], "nodes": nodes})
        );

        let mut changes = operator.caches.consumers.changes();
        api.event("pods", "DELETED", pod("ending", "n1", claim("a", false)));
        changes.changed().await.expect("a change");
        assert_eq!(json!(current(&operator, "c"))["nodes"]["n1"], json!({"read": [1, 2]}));
    };
    let caches = &operator.caches;
    tokio::select! {
        () = caches.consumers.keep() => unreachable!(),
        () = caches.persistent_volumes.keep() => unreachable!(),
        () = caches.clusters.keep() => unreachable!(),
        () = checks => {}
    }
}

#[tokio::test]
async fn one_volume_is_decided_by_the_same_rule_without_caches() {
    let ((api, operator), service) = (MockApi::start().await, MockService::default());
    fill(&api);
    let name = |role, node: &str| Name { cluster: uuid::Uuid::nil(), role, node: node.to_owned() };
    for (role, node, volume, expected) in [
        (Role::Client, "n1", 1, Some(Access::ReadWrite)),
        (Role::Client, "n1", 2, Some(Access::ReadOnly)),
        (Role::Client, "n1", 3, None),
        (Role::Client, "n2", 6, None),
        (Role::Client, "admin", 6, Some(Access::ReadWrite)),
        (Role::Client, "s3-0.gateway", 1, Some(Access::ReadWrite)),
        (Role::Client, "s3-0.gateway", 6, None),
        (Role::Agent, "n1", 1, None),
    ] {
        let access = may_use(&operator, &service, &name(role, node), volume).await;
        assert!(!matches!(access, Err(AccessError::Api(_))), "{access:?}");
        assert_eq!(access.ok(), expected, "{role} {node} {volume}");
    }
    api.fail("GET pods");
    let access = may_use(&operator, &service, &name(Role::Client, "n1"), 1).await;
    assert!(matches!(access, Err(AccessError::Api(_))), "{access:?}");
}

#[test]
fn one_namespace_cannot_fill_the_record_of_a_node() {
    let mut volumes: Vec<Value> = (1..=1_500).map(|id| volume(id, &format!("c{id}"))).collect();
    let mut pods: Vec<Value> =
        (1..=1_500).map(|id| pod("p", "n1", claim(&format!("c{id}"), false))).collect();
    volumes.push(with(volume(2_000, "a"), "spec", "claimRef", json!({"namespace": "other", "name": "a"})));
    pods.push(with(pod("p", "n1", claim("a", false)), "metadata", "namespace", json!("other")));
    let pods: Vec<super::Consumer> = serde_json::from_value(json!(pods)).expect("pods");
    let volumes: Vec<super::PersistentVolume> = serde_json::from_value(json!(volumes)).expect("volumes");
    let granted = &super::rule::grants(&pods, &volumes, "c", "storage")["n1"].write;
    assert!(granted.len() == 1_001 && granted.contains(&super::GrantedVolume::Id(2_000)));
}
