//! Plays migrations against a model of Kubernetes, and interrupts them after every step.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::objects::{holder, image_of, is_bound, loses_encryption, policy, volume_of};
use super::record::{MIGRATION, Phase, RETAIN, Record, WAITING};
use super::requests::Requests;
use super::steps::{Run, Step};
use super::{Choices, EXIT_FULL, Goal, Objects, Outcome};
use crate::api::quantities;
use crate::mock_api::MockApi;

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

fn volume(name: &str, driver: &str, claim: &PersistentVolumeClaim) -> PersistentVolume {
    parse(json!({"metadata": {"name": name}, "spec": {
        "csi": {"driver": driver, "volumeHandle": name},
        "capacity": claim.spec.clone().and_then(|spec| spec.resources?.requests),
        "persistentVolumeReclaimPolicy": "Delete",
        "claimRef": {"namespace": "shop", "name": claim.name_any(), "uid": claim.uid()},
    }}))
}

fn choices(goal: Goal) -> Choices {
    Choices { goal, ..Choices::default() }
}

/// One namespace. Each volume's content is a number, which the application raises whenever it can run.
#[derive(Clone, Default)]
struct Model {
    volumes: BTreeMap<String, PersistentVolume>,
    claims: BTreeMap<String, PersistentVolumeClaim>,
    content: BTreeMap<String, u32>,
    /// What the application has last written.
    written: u32,
    pod: Option<Pod>,
    users: Vec<Pod>,
    exit_code: u8,
    created: u32,
}

impl Model {
    fn new() -> Model {
        let claim: PersistentVolumeClaim = parse(json!({
            "metadata": {
                "name": "data", "namespace": "shop", "uid": "original", "labels": {"app": "db"},
                "annotations": {"note": "kept", "pv.kubernetes.io/bind-completed": "yes", "volume.kubernetes.io/selected-node": "n1"},
                "ownerReferences": [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "set"}],
            },
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "ebs", "volumeName": "old", "resources": {"requests": {"storage": "1Gi"}}},
        }));
        let mut model = Model::default();
        model.volumes.insert("old".into(), volume("old", "ebs", &claim));
        model.claims.insert("data".into(), claim);
        model.reconcile();
        model
    }

    fn start_application(&mut self) {
        let spec =
            json!({"nodeName": "n1", "containers": [], "tolerations": [{"key": "db", "operator": "Exists"}]});
        self.users =
            vec![parse(json!({"metadata": {"name": "db-0"}, "spec": spec, "status": {"phase": "Running"}}))];
    }

    fn record(&self) -> Option<Record> {
        Record::of(&self.volumes["old"]).expect("a record")
    }

    fn spec(&mut self, volume: &str) -> &mut k8s_openapi::api::core::v1::PersistentVolumeSpec {
        self.volumes.get_mut(volume).and_then(|volume| volume.spec.as_mut()).expect("a volume")
    }

    fn read(&self) -> Objects {
        let (record, claim) = (self.record(), self.claims.get("data").cloned());
        let named = |name: fn(&Record) -> String| self.claims.get(&name(record.as_ref()?)).cloned();
        let old = if record.is_some() { Some("old") } else { claim.as_ref().and_then(volume_of) };
        Objects {
            old_volume: old.and_then(|name| self.volumes.get(name)).cloned(),
            new_volume: self.volumes.get("new").cloned(),
            old_claim: named(Record::old_claim_name),
            new_claim: named(Record::new_claim_name),
            claim,
            pod: self.pod.clone(),
            users: self.users.clone(),
        }
    }

    /// Kubernetes binds and reclaims, and the application writes if its claim is bound.
    fn reconcile(&mut self) {
        for claim in self.claims.values_mut() {
            let volume = volume_of(claim).and_then(|name| self.volumes.get(name));
            let is_reserved = volume.and_then(holder).is_some_and(|holder| holder.uid == claim.uid());
            claim.status = Some(parse(json!({"phase": if is_reserved { "Bound" } else { "Pending" }})));
        }
        let is_held = |volume: &PersistentVolume| {
            self.claims.values().any(|claim| holder(volume).is_some_and(|holder| holder.uid == claim.uid()))
        };
        self.volumes.retain(|_, volume| policy(volume) == RETAIN || is_held(volume));
        assert!(self.volumes.contains_key("old"), "the old volume was deleted");
        if let Some(volume) = self.claims.get("data").filter(|claim| is_bound(claim)).and_then(volume_of) {
            let content = self.content.entry(volume.to_owned()).or_default();
            assert_eq!(*content, self.written, "the application has lost data");
            self.written += 1;
            *content = self.written;
        }
    }

    fn take(&mut self, step: Step) -> Option<Outcome> {
        match step {
            Step::Begin(record) | Step::BeginFinishing(record, _) | Step::Save(record) => {
                let old = self.volumes.get_mut("old").expect("the old volume");
                old.annotations_mut().insert(MIGRATION.into(), json!(record).to_string());
                self.spec("old").persistent_volume_reclaim_policy = Some(RETAIN.into());
            }
            Step::Close(policy, outcome) => {
                self.volumes.get_mut("old").expect("the old volume").annotations_mut().remove(MIGRATION);
                self.spec("old").persistent_volume_reclaim_policy = Some(policy);
                return Some(outcome);
            }
            Step::CreateClaim(mut claim) => {
                self.created += 1;
                claim.metadata.uid = Some(self.created.to_string());
                if volume_of(&claim).is_none() {
                    self.volumes.insert("new".into(), volume("new", crate::DRIVER, &claim));
                    claim.spec.get_or_insert_default().volume_name = Some("new".into());
                }
                assert!(self.claims.insert(claim.name_any(), *claim).is_none());
            }
            Step::DeleteClaim(claim) => {
                assert!(self.pod.is_none() && (self.users.is_empty() || claim.name_any() != "data"));
                self.claims.remove(&claim.name_any());
            }
            Step::Expand(name, size) => {
                let spec = self.claims.get_mut(&name).and_then(|claim| claim.spec.as_mut()).expect("a claim");
                spec.resources = Some(parse(json!({"requests": {"storage": size}})));
                self.spec("new").capacity = Some(quantities([("storage", &size)]));
            }
            Step::Reserve(volume, claim) => {
                let holder = json!({"namespace": "shop", "name": claim.name_any(), "uid": claim.uid()});
                self.spec(&volume.name_any()).claim_ref = Some(parse(holder));
            }
            Step::Wake(name) => {
                drop(self.claims.get_mut(&name).expect("a claim").annotations_mut().remove(WAITING))
            }
            Step::SetPolicy(policy) => self.spec("new").persistent_volume_reclaim_policy = Some(policy),
            Step::CreatePod(mut pod) => {
                pod.spec.get_or_insert_default().node_name = Some("n1".into());
                assert!(self.pod.replace(*pod).is_none());
            }
            Step::DeletePod => self.pod = None,
            Step::Watch => self.run_pod(),
            Step::Wait(what) => panic!("nothing is pending, but {what}"),
            Step::End(outcome) => return Some(outcome),
        }
        None
    }

    fn run_pod(&mut self) {
        let pod = self.pod.as_mut().expect("a pod");
        let source = &json!(pod)["spec"]["volumes"][0]["persistentVolumeClaim"];
        let claim = &self.claims[source["claimName"].as_str().expect("a name")];
        assert!(is_bound(claim) && volume_of(claim) == Some("old") && source["readOnly"] == true);
        let state =
            json!({"terminated": {"exitCode": self.exit_code, "message": "10 files\nholdfast: too small\n"}});
        let status = json!({"name": "copy", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        pod.status = Some(parse(json!({"containerStatuses": [status]})));
        if self.exit_code == 0 {
            self.content.insert("new".into(), self.content["old"]);
        }
    }

    /// Runs the command, and kills it after so many steps.
    fn run_for(&mut self, steps: usize, choices: &Choices) -> anyhow::Result<Option<Outcome>> {
        let name = "shop/data".parse().expect("a name");
        let mut run = Run::new(&name, choices);
        for _ in 0..steps {
            let step = run.next(&self.read())?;
            run.note_taken(&step);
            let outcome = self.take(step);
            self.reconcile();
            if outcome.is_some() {
                return Ok(outcome);
            }
        }
        Ok(None)
    }

    fn run(&mut self, choices: &Choices) -> Outcome {
        self.run_for(100, choices).expect("no error").expect("an end")
    }

    fn refusal(&mut self, choices: &Choices) -> String {
        self.run_for(100, choices).expect_err("a refusal").to_string()
    }

    /// Checks that only the application's claim is left, with this volume and with its own metadata.
    fn assert_ends_on(&self, volume: &str) {
        let claim = &self.claims["data"];
        assert!(self.claims.len() == 1 && self.pod.is_none() && self.record().is_none());
        assert!(is_bound(claim) && volume_of(claim) == Some(volume));
        assert!(claim.labels()["app"] == "db" && claim.annotations()["note"] == "kept");
        assert!(!claim.annotations().contains_key(WAITING));
        assert_eq!(claim.annotations().contains_key("volume.kubernetes.io/selected-node"), volume == "old");
        let is_recreated = volume == "old" && claim.uid().as_deref() != Some("original");
        assert_eq!(policy(&self.volumes[volume]), if is_recreated { RETAIN } else { "Delete" });
        assert_eq!(self.volumes.len(), if volume == "old" { 1 } else { 2 });
    }
}

#[test]
fn a_migration_is_finished_or_abandoned_after_an_interruption_at_any_step() {
    let (finish, abandon) = (choices(Goal::Finish), choices(Goal::Abandon));
    for steps in 0.. {
        let mut killed = Model::new();
        if killed.run_for(steps, &finish).expect("no error").is_some() {
            assert!(steps > 15);
            return;
        }
        let mut resumed = killed.clone();
        for _ in 0..2 {
            assert_eq!(resumed.run(&finish), Outcome::Finished { old_volume: Some("old".into()) });
            resumed.assert_ends_on("new");
            assert_eq!(resumed.claims["data"].owner_references().len(), 1);
        }
        if killed.record().is_some_and(|record| record.phase == Phase::Verified) {
            assert!(killed.refusal(&abandon).contains("--finish"));
            continue;
        }
        // Each of these runs is killed after one step.
        let end = (0..100).find_map(|_| killed.run_for(1, &abandon).expect("no error"));
        assert_eq!(end, Some(Outcome::Abandoned));
        killed.assert_ends_on("old");
    }
}

#[test]
fn the_copy_runs_beside_the_application_and_the_last_step_does_not() {
    let mut model = Model::new();
    model.start_application();
    assert!(model.refusal(&choices(Goal::Finish)).contains("db-0 (Running)"));
    // The refusal tells the user to stop the application, which may delete the claim.
    assert_eq!(policy(&model.volumes["old"]), RETAIN);
    model.run_for(2, &choices(Goal::Copy)).expect("a start");
    let spec = &json!(model.pod)["spec"];
    assert!(
        spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            .to_string()
            .contains("n1")
    );
    assert_eq!(spec["tolerations"][0]["key"], "db");
    for _ in 0..2 {
        let before = model.content.get("new").copied();
        assert_eq!(model.run(&choices(Goal::Copy)), Outcome::Copied);
        assert!(model.content.get("new").copied() > before);
    }
    assert!(model.refusal(&choices(Goal::Finish)).contains("db-0"));
    assert_eq!(model.claims["data"].uid().as_deref(), Some("original"));
}

#[test]
fn a_claim_that_was_deleted_or_created_again_loses_nothing() {
    let (mut model, finish) = (Model::new(), choices(Goal::Finish));
    model.run(&choices(Goal::Copy));
    let mut intruder = model.claims.remove("data").expect("the claim");
    let mut abandoned = model.clone();
    assert_eq!(abandoned.run(&choices(Goal::Abandon)), Outcome::Unclaimed("old".into()));
    assert_eq!(policy(&abandoned.volumes["old"]), RETAIN);

    model.run_for(2, &finish).expect("a start");
    intruder.metadata.uid = Some("intruder".into());
    intruder.spec.get_or_insert_default().volume_name = None;
    model.claims.insert("data".into(), intruder);
    assert!(model.refusal(&finish).contains("created claim shop/data again"));
    model.claims.remove("data");
    model.run(&finish);
    model.assert_ends_on("new");
    assert!(model.claims["data"].owner_references().is_empty());
}

#[test]
fn a_volume_that_is_too_small_is_refused_before_the_claim_is_touched() {
    let mut model = Model { exit_code: EXIT_FULL, ..Model::new() };
    let refusal = model.refusal(&choices(Goal::Finish));
    assert!(refusal.contains("failed: too small;") && refusal.contains("larger --size"), "{refusal}");
    assert_eq!(model.claims["data"].uid().as_deref(), Some("original"));
    assert!(model.refusal(&Choices { size: Some(1 << 20), ..Choices::default() }).contains("cannot shrink"));
    model.exit_code = 0;
    model.run(&Choices { size: Some(2 << 30), ..choices(Goal::Finish) });
    model.assert_ends_on("new");
    assert_eq!(json!(model.claims["data"])["spec"]["resources"]["requests"]["storage"], "2Gi");
}

#[test]
fn claims_that_cannot_be_copied_are_refused_before_anything_is_created() {
    for (field, value, reason) in [
        ("/spec/accessModes/0", "ReadWriteOncePod", "stop the application"),
        ("/spec/volumeMode", "Block", "block device"),
        ("/metadata/ownerReferences/0/kind", "Pod", "deleted with its pod"),
    ] {
        let mut model = Model::new();
        model.start_application();
        let mut claim = json!(model.claims["data"]);
        claim["spec"]["volumeMode"] = json!("Filesystem");
        *claim.pointer_mut(field).expect("a field") = json!(value);
        model.claims.insert("data".into(), parse(claim));
        assert!(model.refusal(&choices(Goal::Copy)).contains(reason));
        assert_eq!(model.created, 0);
    }
}

#[tokio::test]
async fn a_claim_that_its_stateful_set_would_delete_is_refused() {
    let (mock, operator) = MockApi::start().await;
    for (claim, when_scaled, is_refused) in [
        ("storage/data-db-0", "Delete", true),
        ("storage/data-db-0", "Retain", false),
        ("storage/data-db-old-0", "Delete", false),
        ("storage/logs-db-0", "Delete", false),
    ] {
        let spec = json!({
            "selector": {}, "template": {}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": when_scaled, "whenDeleted": "Delete"},
        });
        mock.list("statefulsets", json!([{"metadata": {"name": "db"}, "spec": spec}]));
        let name = claim.parse().expect("a name");
        let checked = Requests::new(&operator.client, "holdfast", &name).check_retention().await;
        assert_eq!(checked.is_err(), is_refused, "{claim} with {when_scaled}: {checked:?}");
    }
}

#[test]
fn a_directory_of_one_node_is_read_only_there_and_choices_are_remembered() {
    let mut model = Model::new();
    model.spec("old").host_path = Some(parse(json!({"path": "/data"})));
    assert!(model.refusal(&choices(Goal::Copy)).contains("hostPath"));
    model.start_application();
    model.run(&Choices { compare_all: true, ..Choices::default() });
    model.users.clear();
    while model.pod.is_none() {
        model.run_for(1, &choices(Goal::Finish)).expect("a step");
    }
    let spec = json!(model.pod)["spec"].to_string();
    assert!(["--last", "--compare-all", "requiredDuringScheduling"].iter().all(|part| spec.contains(part)));
}

#[test]
fn the_copy_runs_only_where_its_image_can_and_autoscalers_leave_it_alone() {
    let container = json!({"name": "operator", "image": "hf", "env": [{"name": "HOLDFAST_ARCHITECTURES", "value": "amd64,arm64"}]});
    let operator =
        parse(json!({"spec": {"selector": {}, "template": {"spec": {"containers": [container]}}}}));
    let mut model = Model::new();
    model.start_application();
    model.run(&choices(Goal::Copy));
    let mut record = model.record().expect("a record");
    (record.image, record.architectures) = image_of(operator).expect("an image");
    for is_pinned in [false, true] {
        let pod = json!(record.pod(&"shop/data".parse().expect("a name"), is_pinned));
        let required =
            &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let term = &required["nodeSelectorTerms"][0];
        assert_eq!(term["matchExpressions"][0]["values"], json!(["amd64", "arm64"]));
        assert_eq!(term["matchFields"].is_array(), is_pinned);
        assert_eq!(pod["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"], "true");
    }
}

#[test]
fn an_abandoned_copy_is_deleted_although_its_class_retains_volumes() {
    let mut model = Model::new();
    model.run(&choices(Goal::Copy));
    model.spec("new").persistent_volume_reclaim_policy = Some(RETAIN.into());
    assert_eq!(model.run(&choices(Goal::Abandon)), Outcome::Abandoned);
    model.assert_ends_on("old");
}

#[test]
fn a_pass_that_ended_before_the_command_does_not_count_as_its_own() {
    let mut model = Model::new();
    model.run_for(4, &choices(Goal::Copy)).expect("a pass");
    let before = model.content["new"];
    model.run(&choices(Goal::Copy));
    assert!(model.content["new"] > before);
}

#[test]
fn a_claim_on_holdfast_moves_only_to_another_class_that_is_named() {
    let to = |class: &str| Choices { storage_class: Some(class.into()), ..choices(Goal::Finish) };
    let mut start = Model::new();
    start.spec("old").csi.as_mut().expect("a CSI volume").driver = crate::DRIVER.into();
    let spec = start.claims.get_mut("data").and_then(|claim| claim.spec.as_mut()).expect("a claim");
    spec.storage_class_name = Some("holdfast".into());
    spec.access_modes = Some(vec!["ReadWriteMany".into()]);
    for unchanged in [choices(Goal::Finish), to("holdfast")] {
        assert_eq!(start.run(&unchanged), Outcome::Finished { old_volume: None });
        assert!(start.created == 0 && start.record().is_none());
    }
    for steps in 1.. {
        let mut model = start.clone();
        let has_ended = model.run_for(steps, &to("holdfast-shared")).expect("no error").is_some();
        // Later commands need not name the class, and may.
        for repeated in [choices(Goal::Finish), to("holdfast-shared")] {
            assert_eq!(model.run(&repeated), Outcome::Finished { old_volume: Some("old".into()) });
            model.assert_ends_on("new");
            assert_eq!(json!(model.claims["data"])["spec"]["storageClassName"], "holdfast-shared");
        }
        if has_ended {
            assert!(steps > 15);
            return;
        }
    }
}

#[test]
fn the_new_claim_keeps_a_backup_source_and_no_other() {
    let mut model = Model::new();
    model.run(&choices(Goal::Copy));
    let mut record = model.record().expect("a record");
    for (group, kind, is_kept) in [("holdfast.io", "BackupSource", true), ("other.io", "Import", false)] {
        let source = parse(json!({"apiGroup": group, "kind": kind, "name": "vault"}));
        record.claim.spec.get_or_insert_default().data_source_ref = Some(source);
        let spec = record.final_claim("old", "new").spec.expect("a spec");
        assert_eq!(spec.data_source_ref.is_some(), is_kept);
    }
}

#[test]
fn an_encrypted_claim_needs_a_class_that_encrypts() {
    for (driver, secret, parameters, loses) in [
        (crate::DRIVER, json!({"name": "keys"}), json!({"consistency": "cached"}), true),
        (crate::DRIVER, json!({"name": "keys"}), json!({"encryption": "none"}), true),
        (crate::DRIVER, json!({"name": "keys"}), json!({"encryption": "aes-256-gcm"}), false),
        (crate::DRIVER, Value::Null, Value::Null, false),
        ("ceph", json!({"name": "login"}), Value::Null, false),
    ] {
        let csi = json!({"driver": driver, "volumeHandle": "v", "nodeStageSecretRef": secret});
        let class = parse(json!({"metadata": {}, "provisioner": crate::DRIVER, "parameters": parameters}));
        assert_eq!(loses_encryption(&parse(json!({"spec": {"csi": csi}})), &class), loses, "{parameters}");
    }
}

#[test]
fn the_parameters_of_a_class_ignore_case_as_in_the_driver() {
    let parameters = json!({"Locality": " Strict", "Encryption": "AES-256-GCM"});
    let class = parse(json!({"metadata": {}, "provisioner": crate::DRIVER, "parameters": parameters}));
    let csi = json!({"driver": crate::DRIVER, "volumeHandle": "v", "nodeStageSecretRef": {"name": "keys"}});
    assert!(super::objects::is_strict(&class));
    assert!(!loses_encryption(&parse(json!({"spec": {"csi": csi}})), &class));
}

/// A model whose claim is in the class `old` of this driver, and has a VolumeAttributesClass.
fn with_driver(driver: &str) -> Model {
    let mut model = Model::new();
    model.spec("old").csi.as_mut().expect("a CSI volume").driver = driver.into();
    model.spec("old").storage_class_name = Some("old".into());
    let spec = model.claims.get_mut("data").and_then(|claim| claim.spec.as_mut()).expect("a claim");
    (spec.storage_class_name, spec.volume_attributes_class_name) = (Some("old".into()), Some("gold".into()));
    model
}

#[test]
fn a_claim_keeps_a_volume_attributes_class_of_holdfast_and_a_size_alone_is_refused() {
    let sized = Choices { size: Some(500 << 20), ..choices(Goal::Finish) };
    assert!(with_driver(crate::DRIVER).refusal(&sized).contains("--size alone"));
    for (driver, expected) in [(crate::DRIVER, json!("gold")), ("ebs", Value::Null)] {
        let (mut model, moved) =
            (with_driver(driver), Choices { storage_class: Some("new".into()), ..sized.clone() });
        for _ in 0..2 {
            model.run(&moved);
            assert_eq!(json!(model.claims["data"])["spec"]["volumeAttributesClassName"], expected);
        }
    }
}

#[tokio::test]
async fn backups_end_only_with_consent_and_encryption_by_the_kms_never() {
    let (backed, kms) =
        (json!({"backupTarget": "vault"}), json!({"encryption": "aes-256-gcm", "kmsKey": "k"}));
    for (old, new, end_backups, refusal) in [
        (backed.clone(), json!({}), false, Some("--end-backups")),
        (backed.clone(), json!({}), true, None),
        (backed, json!({"BackupTarget": "other"}), false, None),
        (kms.clone(), json!({}), true, Some("unencrypted")),
        (kms.clone(), kms, false, None),
        (Value::Null, json!({}), true, Some("cannot tell")),
    ] {
        let ((api, operator), mut model) =
            (crate::mock_api::MockApi::start().await, with_driver(crate::DRIVER));
        model.spec("old").csi.as_mut().expect("a CSI volume").volume_attributes = parse(old.clone());
        // Only the Volume shows the encryption, as for a clone in a plain class.
        let status = json!({"encryption": old["encryption"].as_str().unwrap_or("none")});
        let volume = json!({"metadata": {"name": "old"}, "spec": {"capacity": "1Gi"}, "status": status});
        api.list("volumes", json!(Vec::from_iter((!old.is_null()).then_some(volume))));
        api.list("/apis/apps/v1/namespaces/shop/statefulsets", json!([]));
        for (name, parameters) in [("old", json!({})), ("new", new)] {
            let class =
                json!({"metadata": {"name": name}, "provisioner": crate::DRIVER, "parameters": parameters});
            api.reply(&format!("GET /apis/storage.k8s.io/v1/storageclasses/{name}"), class);
        }
        let (name, objects) = ("shop/data".parse().expect("a name"), model.read());
        let choices = Choices {
            storage_class: Some("new".into()),
            image: Some("hf".into()),
            end_backups,
            ..Choices::default()
        };
        let mut step = Run::new(&name, &choices).next(&objects).expect("a step");
        let requests = super::Requests::new(&operator.client, "storage", &name);
        let taken = requests.take(&mut step, &objects, &mut |_: super::Report<'_>| {}).await;
        match refusal {
            Some(text) => {
                assert!(taken.expect_err("a refusal").to_string().contains(text) && api.changes().is_empty())
            }
            None => taken.expect("a beginning"),
        }
    }
}
