//! One export must not disturb the others, and must end when it is withdrawn.

use k8s_api::Gateway;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::{SET, add_claim, body, gateway, sync};
use crate::Operator;
use crate::gateway::departures::ANNOTATION;
use crate::mock_api::{Change, MockApi};

const PROBE: &str = "statefulsets/g-v2";

/// A gateway whose StatefulSet is kept from one reconcile to the next.
struct Running {
    api: MockApi,
    operator: Operator,
    gateway: Gateway,
    set: Value,
    /// The changes of the last reconcile.
    changes: Vec<Change>,
    /// The reason of the condition `Ready`.
    reason: String,
}

impl Running {
    async fn start(protocol: &str) -> Running {
        let ((api, operator), mut gateway) = (super::start().await, gateway(protocol));
        api.reply("GET secrets/access", json!({"data": {"users.json": "", "keys.json": ""}}));
        api.list("persistentvolumeclaims", json!([]));
        if protocol == "S3" {
            gateway.spec.s3 = serde_json::from_value(json!({"noTLS": true})).expect("options");
        }
        let mut running =
            Running { api, operator, gateway, set: Value::Null, changes: Vec::new(), reason: String::new() };
        assert_eq!(running.sync().await, ["aaa", "bbb"]);
        running
    }

    /// Reconciles, and returns the names of the exports in the StatefulSet.
    async fn sync(&mut self) -> Vec<String> {
        if !self.set.is_null() {
            self.api.reply("GET statefulsets/g-gateway", self.set.clone());
        }
        let status = sync(&self.gateway, &self.operator).await.expect("a status");
        self.reason = status.conditions.into_iter().find(|one| one.r#type == "Ready").expect("Ready").reason;
        self.changes = self.api.changes();
        self.set = body(&self.changes, SET).expect("a StatefulSet").clone();
        let flags =
            self.set["spec"]["template"]["spec"]["containers"][0]["command"].as_array().expect("flags");
        let name = |flag: &Value| match flag.as_str()?.split('=').collect::<Vec<_>>()[..] {
            ["--share" | "--volume", name, _] => Some(name.to_owned()),
            _ => None,
        };
        flags.iter().filter_map(name).collect()
    }

    fn consent(&self, is_given: bool) {
        add_claim(&self.api, "b", 2, (!is_given).then(|| ("/claim/metadata/labels", json!({}))));
    }

    /// Moves the last departure of `bbb` into the past.
    fn pass(&mut self, seconds: i64) {
        let text = &mut self.set["metadata"]["annotations"][ANNOTATION];
        let mut all: Value = serde_json::from_str(text.as_str().expect("departures")).expect("JSON");
        all["bbb"]["at"] = json!(all["bbb"]["at"].as_i64().expect("a time") - seconds);
        *text = json!(all.to_string());
    }

    /// Lets the Samba pod wait for its volumes, with the last error of each volume at the given second.
    fn fail_mounts(&self, created: Timestamp, errors: &[(u32, i64)]) {
        let metadata = json!({"name": "g-gateway-0", "uid": "p", "creationTimestamp": created.to_string()});
        self.api.list("pods", json!([{"metadata": metadata, "status": {"phase": "Pending"}}]));
        let event = |(id, at): &(u32, i64)| {
            let message = format!(
                "MountVolume.MountDevice failed for volume \"holdfast-smb-u-{id}\" : secrets \"holdfast-smb-u-1\" not found"
            );
            let at = Timestamp::from_second(*at).expect("a time").to_string();
            json!({"metadata": {}, "involvedObject": {}, "message": message, "lastTimestamp": at})
        };
        self.api.list("events", errors.iter().map(event).collect());
    }

    fn has(&self, what: &str) -> bool {
        body(&self.changes, what).is_some()
    }
}

#[tokio::test]
async fn an_export_that_samba_would_refuse_stops_no_other_share() {
    let mut smb = Running::start("SMB").await;
    for name in ["homes", "printers", "global", "globals"] {
        smb.gateway.spec.exports[1].name = Some(name.into());
        assert_eq!((smb.sync().await, &*smb.reason), (vec!["aaa".into()], "ClaimUnusable"), "{name}");
    }
    smb.gateway.spec.exports[1].name = Some("twin".into());
    add_claim(&smb.api, "b", 1, None);
    assert_eq!(smb.sync().await, ["aaa"]);
}

#[tokio::test]
async fn a_claim_that_cannot_be_mounted_is_left_out_until_it_can() {
    let mut smb = Running::start("SMB").await;
    // The mount of the first volume failed once, and has succeeded since.
    smb.fail_mounts(Timestamp::UNIX_EPOCH, &[(1, 1), (2, 63)]);
    assert_eq!((smb.sync().await, &*smb.reason), (vec!["aaa".into()], "MountFailed"));
    let mut probe = body(&smb.changes, &format!("PATCH {PROBE}")).expect("a probe").clone();
    let pod = &probe["spec"]["template"];
    assert_eq!(pod["spec"]["volumes"][1]["persistentVolumeClaim"]["claimName"], "holdfast-smb-u-2");
    assert_eq!(pod["metadata"]["labels"], probe["spec"]["selector"]["matchLabels"]);
    assert_eq!(
        pod["metadata"]["labels"]["app.kubernetes.io/component"], "smb-probe",
        "clients must not reach it"
    );

    smb.api.list("pods", json!([]));
    smb.api.list("statefulsets", json!([probe]));
    assert_eq!(smb.sync().await, ["aaa"]);
    assert!(smb.has("PATCH persistentvolumeclaims/holdfast-smb-u-2") && !smb.has(&format!("DELETE {PROBE}")));

    probe["status"] = json!({"replicas": 1, "readyReplicas": 1});
    smb.api.list("statefulsets", json!([probe]));
    smb.api.reply(&format!("DELETE {PROBE}"), probe);
    assert_eq!(smb.sync().await, ["aaa", "bbb"]);
    assert!(smb.has(&format!("DELETE {PROBE}")));
}

#[tokio::test]
async fn no_claim_is_left_out_of_a_new_pod_or_if_all_mounts_fail() {
    let mut smb = Running::start("SMB").await;
    let future = "9000-01-01T00:00:00Z".parse().expect("a time");
    for (created, errors) in [(future, &[(2, 1)][..]), (Timestamp::UNIX_EPOCH, &[(1, 62), (2, 63)])] {
        smb.fail_mounts(created, errors);
        assert_eq!(smb.sync().await, ["aaa", "bbb"]);
        assert!(!smb.has(&format!("PATCH {PROBE}")));
    }
}

#[tokio::test]
async fn a_label_cannot_restart_the_gateway_at_will() {
    let (mut smb, mut restarts) = (Running::start("SMB").await, 0);
    for is_given in [false, true].repeat(5) {
        let before = smb.set["spec"].clone();
        smb.consent(is_given);
        assert!(smb.sync().await == ["aaa"] || is_given, "a withdrawal is never delayed");
        restarts += usize::from(smb.set["spec"] != before);
    }
    assert_eq!((restarts, &*smb.reason), (3, "ExportDelayed"));
    smb.pass(600);
    assert_eq!(smb.sync().await, ["aaa", "bbb"]);
}

#[tokio::test]
async fn edits_of_the_spec_are_never_delayed() {
    let mut nfs = Running::start("NFS").await;
    for _ in 0..3 {
        let export = nfs.gateway.spec.exports.pop();
        assert_eq!(nfs.sync().await, ["aaa"]);
        nfs.gateway.spec.exports.extend(export);
        assert_eq!(nfs.sync().await, ["aaa", "bbb"]);
    }
}

#[tokio::test]
async fn a_withdrawn_export_ends_although_the_rolling_update_is_stuck() {
    let mut s3 = Running::start("S3").await;
    let pod = |name: &str, set: &Value| json!({"metadata": {"name": name}, "spec": set["spec"]["template"]["spec"]});
    let old = pod("g-gateway-0", &s3.set);
    s3.api.list("pods", json!([old]));
    s3.api.reply("DELETE pods/g-gateway-0", old.clone());
    s3.consent(false);
    assert_eq!(s3.sync().await, ["aaa"]);
    assert!(!s3.has("DELETE pods/g-gateway-0"), "the rolling update gets its chance");

    s3.api.list("pods", json!([old, pod("g-gateway-1", &s3.set)]));
    s3.pass(60);
    s3.sync().await;
    assert!(s3.has("DELETE pods/g-gateway-0") && !s3.has("DELETE pods/g-gateway-1"));
}
