use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{SkipReason, by_claims, to_fence};

const ID: Uuid = Uuid::from_u128(7);

fn volume(claim: &str, more: &Value) -> PersistentVolume {
    let mut spec =
        json!({"claimRef": {"namespace": "apps", "name": claim}, "accessModes": ["ReadWriteOnce"]});
    spec.as_object_mut().expect("fields").extend(more.as_object().expect("fields").clone());
    serde_json::from_value(json!({"metadata": {"name": claim}, "spec": spec})).expect("a volume")
}

fn csi(driver: &str, handle: &str) -> Value {
    json!({"csi": {"driver": driver, "volumeHandle": handle}})
}

fn claim(name: &str) -> Value {
    json!({"name": name, "persistentVolumeClaim": {"claimName": name}})
}

/// The decision about a pod of a StatefulSet with these volumes; `more` replaces fields by their paths.
fn decide(volumes: &[Value], more: &Value) -> Result<Vec<u32>, SkipReason> {
    let ours = |number: u32| csi("csi.holdfast.io", &format!("v1.{ID}.{number}"));
    let other_cluster = csi("csi.holdfast.io", &format!("v1.{}.3", Uuid::from_u128(8)));
    let mut shared = csi("csi.example.com", "x");
    shared["accessModes"] = json!(["ReadOnlyMany"]);
    let mut strict = ours(6);
    let on_node = json!({"key": volume_api::NODE_LABEL, "operator": "In", "values": ["n"]});
    strict["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}});
    let mut block = ours(7);
    (block["volumeMode"], block["accessModes"]) = (json!("Block"), json!(["ReadWriteMany"]));
    let all = [
        volume("disk", &block),
        volume("strict", &strict),
        volume("data", &ours(3)),
        volume("log", &ours(4)),
        volume("db-0-short", &ours(5)),
        volume("foreign", &csi("csi.example.com", "v1.x.3")),
        volume("local", &json!({"local": {"path": "/mnt/disk"}})),
        volume("shared", &shared),
        volume("old", &other_cluster),
    ];
    let mut pod = json!({
        "metadata": {"namespace": "apps", "name": "db-0", "ownerReferences": [
            {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "u", "controller": true},
        ]},
        "spec": {"nodeName": "n", "containers": [], "volumes": volumes},
        "status": {"phase": "Running"},
    });
    for (path, value) in more.as_object().expect("paths") {
        *pod.pointer_mut(path).expect("it is there") = value.clone();
    }
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    to_fence(&pod, &by_claims(&all), ID)
}

#[test]
fn a_shared_block_volume_is_fenced_like_any_other() {
    let devices = json!([{"name": "disk", "devicePath": "/dev/disk"}]);
    let containers = json!({"/spec/containers": [{"name": "vm", "volumeDevices": devices}]});
    assert_eq!(decide(&[claim("disk")], &containers), Ok(vec![7]));
}

#[test]
fn a_pod_moves_if_all_of_its_writable_volumes_can_be_fenced() {
    let (data, log, as_is) = (claim("data"), claim("log"), json!({}));
    assert_eq!(decide(&[data.clone(), log], &as_is), Ok(vec![3, 4]));
    let own = [
        json!({"name": "a", "emptyDir": {}}),
        json!({"name": "b", "configMap": {"name": "b"}}),
        json!({"name": "c", "hostPath": {"path": "/tmp"}}),
        json!({"name": "d", "nfs": {"server": "s", "path": "/", "readOnly": true}}),
        json!({"name": "e", "persistentVolumeClaim": {"claimName": "foreign", "readOnly": true}}),
        claim("shared"),
        json!({"name": "short", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}),
        data.clone(),
    ];
    assert_eq!(decide(&own, &as_is), Ok(vec![5, 3]));
    assert_eq!(decide(&[data], &json!({"/status/phase": "Pending"})), Ok(vec![3]));
}

#[test]
fn a_pod_stays_if_a_writable_volume_cannot_be_fenced() {
    for other in [
        claim("foreign"),
        claim("local"),
        claim("old"),
        claim("unbound"),
        json!({"name": "nfs", "nfs": {"server": "s", "path": "/"}}),
    ] {
        let name = other["name"].as_str().expect("a name").to_owned();
        assert_eq!(decide(&[claim("data"), other], &json!({})), Err(SkipReason::Foreign(name)));
    }
}

#[test]
fn a_pod_stays_with_its_strict_volume() {
    assert_eq!(
        decide(&[claim("strict"), claim("data")], &json!({})),
        Err(SkipReason::Local("strict".into()))
    );
}

#[test]
fn a_pod_stays_without_a_controller_or_if_it_opted_out() {
    let with = |path: &str, value: Value| decide(&[claim("data")], &json!({path: value}));
    assert_eq!(with("/metadata/ownerReferences", json!([])), Err(SkipReason::NoController));
    assert_eq!(with("/metadata/ownerReferences/0/controller", json!(false)), Err(SkipReason::NoController));
    assert_eq!(with("/metadata/ownerReferences/0/kind", json!("DaemonSet")), Err(SkipReason::NoController));
    assert_eq!(with("/status/phase", json!("Succeeded")), Err(SkipReason::HasEnded));
    let annotated = |wish: &str| {
        let metadata = json!({"namespace": "apps", "name": "db-0", "annotations": {"holdfast.io/failover": wish},
            "ownerReferences": [{"apiVersion": "v1", "kind": "ReplicaSet", "name": "r", "uid": "u", "controller": true}]});
        with("/metadata", metadata)
    };
    assert_eq!(annotated("disabled"), Err(SkipReason::OptedOut));
    assert_eq!(annotated("Off"), Err(SkipReason::OptedOut));
    assert_eq!(annotated("enabled"), Ok(vec![3]));
}

#[test]
fn pods_without_volumes_of_the_cluster_are_ignored() {
    for volumes in
        [vec![], vec![claim("foreign")], vec![claim("old")], vec![json!({"name": "a", "emptyDir": {}})]]
    {
        assert_eq!(decide(&volumes, &json!({})), Err(SkipReason::UsesNone));
    }
}
