use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, from_value, json};
use status::volume_backup::{BackedUpVolume, BackupEntry};

use super::objects::Objects;
use super::{Batch, Choices, Origin, Stage, Started, start, wait};
use crate::mock_api::MockApi;
use crate::{DRIVER, Operator};

const CLAIMS: &str = "namespaces/shop/persistentvolumeclaims";

/// A backup of the encrypted claims `shop/data` and `shop/wal`.
fn backup() -> BackupEntry {
    let volume = |name: &str| {
        let claim = json!({"namespace": "shop", "name": name, "storage_class": "secure", "access_modes": ["ReadWriteMany"]});
        json!({"name": format!("pvc-{name}"), "size_bytes": 1 << 30, "options": {"encryption": "aes-256-gcm"}, "claim": claim})
    };
    let backup = json!({
        "id": "b1", "target": "vault", "plan": "db", "taken": 0, "state": "complete", "manual": false, "kept": false,
        "volumes": [volume("data"), volume("wal")],
    });
    from_value(backup).expect("a backup")
}

fn classes() -> Value {
    json!([
        {"metadata": {"name": "secure"}, "provisioner": DRIVER, "parameters": {"Encryption": "aes-256-gcm", "backupTarget": "vault"}},
        {"metadata": {"name": "plain"}, "provisioner": DRIVER, "parameters": {"encryption": "none", "redundancy": "replica:2"}},
        {"metadata": {"name": "local"}, "provisioner": DRIVER, "parameters": {"locality": "strict"}},
        {"metadata": {"name": "foreign"}, "provisioner": "other"},
    ])
}

fn objects(source: &BackedUpVolume, choices: &Choices) -> anyhow::Result<Objects> {
    Objects::new(&backup(), source, choices, &from_value::<Vec<StorageClass>>(classes()).expect("classes"))
}

async fn server() -> (MockApi, Operator) {
    let (api, operator) = MockApi::start().await;
    api.list("/apis/storage.k8s.io/v1/storageclasses", classes());
    (api, operator)
}

async fn restore(operator: &Operator, choices: Choices) -> anyhow::Result<Vec<Started>> {
    let backup = backup();
    start(&operator.client, "storage", &backup, &Vec::from_iter(&backup.volumes), &choices).await
}

#[test]
fn a_class_with_a_bare_m_in_its_backup_schedule_is_refused() {
    let refusal = |schedule: &str| {
        let mut classes = classes();
        classes[0]["parameters"]["backupSchedule"] = json!(schedule);
        let classes: Vec<StorageClass> = from_value(classes).expect("classes");
        let restored = Objects::new(&backup(), &backup().volumes[0], &Choices::default(), &classes);
        restored.err().map(|error| format!("{error:#}"))
    };
    assert_eq!(refusal("1d:7,1mo:12"), None);
    assert!(refusal("1d:7,1m:12").is_some_and(|why| why.contains("backupSchedule: invalid schedule")));
}

#[test]
fn a_saved_claim_is_not_trusted() {
    let with = |field: &str, value: Value| {
        let mut source = json!(backup().volumes[0]);
        source["claim"][field] = value;
        objects(&from_value(source).expect("a volume"), &Choices::default())
            .map(|objects| json!(objects.claim))
    };
    for (field, value) in
        [("namespace", "../x"), ("name", "a/b"), ("name", "a?b"), ("name", ""), ("storage_class", "foreign")]
    {
        assert!(with(field, json!(value)).is_err(), "{field}: {value}");
    }
    let claim = with("labels", json!({"app": "db", "gateway.holdfast.io/nfs": "allow"})).expect("a claim");
    assert_eq!(claim["metadata"]["labels"], json!({"app": "db"}));
    let annotations =
        json!({"volume.beta.kubernetes.io/storage-class": "x", "holdfast.io/restored-from": "x"});
    let claim = with("annotations", annotations).expect("a claim");
    assert_eq!(claim["metadata"]["annotations"], json!({"holdfast.io/restored-from": "vault/b1/pvc-data"}));
    assert_eq!(
        with("access_modes", json!(["Any"])).expect("a claim")["spec"]["accessModes"],
        json!(["ReadWriteOnce"])
    );
}

#[test]
fn the_user_chooses_the_claim() {
    let name = |has_claim: bool, name: Option<&str>, namespace: Option<&str>| {
        let mut source = backup().volumes.remove(0);
        source.claim = source.claim.filter(|_| has_claim);
        let (name, namespace) = (name.map(Into::into), namespace.map(Into::into));
        let choices = Choices { name, namespace, storage_class: Some("plain".into()), ..Choices::default() };
        objects(&source, &choices).map(|objects| objects.name.to_string()).unwrap_or_default()
    };
    assert_eq!(name(true, Some("old"), None), "shop/old");
    assert_eq!(name(true, None, Some("drill")), "drill/data");
    assert_eq!(name(false, Some("drill/old"), None), "drill/old");
    assert_eq!(name(false, Some("old"), None), "");
    assert_eq!(name(true, Some("a/old"), Some("b")), "");
}

#[test]
fn a_strict_claim_is_restored_on_the_chosen_node_or_on_its_old_one() {
    let node = |class: &str, old: Option<&str>, chosen: Option<&str>| {
        let mut source = backup().volumes.remove(0);
        source.claim.as_mut().expect("a claim").access_modes.clear();
        source.options.extend(old.map(|node| ("node".to_owned(), node.to_owned())));
        let choices =
            Choices { storage_class: Some(class.into()), node: chosen.map(Into::into), ..Choices::default() };
        objects(&source, &choices).ok().and_then(|objects| objects.volume.spec.fields.get("node").cloned())
    };
    assert_eq!(node("local", Some("a"), None).as_deref(), Some("a"));
    assert_eq!(node("local", Some("a"), Some("b")).as_deref(), Some("b"));
    assert_eq!(node("plain", Some("a"), None).as_deref(), Some("none"));
    assert_eq!((node("local", None, None), node("plain", None, Some("b"))), (None, None));
}

#[test]
fn a_claim_has_the_mode_of_its_backup_whatever_the_class() {
    for (block, mode) in [(Some(true), Some("Block")), (None, None)] {
        let mut source = backup().volumes.remove(0);
        source.options.extend(block.map(|block| ("block".to_owned(), block.to_string())));
        let choices = Choices { storage_class: Some("plain".into()), ..Choices::default() };
        let objects = objects(&source, &choices).expect("objects");
        assert_eq!(json!(objects.claim)["spec"]["volumeMode"], json!(mode));
        assert_eq!(objects.volume.spec.block(), block);
    }
}

#[test]
fn only_the_flag_removes_the_encryption() {
    let spec = |class: Option<&str>, unencrypted| {
        let choices = Choices { storage_class: class.map(Into::into), unencrypted, ..Choices::default() };
        let spec = json!(objects(&backup().volumes[0], &choices).ok()?.volume.spec);
        Some(json!([spec["encryption"], spec["redundancy"], spec["tier"]]))
    };
    assert_eq!(spec(None, false), Some(json!(["aes-256-gcm", null, null])));
    assert_eq!(spec(Some("plain"), false), Some(json!(["aes-256-gcm", "replica:2", null])));
    assert_eq!(spec(Some("plain"), true), Some(json!(["none", "replica:2", null])));
    assert_eq!(spec(None, true), None);
}

#[tokio::test]
async fn the_attributes_class_overrides_the_storage_class() {
    let ((api, operator), mut backup) = (server().await, backup());
    let saved = backup.volumes[0].claim.as_mut().expect("a claim");
    (saved.storage_class, saved.attributes_class) = (Some("plain".into()), Some("gold".into()));
    api.reply(
        "GET /apis/storage.k8s.io/v1/volumeattributesclasses/gold",
        json!({"metadata": {"name": "gold"}, "parameters": {"Redundancy": "replica:3", "encryption": "none"}}),
    );
    start(&operator.client, "storage", &backup, &[&backup.volumes[0]], &Choices::default())
        .await
        .expect("started");
    let spec = api.changes().remove(1).body["spec"].clone();
    assert_eq!(json!([spec["redundancy"], spec["encryption"]]), json!(["replica:3", "aes-256-gcm"]));
}

#[test]
fn a_claim_belongs_to_its_application_only_under_its_old_name() {
    let (mut source, key) = (backup().volumes.remove(0), "meta.helm.sh/release-namespace");
    let saved = source.claim.as_mut().expect("a claim");
    saved.labels.insert("app".into(), "db".into());
    saved.annotations.insert(key.into(), "shop".into());
    let owner = |name: &str| {
        let choices = Choices { name: Some(name.into()), ..Choices::default() };
        let metadata = json!(objects(&source, &choices).expect("objects").claim.metadata);
        json!([metadata["labels"]["app"], metadata["annotations"][key]])
    };
    assert_eq!(owner("shop/data"), json!(["db", "shop"]));
    assert_eq!(owner("drill/data"), json!(["db", "drill"]));
    assert_eq!(owner("shop/copy"), json!([null, null]));
}

#[test]
fn a_claim_requests_no_more_than_the_original() {
    let sizes = |mebibytes: u64| {
        let source = BackedUpVolume { size_bytes: mebibytes << 20, ..backup().volumes.remove(0) };
        let Objects { claim, volume, .. } = objects(&source, &Choices::default()).expect("objects");
        let (claim, volume) = (json!(claim.spec), json!(volume.spec));
        json!([claim["resources"]["requests"]["storage"], volume["capacity"]])
    };
    assert_eq!(sizes(954), json!(["1000M", "954Mi"]));
    assert_eq!(sizes(1024), json!(["1Gi", "1Gi"]));
    assert_eq!(sizes(1), json!(["1Mi", "1Mi"]));
}

#[tokio::test]
async fn nothing_is_created_unless_everything_can_be() {
    let (api, operator) = server().await;
    let own = Choices { namespace: Some("storage".into()), ..Choices::default() };
    assert!(restore(&operator, own).await.is_err());
    assert!(restore(&operator, Choices { name: Some("same".into()), ..Choices::default() }).await.is_err());
    api.reply(
        &format!("GET {CLAIMS}/wal"),
        json!({"metadata": {"name": "wal"}, "spec": {"volumeName": "holdfast-restore-1"}}),
    );
    let error = restore(&operator, Choices::default()).await.expect_err("a claim exists").to_string();
    assert!(error.contains("shop/wal already exists"), "{error}");
    assert!(api.changes().is_empty());

    let (api, operator) = server().await;
    api.reply("POST volumes", json!({"metadata": {}, "spec": {"capacity": "1Gi"}}));
    let error = restore(&operator, Choices::default()).await.expect_err("the field is dropped").to_string();
    assert!(error.contains("outdated") && api.changes().is_empty(), "{error}");
}

#[tokio::test]
async fn an_interrupted_command_is_continued() {
    let (api, operator) = server().await;
    let started = restore(&operator, Choices::default()).await.expect("started");
    let [mut data, _, wal, mut wal_volume] =
        <[Value; 4]>::try_from(Vec::from_iter(api.changes().into_iter().map(|one| one.body)))
            .expect("four objects");
    assert_eq!(data["spec"]["volumeName"], format!("holdfast-{}", started[0].volume));
    assert_eq!(
        wal_volume["spec"]["restoreFrom"],
        json!({"target": "vault", "backup": "b1", "volume": "pvc-wal"})
    );

    // The first claim is finished, and the second has no Volume yet.
    data["status"] = json!({"phase": "Bound"});
    api.reply(&format!("GET {CLAIMS}/data"), data);
    api.reply(&format!("GET {CLAIMS}/wal"), wal);
    let again = restore(&operator, Choices::default()).await.expect("continued");
    assert!(again[0].was_done && again[1] == started[1]);
    assert_eq!(Vec::from_iter(api.changes().into_iter().map(|one| one.body)), [wal_volume.clone()]);

    let get_volume = format!("GET volumes/{}", started[1].volume);
    api.reply(&get_volume, wal_volume.clone());
    restore(&operator, Choices::default()).await.expect("continued");
    assert!(api.changes().is_empty());

    let failed = json!({"type": "Ready", "status": "False", "reason": "Invalid", "message": "damaged", "lastTransitionTime": ""});
    wal_volume["status"] = json!({"conditions": [failed]});
    api.reply(&get_volume, wal_volume.clone());
    let error = wait(&operator.client, "storage", &started[1], |_| {}).await.expect_err("it has failed");
    assert!(error.to_string().contains("damaged"), "{error}");

    wal_volume["spec"]["claim"] = json!("neighbor/wal");
    api.reply(&get_volume, wal_volume);
    assert!(
        restore(&operator, Choices::default()).await.is_err(),
        "the claim names a Volume of another claim"
    );
    assert!(api.changes().is_empty());
}

#[tokio::test]
async fn a_batch_creates_namespaces_and_nothing_twice() {
    let ((api, operator), backup) = (server().await, backup());
    let volumes = Vec::from_iter(&backup.volumes);
    let batch =
        |dry_run| Batch::new(operator.client.clone(), "storage", Choices { dry_run, ..Choices::default() });
    assert_eq!(batch(true).start(&backup, &volumes).await.expect("checked").len(), 2);
    assert!(api.changes().is_empty());

    let batch = batch(false);
    assert_eq!(batch.origin(volumes[0]).await.expect("read"), None);
    let started = batch.start(&backup, &volumes).await.expect("started");
    let [namespace, mut data, mut data_volume, wal, wal_volume] =
        <[Value; 5]>::try_from(Vec::from_iter(api.changes().into_iter().map(|one| one.body)))
            .expect("five objects");
    assert_eq!(namespace["metadata"]["name"], "shop");
    api.reply("GET namespaces/shop", namespace);
    for (name, claim, volume) in [("data", &data, &data_volume), ("wal", &wal, &wal_volume)] {
        api.reply(&format!("GET {CLAIMS}/{name}"), claim.clone());
        api.reply(
            &format!("GET volumes/{}", volume["metadata"]["name"].as_str().expect("a name")),
            volume.clone(),
        );
    }
    assert_eq!(batch.start(&backup, &volumes).await.expect("continued"), started);
    assert!(api.changes().is_empty());
    let origin =
        Origin { target: "vault".into(), backup: "b1".into(), volume: "pvc-data".into(), is_done: false };
    assert_eq!(batch.origin(volumes[0]).await.expect("read"), Some(origin));

    let stages = async || {
        let mut stages = batch.stages(&[&started[0], &started[1]]).await.expect("listed");
        [0, 1].map(|at| stages.remove(&started[at].volume).expect("a stage"))
    };
    data_volume["status"] = json!({"volumeID": 7, "restoredFrom": "b1"});
    api.list("volumes", json!([data_volume, wal_volume]));
    assert!(matches!(stages().await, [Stage::Binding(_), Stage::Copying(None)]));
    data["status"] = json!({"phase": "Bound"});
    api.reply(&format!("GET {CLAIMS}/data"), data.clone());
    api.list("volumes", json!([data_volume]));
    assert!(matches!(stages().await, [Stage::Done, Stage::Failed(_)]));

    data["spec"]["volumeName"] = json!("pvc-empty");
    api.reply(&format!("GET {CLAIMS}/data"), data);
    assert!(matches!(stages().await, [Stage::Binding(_), _]));
    assert_eq!(batch.origin(volumes[0]).await.expect("read"), None);
}
