mod isolation;

use k8s_api::{Gateway, GatewayStatus};
use serde_json::{Value, json};

use super::{Context, status};
use crate::Operator;
use crate::cluster::Installation;
use crate::mock_api::{Change, MockApi};
use crate::mock_service::MockService;
use crate::workload::SyncError;
use crate::workload::observe::Address;

const SET: &str = "PATCH statefulsets/g-gateway";

/// A gateway that exports the claims `a` and `b`.
fn gateway(protocol: &str) -> Gateway {
    let exports =
        ["a", "b"].map(|claim| json!({"namespace": "apps", "claim": claim, "name": claim.repeat(3)}));
    let secret = (protocol != "NFS").then_some("access");
    let spec =
        json!({"protocol": protocol, "exports": exports, "networks": ["10.1.2.3/16"], "secret": secret});
    serde_json::from_value(
        json!({"metadata": {"name": "g", "namespace": "storage", "uid": "u"}, "spec": spec}),
    )
    .expect("a Gateway")
}

/// Adds a consenting claim and its volume, with one value changed.
fn add_claim(api: &MockApi, name: &str, id: u32, change: Option<(&str, Value)>) {
    let mut both = json!({
        "claim": {
            "metadata": {"uid": name, "labels": {"gateway.holdfast.io/g": "allow"}},
            "spec": {"volumeName": name},
            "status": {"phase": "Bound"},
        },
        "volume": {
            "accessModes": ["ReadWriteMany"],
            "volumeMode": "Filesystem",
            "claimRef": {"uid": name},
            "persistentVolumeReclaimPolicy": "Delete",
            "csi": {
                "driver": crate::DRIVER,
                "volumeHandle": format!("v1.c.{id}"),
                "volumeAttributes": {"shared": "true"},
                "nodeStageSecretRef": null,
            },
        },
    });
    if let Some((pointer, value)) = change {
        *both.pointer_mut(pointer).expect(pointer) = value;
    }
    api.reply(&format!("GET namespaces/apps/persistentvolumeclaims/{name}"), both["claim"].take());
    api.reply(&format!("GET persistentvolumes/{name}"), json!({"spec": both["volume"]}));
}

async fn start() -> (MockApi, Operator) {
    let (api, operator) = MockApi::start().await;
    api.list("pods", json!([]));
    api.list("nodes", json!([]));
    api.list("statefulsets", json!([]));
    add_claim(&api, "a", 1, None);
    add_claim(&api, "b", 2, None);
    (api, operator)
}

async fn sync(gateway: &Gateway, operator: &Operator) -> Result<GatewayStatus, SyncError> {
    let context = Context { gateway, installation: &Installation::default(), operator };
    Ok(status::of(gateway, &context.sync(&MockService::default()).await?))
}

fn body<'a>(changes: &'a [Change], what: &str) -> Option<&'a Value> {
    changes.iter().find(|change| change.what == what).map(|change| &change.body)
}

fn container(api: &MockApi) -> Value {
    body(&api.changes(), SET).expect("a StatefulSet")["spec"]["template"]["spec"]["containers"][0].clone()
}

#[tokio::test]
async fn only_claims_that_consent_and_own_their_volume_are_exported() {
    let (api, operator) = start().await;
    for (pointer, value, why) in [
        ("/claim/metadata/labels", json!({"gateway.holdfast.io/other": "allow"}), "its owner has not run"),
        ("/claim/metadata/labels", json!({"gateway.holdfast.io/g": "deny"}), "its owner has not run"),
        ("/claim/spec/volumeName", json!("a"), "is not bound"),
        ("/volume/csi/volumeHandle", json!("v1.other.2"), "not a volume of this"),
        ("/volume/csi/volumeAttributes", json!({}), "is for one node"),
        ("/volume/volumeMode", json!("Block"), "is a block volume"),
        ("/volume/accessModes", json!(["ReadOnlyMany"]), "set readOnly"),
        ("/volume/csi/nodeStageSecretRef", json!({"name": "k", "namespace": "apps"}), "set keySecret"),
        ("/volume/csi/nodeStageSecretRef", json!({"name": "k", "namespace": "storage"}), "Secret k does not"),
    ] {
        add_claim(&api, "b", 2, Some((pointer, value)));
        let message = sync(&gateway("NFS"), &operator).await.expect("a status").message.expect(why);
        assert!(message.contains(why), "{message}");
        let expected = json!(["holdfast", "gateway", "nfs", "--allow=10.1.0.0/16", "--volume=aaa=volume-1"]);
        assert_eq!(container(&api)["command"], expected);
    }
}

#[tokio::test]
async fn an_outage_removes_no_export() {
    let (api, operator) = start().await;
    api.fail("GET persistentvolumes/b");
    sync(&gateway("NFS"), &operator).await.expect_err("undecided");
    assert!(api.changes().is_empty());
}

#[tokio::test]
async fn a_spec_that_cannot_be_applied_stops_the_pods_only_if_consent_is_missing() {
    let (api, operator) = start().await;
    api.reply("GET secrets/access", json!({"data": {"keys.json": ""}}));
    let mut s3 = gateway("S3");
    s3.spec.s3 = serde_json::from_value(json!({"tlsSecret": "tls"})).expect("options");
    for is_withdrawn in [false, true] {
        add_claim(&api, "b", 2, is_withdrawn.then(|| ("/claim/metadata/labels", json!({}))));
        let status = sync(&s3, &operator).await.expect("a status");
        assert!(status.message.expect("a problem").starts_with("Secret tls does not exist"));
        let changes = api.changes();
        assert!(body(&changes, SET).is_none());
        assert_eq!(body(&changes, "DELETE statefulsets/g-gateway").is_some(), is_withdrawn);
    }
}

#[tokio::test]
async fn the_pods_stop_when_their_keys_or_users_are_deleted() {
    for protocol in ["S3", "SMB"] {
        let (api, operator) = start().await;
        api.list("persistentvolumeclaims", json!([]));
        for expected in ["Secret access does not exist", "Secret access has no entry"] {
            let status = sync(&gateway(protocol), &operator).await.expect("a status");
            assert!(status.message.expect("a problem").starts_with(expected));
            let changes = api.changes();
            assert!(
                body(&changes, SET).is_none() && body(&changes, "DELETE statefulsets/g-gateway").is_some()
            );
            api.reply("GET secrets/access", json!({"data": {"other": ""}}));
        }
        api.fail("GET secrets/access");
        sync(&gateway(protocol), &operator).await.expect_err("undecided");
        assert!(body(&api.changes(), "DELETE statefulsets/g-gateway").is_none());
    }
}

#[tokio::test]
async fn nfs_admits_nodes_and_pods_only_on_request() {
    let (api, operator) = start().await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "10.2.0.1"}]});
    api.list(
        "nodes",
        json!([{"metadata": {"name": "n"}, "spec": {"podCIDRs": ["10.3.0.0/24"]}, "status": status}]),
    );
    api.list("pods", json!([{"metadata": {"name": "p"}, "status": {"podIPs": [{"ip": "10.4.0.1"}]}}]));
    for (network, running, is_wanted, is_applied, is_reported) in [
        ("10.1.0.0/16", None, false, true, false),
        ("10.2.0.0/16", None, false, false, true),
        ("10.3.0.7/32", None, false, false, true),
        ("10.4.0.0/16", None, false, false, true),
        ("0.0.0.0/0", None, true, true, false),
        ("0.0.0.0/0", Some("10.2.0.0/16"), false, false, true),
        ("10.2.0.0/16", Some("10.2.0.0/16"), false, true, true),
        ("10.2.0.0/24", Some("10.2.0.0/16"), false, true, true),
    ] {
        if let Some(running) = running {
            let container = json!({"name": "gateway", "command": [format!("--allow={running}")]});
            api.reply(
                "GET statefulsets/g-gateway",
                json!({"spec": {"template": {"spec": {"containers": [container]}}}}),
            );
        }
        let mut nfs = gateway("NFS");
        nfs.spec.networks = vec![network.to_owned()];
        nfs.spec.nfs = serde_json::from_value(json!({"allowClusterNetworks": is_wanted})).expect("options");
        let installation = &Installation::default();
        let context = Context { gateway: &nfs, installation, operator: &operator };
        let mut observed = context.sync(&MockService::default()).await.expect("a status");
        // The mock starts no pod.
        observed.shortage = None;
        let conditions = status::of(&nfs, &observed).conditions;
        let reported = conditions.iter().find(|one| one.reason == "NetworksIncludeCluster");
        let expected = is_reported.then_some(if is_applied { "Degraded" } else { "Ready" });
        assert_eq!(reported.map(|one| one.r#type.as_str()), expected, "{network}");
        let changes = api.changes();
        assert_eq!([body(&changes, SET).is_some(), !changes.is_empty()], [is_applied; 2], "{network}");
    }
}

#[tokio::test]
async fn the_image_stays_until_the_cluster_is_updated() {
    let (api, operator) = start().await;
    let template = json!({"spec": {"containers": [{"name": "gateway", "image": "old"}]}});
    api.reply("GET statefulsets/g-gateway", json!({"spec": {"template": template}}));
    sync(&gateway("NFS"), &operator).await.expect("a status");
    assert_eq!(container(&api)["image"], "old");
}

#[tokio::test]
async fn an_old_image_gets_no_flag_that_it_would_refuse() {
    let (api, operator) = start().await;
    api.reply("GET secrets/access", json!({"data": {"users.json": ""}}));
    api.list("persistentvolumeclaims", json!([]));
    let mut smb = gateway("SMB");
    smb.spec.smb = serde_json::from_value(json!({"options": {"deadtime": "1"}})).expect("options");
    let variables = json!([{"name": "HOLDFAST_PORTMAPPER", "value": "[::]:2111"}]);
    for (gateway, field, setting, text) in [
        (gateway("NFS"), "env", variables, "[::]:2111"),
        (smb, "command", json!(["--option=deadtime=1"]), "--option=deadtime=1"),
    ] {
        for (has_setting, is_updated, expected) in
            [(false, false, false), (true, false, true), (false, true, true)]
        {
            let mut running = json!({"name": "gateway", "image": "old"});
            if has_setting {
                running[field] = setting.clone();
            }
            let template = json!({"spec": {"containers": [running]}});
            api.reply("GET statefulsets/g-gateway", json!({"spec": {"template": template}}));
            let installation = &Installation { is_updated, ..Installation::default() };
            let context = Context { gateway: &gateway, installation, operator: &operator };
            context.sync(&MockService::default()).await.expect("a status");
            let applied = container(&api);
            assert_eq!(applied[field].to_string().contains(text), expected, "{applied}");
            assert!(!applied["command"].to_string().contains("--portmapper"), "{applied}");
        }
    }
}

#[tokio::test]
async fn samba_gets_its_options_unless_one_is_refused() {
    let (api, operator) = start().await;
    api.reply("GET secrets/access", json!({"data": {"users.json": ""}}));
    api.list("persistentvolumeclaims", json!([]));
    let with = |options: Value| {
        let mut gateway = gateway("SMB");
        gateway.spec.smb = serde_json::from_value(json!({"options": options})).expect("options");
        gateway
    };
    sync(&with(json!({"Server String": "$(HOME)"})), &operator).await.expect("a status");
    assert!(container(&api)["command"].to_string().contains("--option=server string=$$(HOME)"));

    let status = sync(&with(json!({"oplocks": "yes"})), &operator).await.expect("a status");
    assert!(status.conditions.iter().any(|condition| condition.reason == "InvalidOption"), "{status:?}");
    assert!(api.changes().iter().all(|change| !change.what.contains("statefulsets")));
}

#[tokio::test]
async fn an_alias_is_reserved_and_never_deletes_data() {
    let (api, operator) = start().await;
    api.reply("GET secrets/access", json!({"data": {"users.json": ""}}));
    let claims = ["holdfast-smb-u-1", "holdfast-smb-u-9"].map(|name| json!({"metadata": {"name": name}}));
    api.list("persistentvolumeclaims", json!(claims));
    sync(&gateway("SMB"), &operator).await.expect("a status");
    let changes = api.changes();
    let alias = &body(&changes, "PATCH persistentvolumes/holdfast-smb-u-2").expect("an alias")["spec"];
    assert_eq!(alias["persistentVolumeReclaimPolicy"], "Retain");
    assert_eq!(alias["claimRef"]["name"], "holdfast-smb-u-2");
    let deleted: Vec<&str> =
        changes.iter().filter_map(|change| change.what.strip_prefix("DELETE ")).collect();
    assert_eq!(deleted, ["persistentvolumeclaims/holdfast-smb-u-9"]);
}

#[test]
fn commands_work_with_ipv6_and_node_ports() {
    let address = Address { host: "fd00::1".into(), port: 30001 };
    for (protocol, end) in [
        ("S3", "https://[fd00::1]:30001 --ca-bundle ca.crt s3 ls s3://a"),
        ("NFS", ",port=30001 [fd00::1]:/a /mnt"),
        ("SMB", ",port=30001 //fd00::1/a /mnt"),
    ] {
        let command = status::command(&gateway(protocol), &address, "a");
        assert!(command.ends_with(end), "{command}");
    }
}
