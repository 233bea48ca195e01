use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use k8s_api::{Cluster, Volume};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use status::problem::{Code, Problem};
use status::volume_backup::{
    BackupEntry, BackupList, Operation, Outcome, VolumeBackupAnswer, VolumeBackupRequest, VolumeBackupsReport,
};
use volume_api::{ErrorCode, Refusal};

use super::choice::Wanted;
use super::{Populator, Progress, Seen, is_reserved_for, is_unclaimed, is_waiting, mark_handed_over, secret};
use crate::cache::Trim as _;
use crate::metadata_client::MetadataError;
use crate::mock_api::MockApi;
use crate::volume_backup::service::mock::MockLeader;
use crate::volume_backup::targets;
use crate::{DRIVER, Operator};

fn parse<T: DeserializeOwned>(document: Value) -> T {
    serde_json::from_value(document).expect("a valid document")
}

/// The claim `data`, with the UID `u`.
fn claim(namespace: &str) -> Value {
    let spec = json!({
        "storageClassName": "fast", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1G"}},
        "dataSourceRef": {"apiGroup": "holdfast.io", "kind": "BackupSource", "name": "vault"},
    });
    json!({"metadata": {"namespace": namespace, "name": "data", "uid": "u"}, "spec": spec})
}

/// A backup of the claim `shop/data`, in the volume that is named after its series.
fn backup(id: &str, taken: u64, state: &str) -> BackupEntry {
    let volume = json!({
        "name": id.split('-').next(), "size_bytes": 1 << 30, "used_bytes": 5, "claim": {"namespace": "shop", "name": "data"},
    });
    parse(json!({
        "id": id, "target": "vault", "plan": "db", "taken": taken, "state": state, "manual": false, "kept": false,
        "volumes": [volume],
    }))
}

fn list(backups: &[BackupEntry]) -> BackupList {
    BackupList { backups: backups.to_vec(), ..BackupList::default() }
}

fn listing(list: BackupList) -> Result<VolumeBackupAnswer, MetadataError> {
    Ok(VolumeBackupAnswer::Finished { outcome: Outcome::Backups(list) })
}

/// The objects as the caches have them. `source` and `target` are the fields other than the names.
fn seen(claim: Value, mut source: Value, mut target: Value) -> Seen {
    let mut claim: PersistentVolumeClaim = parse(claim);
    claim.trim();
    source["target"] = json!("vault");
    (target["name"], target["bucket"], target["secretName"]) = (json!("vault"), json!("s3://b"), json!("s3"));
    Seen {
        claim: Arc::new(claim),
        source: Some(Arc::new(parse(json!({"metadata": {}, "spec": source})))),
        volume: None,
        cluster: Cluster::new("hf", parse(json!({"backupTargets": [target]}))),
    }
}

/// A leader that has the target of `cluster`, and gives other requests than the one for its status to `answer`.
fn leader_of<F: Fn(VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError>>(
    cluster: &Cluster,
    answer: F,
) -> MockLeader<impl Fn(VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError> + use<F>> {
    let mut target = json!(targets::spec(cluster, &cluster.spec.backup_targets[0]).ok());
    (target["state"], target["damaged_backups"]) = (json!("ready"), json!(0));
    let report: VolumeBackupsReport = parse(json!({"targets": [target]}));
    MockLeader::new(move |request| match request {
        VolumeBackupRequest::Status => Ok(VolumeBackupAnswer::Status(report.clone())),
        other => answer(other),
    })
}

async fn start() -> (MockApi, Operator) {
    let (api, operator) = MockApi::start().await;
    let class = |name: &str, mode: &str, parameters: Value| json!({"metadata": {"name": name}, "provisioner": DRIVER, "volumeBindingMode": mode, "parameters": parameters});
    let classes = [
        class("fast", "Immediate", json!({"compression": "zstd", "backupTarget": "vault"})),
        class("local", "WaitForFirstConsumer", json!({"locality": "strict"})),
        class("typo", "Immediate", json!({"encrypton": "aes-256-gcm"})),
    ];
    api.list("/apis/storage.k8s.io/v1/storageclasses", json!(classes));
    let namespace = |name: &str| json!({"metadata": {"name": name, "uid": "present", "creationTimestamp": "1970-01-01T00:00:05Z"}});
    api.list("namespaces", json!([namespace("shop"), namespace("drill")]));
    (api, operator)
}

/// The spec of the Volume that is created, or the reason why there is none. The leader ignores all filters.
async fn begin(seen: &Seen, list: &BackupList) -> Result<Value, &'static str> {
    let ((api, operator), leader) = (start().await, leader_of(&seen.cluster, |_| listing(list.clone())));
    let begun = Populator::new(&operator).begin(&leader, seen).await;
    let mut created = api.changes();
    assert_eq!(created.len(), usize::from(matches!(begun, Ok(Some(_)))));
    begun.map_err(|obstacle| obstacle.reason)?.ok_or("Waiting")?;
    Ok(created.remove(0).body["spec"].take())
}

/// The ID of the backup that `shop/data` gets, `empty`, or the reason why it waits.
async fn outcome(source: Value, list: &BackupList) -> String {
    match begin(&seen(claim("shop"), source, json!({})), list).await {
        Ok(spec) => spec["restoreFrom"]["backup"].as_str().unwrap_or("empty").to_owned(),
        Err(reason) => reason.to_owned(),
    }
}

#[tokio::test]
async fn a_claim_that_is_applied_again_gets_its_newest_complete_backup() {
    let backups =
        list(&[backup("a-1", 10, "complete"), backup("a-2", 20, "complete"), backup("a-3", 30, "partial")]);
    let spec = begin(&seen(claim("shop"), json!({}), json!({})), &backups).await.expect("a Volume");
    assert_eq!(spec["restoreFrom"], json!({"target": "vault", "backup": "a-2", "volume": "a"}));
    assert_eq!([&spec["claim"], &spec["capacity"], &spec["compression"]], ["shop/data", "954Mi", "zstd"]);
    for (source, expected) in [
        (json!({"at": "1970-01-01T00:00:19Z"}), "a-1"),
        (json!({"at": "2999-01-01T00:00:00Z"}), "Invalid"),
        (json!({"claim": "other"}), "NoBackup"),
    ] {
        assert_eq!(outcome(source, &backups).await, expected);
    }
    let partial = list(&backups.backups[2..]);
    assert_eq!(outcome(json!({"backup": "a-3"}), &partial).await, "Incomplete");
    assert_eq!(outcome(json!({"backup": "a-3", "partial": true}), &partial).await, "a-3");
}

#[tokio::test]
async fn a_namespace_gets_only_its_own_backups_unless_more_is_granted() {
    let (backups, of_shop) = (list(&[backup("a-1", 10, "complete")]), json!({"namespace": "shop"}));
    let grant = |grant: Value| json!({"restoreGrants": [grant]});
    for (namespace, source, target, refusal) in [
        ("drill", json!({"backup": "a-1"}), json!({}), Some("NoBackup")),
        ("drill", json!({"backup": "a-1", "namespace": "shop"}), json!({}), Some("NotGranted")),
        ("drill", json!({"namespace": "shop", "emptyIfMissing": true}), json!({}), Some("NotGranted")),
        ("drill", of_shop.clone(), grant(json!({"from": "drill", "to": "shop"})), Some("NotGranted")),
        ("drill", of_shop.clone(), grant(json!({"from": "shop", "to": "other"})), Some("NotGranted")),
        ("drill", of_shop.clone(), grant(json!({"to": "*"})), Some("NotGranted")),
        ("drill", of_shop.clone(), grant(json!({"from": "shop", "to": "drill"})), None),
        ("drill", of_shop.clone(), grant(json!({"from": "*", "to": "drill"})), None),
        ("shop", json!({}), json!({"readOnly": true}), Some("NotGranted")),
        ("shop", json!({}), json!({"readOnly": true, "restoreGrants": [{"to": "*"}]}), None),
    ] {
        let begun = begin(&seen(claim(namespace), source.clone(), target.clone()), &backups).await;
        assert_eq!(begun.err(), refusal, "{namespace} {source} {target}");
    }
}

#[tokio::test]
async fn a_namespace_gets_the_backups_of_an_earlier_one_with_its_name_only_by_a_grant() {
    let of = |uid: &str, mut backup: BackupEntry| {
        let saved = backup.volumes[0].claim.as_mut().expect("a claim");
        saved.annotations.insert("holdfast.io/namespace-uid".into(), uid.into());
        backup
    };
    // The second has no UID, and is older than the namespace.
    for earlier in [of("earlier", backup("a-1", 30, "complete")), backup("a-1", 4, "complete")] {
        let mut backups = list(&[earlier]);
        for source in [json!({}), json!({"backup": "a-1"}), json!({"emptyIfMissing": true})] {
            assert_eq!(outcome(source, &backups).await, "NotGranted");
        }
        for to in ["shop", "*"] {
            let granted = seen(claim("shop"), json!({}), json!({"restoreGrants": [{"to": to}]}));
            assert_eq!(begin(&granted, &backups).await.expect("a Volume")["restoreFrom"]["backup"], "a-1");
        }
        backups.backups.push(of("present", backup("b-1", 20, "complete")));
        assert_eq!(outcome(json!({}), &backups).await, "b-1");
    }
}

#[tokio::test]
async fn a_volume_is_empty_only_on_request_and_only_if_there_certainly_is_no_backup() {
    let on_request = || json!({"emptyIfMissing": true});
    assert_eq!(outcome(json!({}), &list(&[])).await, "NoBackup");
    assert_eq!(outcome(on_request(), &list(&[])).await, "empty");
    for state in ["partial", "damaged", "deleted"] {
        assert_eq!(outcome(on_request(), &list(&[backup("a-1", 10, state)])).await, "Incomplete");
    }
    let later = list(&[backup("a-1", 10, "complete")]);
    assert_eq!(
        outcome(json!({"emptyIfMissing": true, "at": "1970-01-01T00:00:09Z"}), &later).await,
        "Incomplete"
    );
    for mut doubtful in [list(&[]), later] {
        doubtful.problems.push(Problem::new(Code::Unavailable, "no answer"));
        assert_eq!(outcome(on_request(), &doubtful).await, "Unreadable");
    }
    let (api, operator) = start().await;
    let wanted = seen(claim("shop"), on_request(), json!({}));
    let leader =
        leader_of(&wanted.cluster, |_| Err(Refusal::new(ErrorCode::NotFound, "no such target").into()));
    let begun = Populator::new(&operator).begin(&leader, &wanted).await;
    assert!(begun.is_err() && api.changes().is_empty());
}

#[tokio::test]
async fn a_doubtful_newest_backup_must_be_named() {
    let mut backups =
        [backup("a-1", 10, "complete"), backup("b-1", 20, "complete"), backup("a-2", 30, "complete")];
    assert_eq!(outcome(json!({}), &list(&backups)).await, "Ambiguous");
    assert_eq!(outcome(json!({}), &list(&backups[..2])).await, "b-1");
    backups[1].volumes[0].used_bytes = 0;
    assert_eq!(outcome(json!({}), &list(&backups[..2])).await, "Emptied");
    backups[2] = backup("c-1", 30, "complete");
    backups[2].volumes[0].used_bytes = 0;
    assert_eq!(outcome(json!({}), &list(&backups)).await, "Emptied");
}

#[tokio::test]
async fn a_search_is_widened_only_if_it_finds_nothing_or_damage_and_reads_all_pages() {
    for (quick, expected, requests) in [
        (vec![backup("a-3", 30, "complete")], "a-3", 1),
        (vec![backup("a-1", 10, "complete"), backup("a-3", 30, "damaged")], "a-2", 3),
        (vec![], "a-2", 3),
    ] {
        let wanted = seen(claim("shop"), json!({"emptyIfMissing": true}), json!({}));
        let leader = leader_of(&wanted.cluster, |request| {
            let VolumeBackupRequest::Run {
                operation: Operation::List { search: Some(search), cursor, .. },
                ..
            } = request
            else {
                panic!("expected a search")
            };
            listing(match (search.depth, cursor) {
                (Some(_), _) => list(&quick),
                (None, None) => {
                    assert_eq!(search.thorough, quick.is_empty());
                    BackupList { next: Some("a-1".into()), ..list(&[backup("a-1", 10, "complete")]) }
                }
                (None, Some(_)) => list(&[backup("a-2", 20, "complete")]),
            })
        });
        let (api, operator) = start().await;
        Populator::new(&operator).begin(&leader, &wanted).await.expect("a restore");
        assert_eq!(api.changes()[0].body["spec"]["restoreFrom"]["backup"], expected);
        assert_eq!(leader.requests().len(), 1 + requests);
    }
}

#[tokio::test]
async fn the_volume_follows_the_claim_and_its_class() {
    let backups = list(&[backup("a-1", 10, "complete")]);
    let with = |field: &str, value: Value| {
        let mut claim = claim("shop");
        claim["spec"][field] = value;
        claim
    };
    for (field, value, reason) in [
        ("volumeMode", json!("Block"), "Invalid"),
        ("storageClassName", json!("typo"), "Invalid"),
        ("volumeAttributesClassName", json!("missing"), "Invalid"),
        ("storageClassName", json!("foreign"), "NoClass"),
        ("storageClassName", json!("local"), "Waiting"),
    ] {
        assert_eq!(begin(&seen(with(field, value), json!({}), json!({})), &backups).await, Err(reason));
    }
    let mut local = with("storageClassName", json!("local"));
    local["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "node-7"});
    let spec = begin(&seen(local, json!({}), json!({})), &backups).await.expect("a Volume");
    assert_eq!([&spec["locality"], &spec["node"]], ["strict", "node-7"]);

    let mut large = backups.clone();
    large.backups[0].volumes[0].used_bytes = 1 << 30;
    assert_eq!(outcome(json!({}), &large).await, "Invalid");
    let mut encrypted = backups;
    encrypted.backups[0].volumes[0].options.insert("encryption".into(), "aes-256-gcm".into());
    let spec = begin(&seen(claim("shop"), json!({}), json!({})), &encrypted).await.expect("a Volume");
    assert_eq!(spec["encryption"], "aes-256-gcm");
}

#[test]
fn a_class_with_a_key_secret_must_encrypt() {
    for (cipher, is_accepted) in [("none", false), ("aes-256-gcm", true)] {
        let parameters = json!({
            "csi.storage.k8s.io/node-stage-secret-namespace": "shop", "csi.storage.k8s.io/node-stage-secret-name": "keys",
            "encryption": cipher,
        });
        let class = parse(json!({"metadata": {}, "provisioner": DRIVER, "parameters": parameters}));
        let source = parse(json!({"target": "vault"}));
        let made = super::objects::volume(&parse(claim("shop")), &class, &BTreeMap::new(), &source, None);
        assert_eq!(made.is_ok(), is_accepted, "{made:?}");
    }
}

#[test]
fn a_claim_cannot_choose_the_namespace_of_its_secret() {
    let mut claim = claim("shop");
    claim["metadata"]["annotations"] = json!({"team/key": "blue"});
    let resolve = |namespace: &str, name: &str| {
        let parameters = json!({
            "csi.storage.k8s.io/node-stage-secret-namespace": namespace, "csi.storage.k8s.io/node-stage-secret-name": name,
        });
        let class = parse(json!({"metadata": {}, "provisioner": DRIVER, "parameters": parameters}));
        secret(&class, &parse(claim.clone()), "pv").ok().map(|found| json!(found))
    };
    assert_eq!(
        resolve("${pvc.namespace}", "${pv.name}-${pvc.name}-${pvc.annotations['team/key']}"),
        Some(json!({"namespace": "shop", "name": "pv-data-blue"}))
    );
    assert_eq!(resolve("${pvc.name}", "keys"), None);
    assert_eq!(resolve("shop", "${pvc.annotations['other']}"), None);
}

fn volume(status: Value) -> Volume {
    let metadata = json!({
        "name": "pvc-u", "uid": "v", "resourceVersion": "3",
        "labels": {"holdfast.io/claim-uid": "u"}, "annotations": {"holdfast.io/awaited-as": "v"},
    });
    parse(json!({"metadata": metadata, "spec": {"capacity": "1Gi", "claim": "shop/data"}, "status": status}))
}

fn is_false(aspect: &str, reason: &str) -> Value {
    json!([{"type": aspect, "status": "False", "reason": reason, "message": "why", "lastTransitionTime": ""}])
}

#[tokio::test]
async fn a_refusal_is_told_once_and_an_edit_ends_the_pause() {
    let ((api, operator), cluster) = (start().await, seen(claim("shop"), json!({}), json!({})).cluster);
    let leader = leader_of(&cluster, |_| listing(list(&[backup("a-1", 10, "complete")])));
    api.reply("PATCH volumes/pvc-u", json!(volume(json!({}))));
    let (populator, mut progress) = (Populator::new(&operator), Progress::new());
    let changes = || {
        let name = |one: crate::mock_api::Change| one.body["reason"].as_str().map_or(one.what, str::to_owned);
        Vec::from_iter(api.changes().into_iter().map(name))
    };
    let refused = seen(claim("drill"), json!({"namespace": "shop"}), json!({}));
    populator.step(&leader, &refused, &mut progress).await;
    assert_eq!(changes(), ["ProvisioningFailed"]);
    progress.next_attempt = None;
    populator.step(&leader, &refused, &mut progress).await;
    assert!(changes().is_empty() && leader.requests().is_empty());

    let target = json!({"restoreGrants": [{"from": "shop", "to": "drill"}]});
    let mut granted = seen(claim("drill"), json!({"namespace": "shop"}), target);
    populator.step(&leader, &granted, &mut progress).await;
    assert_eq!(changes(), ["POST volumes", "Restoring"]);

    granted.volume = Some(Arc::new(volume(json!({"conditions": is_false("Ready", "Invalid")}))));
    populator.step(&leader, &granted, &mut progress).await;
    assert_eq!(changes(), ["ProvisioningFailed"]);
    progress.next_repetition = Some(Instant::now());
    populator.step(&leader, &granted, &mut progress).await;
    assert_eq!(changes(), ["PATCH volumes/pvc-u"]);
}

#[tokio::test]
async fn only_a_volume_that_its_claim_never_got_is_erased() {
    assert!(is_unclaimed(&volume(json!({}))) && !is_unclaimed(&volume(json!({"volumeID": 7}))));
    assert!(is_unclaimed(&volume(json!({"volumeID": 7, "conditions": is_false("Bound", "NoClaim")}))));
    assert!(!is_unclaimed(&Volume { metadata: Default::default(), ..volume(json!({})) }));

    let (api, operator) = start().await;
    api.reply("PATCH volumes/pvc-u", json!(volume(json!({}))));
    let erases = async || {
        Populator::new(&operator).erase_abandoned(&volume(json!({}))).await.expect("an answer");
        !api.changes().is_empty()
    };
    assert!(erases().await);
    let mut found = claim("shop");
    api.reply("GET namespaces/shop/persistentvolumeclaims/data", found.clone());
    assert!(!erases().await);
    found["metadata"]["uid"] = json!("successor");
    api.reply("GET namespaces/shop/persistentvolumeclaims/data", found);
    assert!(erases().await);
    api.reply("GET persistentvolumes/holdfast-pvc-u", json!({"metadata": {}}));
    assert!(!erases().await);
}

#[test]
fn claims_with_a_volume_or_another_source_are_left_alone() {
    assert!(is_waiting(&parse(claim("shop"))));
    let [mut bound, mut foreign] = [claim("shop"), claim("shop")];
    (bound["spec"]["volumeName"], foreign["spec"]["dataSourceRef"]["apiGroup"]) =
        (json!("pv"), json!("other.io"));
    assert!(!is_waiting(&parse(bound)) && !is_waiting(&parse(foreign)));
}

#[tokio::test]
async fn a_volume_that_was_handed_over_or_whose_resource_was_applied_again_is_never_erased() {
    let (api, operator) = start().await;
    for status in [Value::Null, json!({"volumeID": 7, "conditions": is_false("Bound", "NoClaim")})] {
        let (mut copy, mut given) = (volume(status.clone()), volume(status));
        assert!(is_unclaimed(&copy));
        copy.metadata.uid = Some("copy".into());
        mark_handed_over(&operator.api(), &given).await.expect("a patch");
        let added: BTreeMap<String, String> = parse(api.changes()[0].body["metadata"]["annotations"].clone());
        given.metadata.annotations.get_or_insert_default().extend(added);
        assert!(!is_unclaimed(&copy) && !is_unclaimed(&given));
    }

    let mut created = volume(Value::Null);
    created.metadata.annotations = None;
    api.reply("POST volumes", json!(created));
    let wanted = seen(claim("shop"), json!({"emptyIfMissing": true}), json!({}));
    let leader = leader_of(&wanted.cluster, |_| listing(list(&[])));
    Populator::new(&operator).begin(&leader, &wanted).await.expect("a Volume");
    created.metadata.annotations = parse(api.changes()[1].body["metadata"]["annotations"].clone());
    assert!(is_unclaimed(&created));
}

#[tokio::test]
async fn a_claim_waits_until_the_leader_has_the_target_of_the_cluster() {
    let wanted = seen(claim("shop"), json!({"emptyIfMissing": true}), json!({}));
    let mut other = wanted.cluster.clone();
    other.spec.backup_targets[0].bucket = "s3://b/other".into();
    // First the leader lags behind the Cluster, and then the cache does too.
    for (known, current) in [(&other, &wanted.cluster), (&wanted.cluster, &other)] {
        let ((api, operator), leader) = (start().await, leader_of(known, |_| listing(list(&[]))));
        api.reply("GET clusters/hf", json!(current));
        let begun = Populator::new(&operator).begin(&leader, &wanted).await;
        assert_eq!(begun.err().map(|obstacle| obstacle.reason), Some("Refused"));
        assert!(api.changes().is_empty());
    }
}

#[tokio::test]
async fn a_claim_that_went_back_to_its_old_volume_has_one_writer() {
    for (old, expected) in [("a", "a-2"), ("holdfast-a", "a-2"), ("other", "Ambiguous")] {
        let mut backups = [("a-1", 10), ("b-1", 20), ("c-1", 30), ("a-2", 40)]
            // A StorageClass gives each volume a plan of its own.
            .map(|(id, taken)| BackupEntry { plan: id[..1].into(), ..backup(id, taken, "complete") });
        for (at, old) in [(1, old), (2, "b")] {
            let saved = backups[at].volumes[0].claim.as_mut().expect("a claim");
            saved.annotations.insert("holdfast.io/migrated-from".into(), old.into());
        }
        assert_eq!(outcome(json!({}), &list(&backups)).await, expected);
    }
}

#[test]
fn events_name_a_first_backup_that_is_too_late_and_the_backup_of_a_replaced_volume() {
    let backups = list(&[backup("a-1", 10, "complete"), backup("b-1", 20, "complete")]);
    let told = |source: Value| {
        let spec = parse(source);
        match Wanted::new(&spec, "shop", "data").and_then(|wanted| wanted.choose(&backups)) {
            Ok(chosen) => chosen.expect("a backup").note,
            Err(obstacle) => obstacle.message,
        }
    };
    let early = told(json!({"target": "vault", "at": "1970-01-01T00:00:09Z"}));
    assert!(early.contains("or earlier; its first complete one is a-1"), "{early}");
    assert!(told(json!({"target": "vault"})).contains("another volume before, whose last backup a-1"));
    assert_eq!(told(json!({"target": "vault", "at": "1970-01-01T00:00:10Z"})), "");
}

#[test]
fn only_a_persistent_volume_that_waits_for_the_claim_takes_the_place_of_its_restore() {
    for (holder, expected) in [
        (json!({"namespace": "shop", "name": "data"}), true),
        (json!({"namespace": "shop", "name": "data", "uid": "earlier"}), false),
        (json!({"namespace": "drill", "name": "data"}), false),
    ] {
        assert_eq!(
            is_reserved_for(&parse(json!({"spec": {"claimRef": holder}})), &parse(claim("shop"))),
            expected
        );
    }
}
