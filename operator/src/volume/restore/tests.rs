use k8s_api::{Volume, VolumeStatus};
use k8s_openapi::api::core::v1::SecretReference;
use serde_json::{Value, from_value, json};
use status::volume_backup::{RestoreReport, VolumeBackupAnswer, VolumeBackupRequest};
use volume_api::{ErrorCode, Refusal};

use super::{bind, cancel, check_class_secret, is_unbound, require_done, show_unbound};
use crate::DRIVER;
use crate::mock_api::MockApi;
use crate::volume_backup::service::mock::MockLeader;

fn volume() -> Volume {
    let spec =
        json!({"capacity": "1Gi", "claim": "shop/data", "restoreFrom": {"target": "vault", "backup": "b1"}});
    from_value(json!({"metadata": {"name": "a"}, "spec": spec})).expect("a Volume")
}

fn report(backup: &str, state: &str) -> RestoreReport {
    let progress = json!({"done_bytes": 1, "total_bytes": 3});
    from_value(json!({"name": "a", "backup": backup, "state": state, "started": 0, "progress": progress}))
        .expect("a report")
}

#[test]
fn only_a_restore_that_is_done_gives_a_volume() {
    let outcome = |state| {
        require_done(&report("b1", state)).err().map(|error| (error.is_temporary(), error.to_string()))
    };
    assert_eq!(outcome("done"), None);
    assert_eq!(outcome("running"), Some((true, "restoring: 33 %".into())));
    assert!(outcome("failed").is_some_and(|(is_temporary, _)| !is_temporary));
}

#[tokio::test]
async fn erasing_touches_only_the_resources_own_restore() {
    for (record, is_canceled, has_volume) in [
        (None, false, false),
        (Some(report("other", "done")), false, false),
        (Some(report("b1", "running")), true, false),
        (Some(report("b1", "done")), true, true),
    ] {
        let leader = MockLeader::new(|_| match record.clone() {
            Some(report) => Ok(VolumeBackupAnswer::Restore(Box::new(report))),
            None => Err(Refusal::new(ErrorCode::NotFound, "no such restore").into()),
        });
        assert_eq!(cancel(&volume(), &leader).await.expect("an answer"), has_volume);
        assert_eq!(
            leader.requests().contains(&VolumeBackupRequest::CancelRestore { name: "a".into() }),
            is_canceled
        );
    }
}

#[tokio::test]
async fn a_restore_is_refused_if_it_would_ignore_the_secret_of_the_class() {
    let (api, operator) = MockApi::start().await;
    let spec = json!({"storageClassName": "fast", "volumeName": "holdfast-a"});
    api.reply(
        "GET namespaces/shop/persistentvolumeclaims/data",
        json!({"metadata": {"namespace": "shop", "name": "data"}, "spec": spec}),
    );
    let used = SecretReference { name: Some("keys".into()), namespace: Some("storage".into()) };
    let naming = |namespace: &str, name: &str| {
        json!({
            "csi.storage.k8s.io/node-stage-secret-namespace": namespace,
            "csi.storage.k8s.io/node-stage-secret-name": name,
        })
    };
    for (parameters, refusal) in [
        (json!({}), None),
        (naming("storage", "keys"), None),
        (naming("storage", "other"), Some(ErrorCode::Invalid)),
        (naming("${pvc.namespace}", "keys"), Some(ErrorCode::Invalid)),
    ] {
        let class = json!({"metadata": {"name": "fast"}, "provisioner": DRIVER, "parameters": parameters});
        api.list("/apis/storage.k8s.io/v1/storageclasses", json!([class]));
        let checked = check_class_secret(&volume(), &used, &operator).await;
        assert_eq!(checked.err().map(|error| error.kind()), refusal.map(Some), "{parameters}");
    }
}

#[tokio::test]
async fn only_the_claim_that_waits_gets_the_restored_volume() {
    let (api, operator) = MockApi::start().await;
    let class = json!({
        "metadata": {"name": "fast"}, "provisioner": DRIVER, "mountOptions": ["noatime"],
        "parameters": {"backuptarget": "vault", "csi.storage.k8s.io/node-stage-secret-name": "other"},
    });
    api.list("/apis/storage.k8s.io/v1/storageclasses", json!([class]));
    let secret = SecretReference { name: Some("keys".into()), namespace: Some("storage".into()) };
    let bind_to = async |spec: Value| {
        let metadata = json!({"namespace": "shop", "name": "data", "uid": "u"});
        api.reply(
            "GET namespaces/shop/persistentvolumeclaims/data",
            json!({"metadata": metadata, "spec": spec}),
        );
        (
            bind(
                &volume(),
                k8s_api::VolumeStatus { volume_handle: Some("v1.c.7".into()), ..Default::default() },
                Some(secret.clone()),
                &operator,
            )
            .await
            .is_ok(),
            api.changes(),
        )
    };
    let (is_done, changes) = bind_to(json!({"storageClassName": "fast"})).await;
    assert!(is_done && changes.is_empty());
    let (is_done, changes) = bind_to(json!({"storageClassName": "gone", "volumeName": "holdfast-a"})).await;
    assert!(!is_done && changes.is_empty());

    let waiting = json!({"storageClassName": "fast", "volumeName": "holdfast-a"});
    let pv = bind_to(waiting.clone()).await.1.remove(0).body;
    let spec = &pv["spec"];
    assert_eq!(pv["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"], DRIVER);
    assert_eq!(
        json!([spec["claimRef"]["uid"], spec["persistentVolumeReclaimPolicy"], spec["mountOptions"]]),
        json!(["u", "Delete", ["noatime"]])
    );
    assert_eq!(spec["csi"]["nodeStageSecretRef"], json!(secret));
    assert_eq!(spec["csi"]["volumeAttributes"], json!({"backupTarget": "vault"}));

    api.conflict("POST persistentvolumes");
    for (handle, is_done) in [("v1.c.7", true), ("v1.c.8", false)] {
        api.reply(
            "GET persistentvolumes/holdfast-a",
            json!({"spec": {"csi": {"driver": DRIVER, "volumeHandle": handle}}}),
        );
        assert_eq!(bind_to(waiting.clone()).await.0, is_done);
    }
}

#[tokio::test]
async fn a_restored_volume_says_that_it_has_no_persistent_volume_until_it_gets_one() {
    let (api, operator) = MockApi::start().await;
    let next = async |old: Option<VolumeStatus>| {
        let conditions = old.as_ref().map(|old| old.conditions.clone()).unwrap_or_default();
        let mut status = VolumeStatus {
            volume_id: Some(7),
            restored_from: Some("b1".into()),
            conditions,
            ..VolumeStatus::default()
        };
        show_unbound(&Volume { status: old, ..volume() }, &mut status, &operator).await.expect("a status");
        status
    };
    let first = next(None).await;
    let second = next(Some(first)).await;
    assert!(is_unbound(&second));
    assert!(second.next_action.as_ref().is_some_and(|text| text.contains("operator pv a --claim shop/data")));

    api.reply("GET persistentvolumes/holdfast-a", json!({"metadata": {"name": "holdfast-a"}}));
    for old in [None, Some(second)] {
        let status = next(old).await;
        assert!(!is_unbound(&status) && status.message.is_none());
        api.reads();
        next(Some(status)).await;
        assert!(api.reads().is_empty());
    }
}

#[tokio::test]
async fn a_populated_volume_goes_only_to_the_very_claim_that_it_was_created_for() {
    let (api, operator) = MockApi::start().await;
    let parameters = json!({
        "csi.storage.k8s.io/node-stage-secret-name": "keys", "csi.storage.k8s.io/node-stage-secret-namespace": "${pvc.namespace}",
    });
    let class = json!({"metadata": {"name": "fast"}, "provisioner": DRIVER, "parameters": parameters});
    api.list("/apis/storage.k8s.io/v1/storageclasses", json!([class]));
    let mut empty = volume();
    (empty.spec.restore_from, empty.metadata.labels) =
        (None, Some([("holdfast.io/claim-uid".into(), "u".into())].into()));
    for (uid, expected) in
        [("successor", None), ("u", Some(json!(["u", {"namespace": "shop", "name": "keys"}])))]
    {
        let source = json!({"apiGroup": "holdfast.io", "kind": "BackupSource", "name": "vault"});
        let claim = json!({
            "metadata": {"namespace": "shop", "name": "data", "uid": uid},
            "spec": {"storageClassName": "fast", "dataSourceRef": source},
        });
        api.reply("GET namespaces/shop/persistentvolumeclaims/data", claim);
        let status = VolumeStatus { volume_handle: Some("v1.c.7".into()), ..VolumeStatus::default() };
        bind(&empty, status, None, &operator).await.expect("an answer");
        let mut changes = api.changes();
        let spec = changes.pop().map(|pv| pv.body["spec"].clone());
        let is_marked = changes
            .iter()
            .any(|patch| patch.body["metadata"]["annotations"]["holdfast.io/handed-over"] == "true");
        assert_eq!(is_marked, spec.is_some());
        assert_eq!(
            spec.map(|spec| json!([spec["claimRef"]["uid"], spec["csi"]["nodeStageSecretRef"]])),
            expected
        );
    }
}
