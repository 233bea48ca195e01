//! Requests about claims, against an API server on loopback.

use serde_json::{Value, json};

use super::{ClaimPlan, carry_out, plan};
use crate::Operator;
use crate::admin::objects::{claim_spec, storage_classes};
use crate::mock_api::{Change, MockApi};

const CLAIMS: &str = "namespaces/shop/persistentvolumeclaims";
const GIB: u64 = 1 << 30;

fn pv(name: &str, driver: &str, id: u32, claim_uid: Option<&str>) -> Value {
    let csi = json!({"driver": driver, "volumeHandle": format!("v1.c.{id}")});
    json!({"metadata": {"name": name}, "spec": {"csi": csi, "claimRef": {"uid": claim_uid}}})
}

/// The claim `shop/db` of 2 GiB, two claims that are not Holdfast's, and the volume 9 without a claim.
async fn start() -> (MockApi, Operator) {
    let (api, operator) = MockApi::start().await;
    let secret = json!({"encryption": "aes-256-gcm", "csi.storage.k8s.io/node-stage-secret-name": "keys",
        "csi.storage.k8s.io/node-stage-secret-namespace": "${pvc.namespace}"});
    let classes = json!([
        {"metadata": {"name": "holdfast"}, "provisioner": crate::DRIVER},
        {"metadata": {"name": "secret"}, "provisioner": crate::DRIVER, "parameters": secret},
        {"metadata": {"name": "other"}, "provisioner": "csi.example.com"},
    ]);
    api.list("/apis/storage.k8s.io/v1/storageclasses", classes);
    for (name, volume) in [("db", "pv-db"), ("foreign", "pv-foreign"), ("impostor", "pv-db")] {
        let spec = json!({"volumeName": volume, "storageClassName": "holdfast", "accessModes": ["ReadWriteOnce"],
            "volumeMode": "Block", "volumeAttributesClassName": "fast", "resources": {"requests": {"storage": "2Gi"}}});
        api.reply(
            &format!("GET {CLAIMS}/{name}"),
            json!({"metadata": {"name": name, "uid": name}, "spec": spec}),
        );
    }
    let foreign = pv("pv-foreign", "csi.example.com", 8, Some("foreign"));
    api.list("persistentvolumes", json!([pv("pv-db", crate::DRIVER, 7, Some("db")), foreign]));
    set_volume(&api, "none");
    (api, operator)
}

fn set_volume(api: &MockApi, encryption: &str) {
    let status = json!({"volumeID": 9, "volumeHandle": "v1.c.9", "encryption": encryption});
    let volume = json!({"metadata": {"name": "old"}, "spec": {"capacity": "3Gi"}, "status": status});
    api.list("volumes", json!([volume]));
    api.reply("PATCH volumes/old", volume);
}

/// A request for the new claim `shop/new`, with these fields added or replaced.
fn request(action: &str, fields: &Value) -> Value {
    let mut all = json!({"action": action, "claim": "shop/new", "storage_class": "holdfast",
        "access_modes": ["ReadWriteMany"], "bytes": 2 * GIB, "volume_id": 9});
    all.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
    all
}

/// The HTTP status of a request that the operator carries out, and the writes that it has made.
async fn send(api: &MockApi, operator: &Operator, request: Value) -> (u16, Vec<Change>) {
    let done = carry_out(operator, serde_json::from_value(request).expect("a request")).await;
    (done.map_or_else(|error| error.status.as_u16(), |()| 200), api.changes())
}

#[tokio::test]
async fn a_claim_is_created_cloned_and_expanded_only_through_kubernetes() {
    let (api, operator) = start().await;
    for source in [None, Some("db")] {
        let fields = json!({"source": source.map(|name| format!("shop/{name}"))});
        let (status, changes) = send(&api, &operator, request("create", &fields)).await;
        let [Change { what, body }] = &changes[..] else { panic!("{status}: {changes:?}") };
        assert_eq!((what, &body["metadata"]["name"]), (&format!("POST {CLAIMS}"), &json!("new")));
        assert_eq!(body["spec"]["resources"]["requests"]["storage"], "2Gi");
        assert_eq!(body["spec"]["dataSource"]["name"], json!(source));
        assert_eq!(body["spec"]["volumeMode"], json!(source.map(|_| "Block")));
    }
    let (_, changes) = send(&api, &operator, request("create", &json!({"block": true}))).await;
    assert_eq!(changes[0].body["spec"]["volumeMode"], "Block");
    let (status, changes) =
        send(&api, &operator, request("expand", &json!({"claim": "shop/db", "bytes": 3 * GIB}))).await;
    let [Change { what, body }] = &changes[..] else { panic!("{status}: {changes:?}") };
    assert_eq!(*what, format!("PATCH {CLAIMS}/db"));
    assert_eq!(
        *body,
        json!({"metadata": {"uid": "db"}, "spec": {"resources": {"requests": {"storage": "3Gi"}}}})
    );
}

#[tokio::test]
async fn nothing_is_written_for_bad_input_or_for_another_driver() {
    let (api, operator) = start().await;
    for (action, fields, expected) in [
        ("create", json!({"claim": "shop/../a"}), 400),
        ("create", json!({"access_modes": []}), 400),
        ("create", json!({"bytes": 0}), 400),
        ("create", json!({"claim": "shop/db"}), 409),
        ("create", json!({"claim": "storage/data"}), 409),
        ("create", json!({"storage_class": "other"}), 409),
        ("create", json!({"source": "shop/db", "bytes": GIB}), 409),
        ("create", json!({"source": "shop/db", "claim": "wiki/new"}), 409),
        ("create", json!({"source": "shop/foreign"}), 404),
        ("expand", json!({"claim": "shop/db", "bytes": GIB}), 409),
        ("expand", json!({"claim": "shop/foreign"}), 404),
        ("expand", json!({"claim": "shop/impostor"}), 404),
        ("bind", json!({"claim": "shop/db"}), 409),
    ] {
        let (status, changes) = send(&api, &operator, request(action, &fields)).await;
        assert_eq!((status, changes.len()), (expected, 0), "{action} {fields}");
    }
}

#[tokio::test]
async fn a_volume_gets_one_persistent_volume_that_is_reserved_for_its_claim() {
    let (api, operator) = start().await;
    for (existing, is_free) in [
        (pv("holdfast-old", crate::DRIVER, 9, Some("gone")), false),
        (pv("holdfast-old", crate::DRIVER, 7, None), false),
        (pv("another", crate::DRIVER, 9, None), false),
        (pv("holdfast-old", crate::DRIVER, 9, None), true),
        (pv("another", crate::DRIVER, 7, Some("db")), true),
    ] {
        api.list("persistentvolumes", json!([existing]));
        let (status, changes) = send(&api, &operator, request("bind", &json!({}))).await;
        assert_eq!((status, changes.len()), if is_free { (200, 3) } else { (409, 0) }, "{existing}");
        let [persistent, volume, claim] = &changes[..] else { continue };
        let spec = &persistent.body["spec"];
        assert_eq!(spec["claimRef"], json!({"namespace": "shop", "name": "new"}));
        assert_eq!(spec["csi"]["volumeAttributes"]["shared"], "true");
        assert_eq!(volume.body["spec"]["accessModes"], spec["accessModes"]);
        assert_eq!(claim.body["spec"]["volumeName"], "holdfast-old");
    }
}

#[tokio::test]
async fn an_encrypted_volume_gets_the_secret_of_its_class() {
    let (api, operator) = start().await;
    set_volume(&api, "aes-256-gcm");
    assert_eq!(send(&api, &operator, request("bind", &json!({}))).await.0, 409);
    let (_, changes) = send(&api, &operator, request("bind", &json!({"storage_class": "secret"}))).await;
    assert_eq!(
        changes[0].body["spec"]["csi"]["nodeStageSecretRef"],
        json!({"name": "keys", "namespace": "shop"})
    );
}

#[tokio::test]
async fn without_the_permission_for_the_claim_no_persistent_volume_is_created() {
    let (api, operator) = start().await;
    api.forbid(&format!("POST {CLAIMS}"));
    let bind = serde_json::from_value(request("bind", &json!({}))).expect("a request");
    let error = carry_out(&operator, bind).await.expect_err("forbidden");
    assert!(error.why.contains("kubectl -n shop create rolebinding"), "{error}");
    assert_eq!((error.status.as_u16(), api.changes().len()), (403, 0));
}

#[tokio::test]
async fn a_plan_changes_nothing_until_another_client_applies_it() {
    let ((api, operator), (users_api, user)) = (start().await, start().await);
    let planned =
        plan(&operator, serde_json::from_value(request("bind", &json!({}))).expect("a request")).await;
    let text = admin_api::exact::to_string(&planned.expect("a plan")).expect("JSON");
    serde_json::from_str::<ClaimPlan>(&text).expect("a plan").apply(&user.client).await.expect("applied");
    assert_eq!((api.changes().len(), users_api.changes().len()), (0, 3));
}

#[tokio::test]
async fn the_api_shows_the_classes_of_holdfast_without_their_secrets() {
    let (api, operator) = start().await;
    let classes = json!(storage_classes(&operator).await.expect("listed"));
    assert_eq!((&classes[1]["options"], &classes[2]), (&json!({"encryption": "aes-256-gcm"}), &Value::Null));
    let class = json!({"metadata": {"name": "fast"}, "parameters": {"compression": "lz4"}});
    api.reply("GET /apis/storage.k8s.io/v1/volumeattributesclasses/fast", class);
    let spec = claim_spec(&operator, "shop/db").await.expect("a claim");
    assert_eq!(
        (spec.requested_bytes, json!(spec.attributes)),
        (Some(2 * GIB), json!({"compression": "lz4"}))
    );
}
