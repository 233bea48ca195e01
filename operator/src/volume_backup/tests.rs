use std::sync::Arc;
use std::time::Instant;

use ::status::volume_backup::{
    PlanChange, PlanReport, PlanSpec, PlanState, SavedClaim, TargetState, VolumeBackupAnswer as Answer,
    VolumeBackupRequest as Request, VolumeBackupsReport,
};
use k8s_api::{BackupPlan, Cluster};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use volume_api::{ErrorCode, Refusal};

use super::claims::Inventory;
use super::plan::{GRACE, Plans};
use super::service::mock::MockLeader;
use super::{class_plans, commands, status, targets};
use crate::cache::Trim;
use crate::metadata_client::MetadataError;
use crate::mock_api::MockApi;
use crate::workload::Obstacle;

fn parse<T: DeserializeOwned>(document: Value) -> T {
    serde_json::from_value(document).expect("a valid document")
}

/// An object as its cache has it.
fn cached<K: Trim>(document: Value) -> Arc<K> {
    let mut object: K = parse(document);
    object.trim();
    Arc::new(object)
}

/// A plan for a claim `data`.
fn plan(name: &str, namespace: &str) -> BackupPlan {
    let spec = json!({"target": "vault", "volumes": [{"namespace": namespace, "claim": "data"}]});
    parse(json!({"metadata": {"name": name}, "spec": spec}))
}

/// The PersistentVolume of the claim `shop/data`, whose class has a backup target.
fn pv(phase: &str) -> Value {
    let attributes = json!({"backupTarget": "vault", "backupSchedule": "1h:24"});
    let spec = json!({
        "csi": {"driver": crate::DRIVER, "volumeHandle": "v1.c.7", "volumeAttributes": attributes},
        "claimRef": {"namespace": "shop", "name": "data", "uid": "shop"},
    });
    json!({"metadata": {"name": "pvc-1"}, "spec": spec, "status": {"phase": phase}})
}

/// A claim `data` that names that PersistentVolume.
fn inventory(namespace: &str, mut metadata: Value) -> Inventory {
    (metadata["namespace"], metadata["name"], metadata["uid"]) =
        (json!(namespace), json!("data"), json!(namespace));
    let spec = json!({"volumeName": "pvc-1", "storageClassName": "fast", "accessModes": ["ReadWriteOnce"]});
    let claim = json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}});
    Inventory {
        cluster_id: "c".into(),
        claims: [((namespace.into(), "data".into()), cached::<PersistentVolumeClaim>(claim))].into(),
        pvs: [("pvc-1".into(), cached::<PersistentVolume>(pv("Bound")))].into(),
        names: [(7, "volume-7".into())].into(),
        ..Inventory::default()
    }
}

fn reported(spec: PlanSpec) -> PlanReport {
    let mut report = json!(PlanSpec { claims: Default::default(), ..spec });
    (report["state"], report["overdue"]) = (json!("idle"), json!(false));
    parse(report)
}

/// Accepts everything, except for a schedule `bad` and a volume `elsewhere`.
fn answer(request: Request) -> Result<Answer, MetadataError> {
    match request {
        Request::PutPlan { spec, .. }
            if spec.schedule == "bad" || spec.volumes.contains(&"elsewhere".into()) =>
        {
            Err(Refusal::new(ErrorCode::Invalid, "refused").into())
        }
        Request::PutPlan { spec, .. } => Ok(Answer::Plan(Box::new(reported(spec)))),
        _ => Ok(Answer::Done),
    }
}

fn verbs(requests: Vec<Request>) -> Vec<&'static str> {
    let verb = |request| match request {
        Request::PutPlan { .. } | Request::PutTarget { .. } => "put",
        Request::Plan { change: PlanChange::Set { paused: Some(true), .. }, .. } => "pause",
        Request::Plan { change: PlanChange::Delete, .. } | Request::RemoveTarget { .. } => "delete",
        other => panic!("unexpected {other:?}"),
    };
    requests.into_iter().map(verb).collect()
}

#[test]
fn a_claim_is_backed_up_only_with_its_consent_and_only_with_its_own_volume() {
    let reason =
        |inventory: &Inventory, plan: BackupPlan| inventory.members(&plan).err().map(|why| why.reason);
    let consent = json!({"labels": {"backup.holdfast.io/db": "allow"}});
    let (silent, mut consenting) = (inventory("shop", json!({})), inventory("shop", consent.clone()));
    assert_eq!(reason(&silent, plan("db", "shop")), Some("ClaimNotAllowed"));
    assert_eq!(reason(&silent, plan("pvc-1", "shop")), None, "the class consents to its own plan");
    assert_eq!(reason(&consenting, plan("db", "shop")), None);
    assert_eq!(reason(&consenting, plan("other", "shop")), Some("ClaimNotAllowed"));
    for name in ["db", "pvc-1"] {
        assert_eq!(
            reason(&inventory("neighbor", consent.clone()), plan(name, "neighbor")),
            Some("ClaimUnusable")
        );
    }
    consenting.unreadable.insert(7);
    assert_eq!(reason(&consenting, plan("db", "shop")), Some("NoKey"));
}

#[test]
fn a_deleted_claim_does_not_stop_the_backups_of_the_others() {
    let mut inventory = inventory("shop", json!({"labels": {"backup.holdfast.io/db": "allow"}}));
    let mut resource = plan("db", "shop");
    assert_eq!(inventory.members(&resource).expect("allowed").1, None);
    resource.spec.volumes.insert(0, parse(json!({"namespace": "shop", "claim": "deleted"})));
    let (members, omission) = inventory.members(&resource).expect("one claim remains");
    assert_eq!(Vec::from_iter(members.iter().map(|(volume, _)| volume.as_str())), ["volume-7"]);
    let omission = omission.expect("one claim is omitted");
    assert!(omission.message.contains("1 of 2 claims: claim shop/deleted"), "{omission:?}");
    assert_eq!(status::warnings(&resource, &status::of(&resource, None, Some(omission))).len(), 1);
    inventory.claims.clear();
    assert!(inventory.members(&resource).is_err());
}

#[test]
fn the_plan_of_a_class_waits_without_a_warning_until_its_claim_is_bound() {
    let obstacle = |resource: &BackupPlan, namespace: &str| {
        let mut unbound = inventory(namespace, json!({}));
        for claim in unbound.claims.values_mut() {
            Arc::make_mut(claim).status = None;
        }
        unbound.members(resource).expect_err("the claim is not bound")
    };
    let resource = plan("pvc-1", "shop");
    let pending = obstacle(&resource, "shop");
    assert_eq!(pending.reason, "ClaimPending");
    assert!(status::warnings(&resource, &status::of(&resource, None, Some(pending))).is_empty());
    assert_eq!(obstacle(&plan("db", "shop"), "shop").reason, "ClaimNotAllowed");
    assert_eq!(obstacle(&plan("pvc-1", "neighbor"), "neighbor").reason, "ClaimNotAllowed");
}

#[test]
fn a_saved_claim_has_the_uid_of_its_namespace_whatever_its_owner_writes() {
    let mut inventory = inventory("shop", json!({"annotations": {"holdfast.io/namespace-uid": "forged"}}));
    let saved = |inventory: &Inventory| {
        let (_, claim) = inventory.members(&plan("pvc-1", "shop")).expect("allowed").0.remove(0);
        json!(claim.annotations)
    };
    assert_eq!(saved(&inventory), json!({}));
    inventory.namespaces.insert("shop".into(), "real".into());
    assert_eq!(saved(&inventory), json!({"holdfast.io/namespace-uid": "real"}));
}

#[test]
fn a_saved_claim_has_no_consent_no_instructions_and_a_bounded_size() {
    let mut metadata = json!({
        "labels": {"app": "db", "backup.holdfast.io/db": "allow"},
        "annotations": {"meta.helm.sh/release-name": "db", "pv.kubernetes.io/bind-completed": "yes"},
    });
    let saved = |metadata: &Value| {
        inventory("shop", metadata.clone()).members(&plan("db", "shop")).expect("allowed").0.remove(0)
    };
    let expected = json!({
        "namespace": "shop", "name": "data", "storage_class": "fast", "access_modes": ["ReadWriteOnce"],
        "labels": {"app": "db"}, "annotations": {"meta.helm.sh/release-name": "db"},
    });
    assert_eq!(saved(&metadata), ("volume-7".to_owned(), parse(expected)));
    (0..1000).for_each(|number| metadata["labels"][format!("label-{number}")] = json!("value"));
    assert!(json!(saved(&metadata)).to_string().len() < 2048);
}

#[tokio::test]
async fn a_plan_is_sent_when_it_changes_and_paused_when_it_may_not_run() {
    let (leader, mut plans, mut resource) = (MockLeader::new(answer), Plans::default(), plan("db", "shop"));
    let members = |volumes: &[&str], claim: &str| {
        let claim = SavedClaim { name: claim.into(), ..SavedClaim::default() };
        Ok(volumes.iter().map(|volume| ((*volume).to_owned(), claim.clone())).collect())
    };
    let (actual, obstacle) = plans.sync(&leader, &resource, None, members(&["a", "b"], "data")).await;
    assert_eq!((verbs(leader.requests()), obstacle), (vec!["put"], None));
    for (schedule, members, expected) in [
        (None, members(&["a", "b"], "data"), vec![]),
        (None, members(&["a", "b"], "renamed"), vec!["put"]),
        (None, Err(Obstacle::new("ClaimNotAllowed", "no label")), vec!["pause"]),
        (Some("bad"), members(&["a", "b"], "data"), vec!["put"]),
        (Some("bad"), members(&["c"], "data"), vec!["put", "pause"]),
        (None, members(&["a", "elsewhere"], "data"), vec!["put", "pause"]),
        (None, members(&["elsewhere"], "data"), vec!["put", "delete", "put", "pause"]),
    ] {
        resource.spec.schedule = schedule.map(str::to_owned);
        plans.sync(&leader, &resource, actual.as_ref(), members).await;
        assert_eq!(verbs(leader.requests()), expected);
    }
}

#[tokio::test]
async fn a_plan_outlives_its_resource_for_a_while() {
    let (leader, mut plans, began) = (MockLeader::new(answer), Plans::default(), Instant::now());
    let of = |owner: Option<&str>| {
        reported(PlanSpec { name: "db".into(), owner: owner.map(Into::into), ..PlanSpec::default() })
    };
    let (owned, resource) = (of(Some("BackupPlan/db")), [Arc::new(plan("db", "shop"))]);
    for (actual, resources, graces, expected) in [
        (owned.clone(), &[][..], 0, vec!["pause"]),
        (owned.clone(), &resource[..], 1, vec![]),
        (owned.clone(), &[][..], 2, vec!["pause"]),
        (owned.clone(), &[][..], 3, vec!["delete"]),
        (of(None), &[][..], 4, vec![]),
        (PlanReport { state: PlanState::Stopped, ..owned.clone() }, &[][..], 4, vec!["delete"]),
    ] {
        let report = VolumeBackupsReport { plans: vec![actual], ..VolumeBackupsReport::default() };
        plans.end_abandoned(&leader, &report, resources, began + GRACE * graces).await;
        assert_eq!(verbs(leader.requests()), expected, "after {graces}");
    }
}

#[tokio::test]
async fn a_class_gives_each_bound_volume_a_plan() {
    let (api, operator) = MockApi::start().await;
    let mut alias = pv("Bound");
    alias["metadata"] = json!({"name": "alias", "labels": {"holdfast.io/alias": "7"}});
    class_plans::sync(&operator, &[cached(pv("Bound")), cached(alias)], &[]).await;
    let [created] = &api.changes()[..] else { panic!("expected one plan") };
    let volumes = json!([{"namespace": "shop", "claim": "data"}]);
    assert_eq!(created.body["spec"], json!({"target": "vault", "schedule": "1h:24", "volumes": volumes}));

    let mut edited: BackupPlan = parse(created.body.clone());
    edited.spec.paused = true;
    let plans = [Arc::new(edited), Arc::new(plan("db", "shop"))];
    class_plans::sync(&operator, &[cached(pv("Bound"))], &plans).await;
    assert!(api.changes().is_empty());
    class_plans::sync(&operator, &[cached(pv("Released"))], &plans).await;
    assert_eq!(Vec::from_iter(api.changes().into_iter().map(|one| one.what)), ["DELETE backupplans/pvc-1"]);
}

/// The leader refuses a bare `m`, unless that schedule is in effect.
#[test]
fn a_bare_m_is_respelled_only_in_a_volume_that_was_provisioned() {
    let provisioned = json!({"pv.kubernetes.io/provisioned-by": crate::DRIVER});
    for (annotations, expected) in [(provisioned, "1min:12"), (json!({}), "1m:12")] {
        let mut volume = pv("Bound");
        volume["metadata"]["annotations"] = annotations;
        volume["spec"]["csi"]["volumeAttributes"]["backupSchedule"] = json!("1m:12");
        let plan = class_plans::wanted(&cached::<PersistentVolume>(volume)).expect("a plan");
        assert_eq!(plan.schedule.as_deref(), Some(expected));
    }
}

#[tokio::test]
async fn a_claim_is_told_if_it_lacks_the_backups_of_its_class() {
    let (api, operator) = MockApi::start().await;
    let told = || {
        let events = api.changes().into_iter().filter(|one| one.what == "POST namespaces/shop/events");
        Vec::from_iter(events.map(|one| one.body["message"].to_string()))
    };
    let pvs = [cached::<PersistentVolume>(pv("Bound"))];
    api.forbid("POST backupplans");
    for events in [1, 0] {
        class_plans::sync(&operator, &pvs, &[]).await;
        assert_eq!(told().len(), events);
    }
    let resource = plan("pvc-1", "shop");
    api.reply("PATCH backupplans/pvc-1/status", json!(resource));
    for (reason, is_quoted) in [("Refused", true), ("Failing", false)] {
        let obstacle = Some(Obstacle::new(reason, "details"));
        super::publish(&operator, &resource, Some(pvs[0].as_ref()), None, obstacle).await.expect("a status");
        let told = told();
        assert_eq!((told.len(), told[0].contains("details")), (1, is_quoted), "{told:?}");
    }
}

#[tokio::test]
async fn a_volume_gets_no_plan_while_a_temporary_claim_has_it() {
    let (api, operator) = MockApi::start().await;
    let owner = |kind: &str| json!([{"apiVersion": "v1", "kind": kind, "name": "o", "uid": "o"}]);
    let cdi = json!({"app": "containerized-data-importer"});
    for (mut metadata, plans) in [
        (json!({"name": "data-migrate-0a1b2c3d-new", "labels": {"holdfast.io/migration": "m"}}), 0),
        (json!({"name": "prime-6b1f0c1e-3c0a-4f57-9d52-0e5b3a7c9d11"}), 0),
        (json!({"name": "disk-scratch", "labels": cdi, "ownerReferences": owner("Pod")}), 0),
        (json!({"name": "nightly-x7k2p", "ownerReferences": owner("DataDownload")}), 0),
        (json!({"name": "disk-scratch", "labels": cdi, "ownerReferences": owner("DataVolume")}), 1),
        (json!({"name": "data-db-0", "ownerReferences": owner("Pod")}), 1),
        (json!({"name": "prime-numbers"}), 1),
    ] {
        let (name, mut volume) = (metadata["name"].as_str().expect("a name").to_owned(), pv("Bound"));
        (metadata["namespace"], volume["spec"]["claimRef"]["name"]) = (json!("shop"), json!(name));
        api.reply(
            &format!("GET namespaces/shop/persistentvolumeclaims/{name}"),
            json!({"metadata": metadata}),
        );
        class_plans::sync(&operator, &[cached(volume)], &[]).await;
        assert_eq!(api.changes().len(), plans, "{metadata}");
    }
}

#[test]
fn the_status_warns_once_about_each_problem() {
    let (mut resource, mut actual) = (plan("db", "shop"), reported(PlanSpec::default()));
    let mut step = |actual: &PlanReport| {
        let new = status::of(&resource, Some(actual), None);
        let mut events: Vec<String> =
            status::warnings(&resource, &new).into_iter().map(|(reason, _)| reason).collect();
        events.extend(status::new_backup(&resource, &new).cloned());
        let holds = ["Ready", "BackedUp"].map(|aspect| crate::api::holds(&new.conditions, aspect));
        resource.status = Some(new);
        (holds, events.join(" "))
    };
    assert_eq!(step(&actual), ([true, false], String::new()));
    actual.last_complete = Some(parse(json!({"id": "first", "taken": 5})));
    assert_eq!(step(&actual), ([true, true], "first".into()));
    (actual.state, actual.overdue) = (PlanState::Failing, true);
    assert_eq!(step(&actual), ([false, false], "Overdue Failing".into()));
    assert_eq!(step(&actual), ([false, false], String::new()));
}

fn cluster() -> Cluster {
    let target =
        json!({"name": "vault", "bucket": "s3://b/p", "secretName": "s3", "lock": "14d", "privateCA": true});
    Cluster::new("hf", parse(json!({"backupTargets": [target]})))
}

#[tokio::test]
async fn the_leader_gets_the_targets_of_the_cluster() {
    let ((api, operator), leader, cluster) = (MockApi::start().await, MockLeader::new(answer), cluster());
    let spec = targets::spec(&cluster, &cluster.spec.backup_targets[0]).expect("valid");
    assert_eq!(
        json!([spec.key_file, spec.store.credentials, spec.store.ca, spec.lock_seconds]),
        json!(["/mnt/backup-vault/backupKey", "/mnt/backup-vault", "/mnt/backup-vault/ca.crt", 14 * 86_400])
    );
    let mut data = json!({"backupKey": "", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""});
    api.reply("GET secrets/s3", json!({"data": data}));
    let mut report = VolumeBackupsReport::default();
    let obstacles = targets::sync(&operator, &cluster, &leader, &report).await.expect("a round");
    assert!(obstacles["vault"].message.contains("no entry ca.crt"), "{obstacles:?}");
    assert_eq!(verbs(leader.requests()), ["put"]);

    data["ca.crt"] = json!("");
    api.reply("GET secrets/s3", json!({"data": data}));
    for name in ["vault", "removed", "in-use"] {
        let mut target = json!(spec);
        (target["name"], target["state"], target["damaged_backups"]) =
            (json!(name), json!("ready"), json!(0));
        report.targets.push(parse(target));
    }
    report.plans.push(reported(PlanSpec { target: "in-use".into(), ..PlanSpec::default() }));
    assert!(targets::sync(&operator, &cluster, &leader, &report).await.expect("a round").is_empty());
    assert_eq!(leader.requests(), [Request::RemoveTarget { name: "removed".into() }]);
}

#[tokio::test]
async fn a_relayed_report_shows_the_problems_that_only_kubernetes_knows() {
    let ((api, operator), original) = (MockApi::start().await, cluster());
    let mut target = json!(targets::spec(&original, &original.spec.backup_targets[0]).expect("valid"));
    (target["state"], target["damaged_backups"]) = (json!("ready"), json!(0));
    let problem = async |cluster: &Cluster| {
        let mut report =
            VolumeBackupsReport { targets: vec![parse(target.clone())], ..VolumeBackupsReport::default() };
        targets::correct_report(&operator, cluster, &mut report).await;
        let shown = report.targets.remove(0);
        assert_eq!(shown.state == TargetState::Failing, shown.message.is_some());
        shown.message.unwrap_or_default()
    };
    assert!(problem(&original).await.contains("Secret s3 does not exist"));
    api.fail("GET secrets/s3");
    assert_eq!(problem(&original).await, "");
    let data = json!({"backupKey": "", "AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "ca.crt": ""});
    api.reply("GET secrets/s3", json!({"data": data}));
    assert_eq!(problem(&original).await, "");

    let mut edited = cluster();
    edited.spec.backup_targets[0].bucket = "s3://other/p".into();
    assert!(problem(&edited).await.contains("not in effect"));
    edited.spec.backup_targets.clear();
    assert!(problem(&edited).await.contains("not in the chart"));
}

#[tokio::test]
async fn commands_do_not_bypass_the_resources() {
    let (api, operator) = MockApi::start().await;
    api.reply("GET backupplans/db", json!(plan("db", "shop")));
    let change = |name: &str, change| Request::Plan { name: name.into(), change };
    for (request, is_allowed) in [
        (Request::PutTarget { spec: Box::default(), replace: true }, false),
        (Request::RemoveTarget { name: "vault".into() }, false),
        (Request::PutPlan { spec: PlanSpec::default(), replace: false }, false),
        (Request::Restore(Default::default()), false),
        (change("db", PlanChange::Delete), false),
        (change("db", PlanChange::Now), true),
        (change("abandoned", PlanChange::Delete), true),
        (Request::Status, true),
    ] {
        assert_eq!(commands::check(&operator, &cluster(), &request).await.is_ok(), is_allowed, "{request:?}");
    }
}
