//! The requests of a migration to the API server.

use anyhow::{Context, bail, ensure};
use k8s_api::{OptionFields, Volume};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ListParams, LogParams, Patch, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use types::VolumeOptions;
use types::spelling::is_one_of;

use super::objects::{
    CONTAINER, deletes_when_scaled, encrypts, ending, ignored_group, image_of, is_bound, is_strict,
    loses_backups, loses_encryption, phase, volume_of,
};
use super::record::{MIGRATION, OLD_CLAIM, RETAIN, Record, WAITING, label};
use super::steps::Step;
use super::{Objects, Outcome, POD_POLL, POLL, Report};
use crate::DRIVER;
use crate::api::{ApiError, Object, delete_observed, get};
use crate::cache::list;
use crate::field_managers::{MANAGER, patch_params, release};
use crate::static_pv::ClaimName;
use crate::uninstall_check::claim_of;
use crate::volume::NUMBER;

pub struct Requests<'a> {
    client: &'a Client,
    /// Holdfast's own.
    namespace: &'a str,
    name: &'a ClaimName,
    volumes: Api<PersistentVolume>,
    claims: Api<PersistentVolumeClaim>,
    pods: Api<Pod>,
    /// The volume with the record, once it is known. Finding it by its label scans all volumes.
    old_volume: Option<String>,
}

async fn create<K: Object>(api: &Api<K>, object: &K, dry_run: bool) -> Result<(), ApiError> {
    let params = PostParams { dry_run, field_manager: Some(MANAGER.to_owned()) };
    api.create(&params, object)
        .await
        .map(drop)
        .map_err(|why| ApiError::new::<K>("create", &object.name_any(), why))
}

impl<'a> Requests<'a> {
    pub fn new(client: &'a Client, namespace: &'a str, name: &'a ClaimName) -> Requests<'a> {
        Requests {
            client,
            namespace,
            name,
            volumes: Api::all(client.clone()),
            claims: Api::namespaced(client.clone(), &name.namespace),
            pods: Api::namespaced(client.clone(), &name.namespace),
            old_volume: None,
        }
    }

    /// Reads the record first, so that no other object is older than it.
    pub async fn read(&mut self) -> anyhow::Result<Objects> {
        let (mut objects, is_first) = (Objects::default(), self.old_volume.is_none());
        objects.old_volume = match &self.old_volume {
            Some(name) => get(&self.volumes, name).await?,
            None => {
                let by_label = ListParams::default().labels(&format!("{MIGRATION}={}", label(self.name)));
                let found = self.volumes.list(&by_label).await;
                found.map_err(|why| ApiError::new::<PersistentVolume>("list", "objects", why))?.items.pop()
            }
        };
        let record = objects.old_volume.as_ref().map(Record::of).transpose()?.flatten();
        ensure!(is_first || record.is_some(), "another command has ended the migration of {}", self.name);
        objects.claim = get(&self.claims, &self.name.name).await?;
        if let Some(record) = &record {
            self.old_volume = objects.old_volume.as_ref().map(ResourceExt::name_any);
            objects.old_claim = get(&self.claims, &record.old_claim_name()).await?;
            objects.new_claim = get(&self.claims, &record.new_claim_name()).await?;
            objects.pod = get(&self.pods, &record.pod_name()).await?;
            let provisioned = objects.new_claim.as_ref().filter(|claim| is_bound(claim)).and_then(volume_of);
            if let Some(name) = record.new_volume.as_ref().map(|new| new.name.as_str()).or(provisioned) {
                objects.new_volume = get(&self.volumes, name).await?;
            }
        } else if let Some(name) = objects.claim.as_ref().and_then(volume_of) {
            objects.old_volume = get(&self.volumes, name).await?;
        }
        if objects.claim.is_some() && (is_first || objects.pod.is_none()) {
            objects.users = self.users(record.map(|record| record.pod_name())).await?;
        }
        Ok(objects)
    }

    async fn users(&self, own_pod: Option<String>) -> Result<Vec<Pod>, ApiError> {
        let mut users = Vec::new();
        let keep = |pod: Pod| {
            let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            let claims: Vec<String> =
                volumes.filter_map(|volume| claim_of(&pod.name_any(), volume)).collect();
            if claims.contains(&self.name.name) && pod.metadata.name != own_pod {
                users.push(pod);
            }
        };
        let listed = list::for_each(&self.pods, ListParams::default(), keep).await;
        listed.map(|()| users).map_err(|why| ApiError::new::<Pod>("list", "objects", why))
    }

    /// Takes a step that was derived from `objects`.
    pub async fn take(
        &self,
        step: &mut Step,
        objects: &Objects,
        show: &mut impl FnMut(Report<'_>),
    ) -> anyhow::Result<()> {
        let old = || objects.old_volume.as_ref().context("the old volume does not exist");
        let pod = || objects.pod.as_ref().context("the pod does not exist");
        let done = match step {
            Step::Begin(record) => {
                self.prepare(record, old()?).await?;
                if let Some(group) = ignored_group(old()?, &record.claim, &objects.users) {
                    show(Report::Done(&format!(
                        "warning: the old storage may ignore the pod's fsGroup, but Holdfast gives group {group} access to all files; \
                         see \"Pods with an fsGroup\" in the manual"
                    )));
                }
                self.save(old()?, record).await?;
                format!(
                    "PersistentVolume {} is kept from now on: its reclaim policy is {RETAIN}",
                    old()?.name_any()
                )
            }
            Step::BeginFinishing(record, waiting) => {
                waiting.metadata.name = Some(format!("{}-trial", record.prefix));
                let trial = create(&self.claims, waiting.as_ref(), true).await;
                trial.context(
                    "the last step needs a third claim for a moment, which the namespace does not allow",
                )?;
                // Without such a claim, the migration could neither finish nor be abandoned.
                let trial = create(&self.claims, &record.old_claim(self.name), true).await;
                trial.context(
                    "the last step needs another claim of the old StorageClass, which the namespace does not allow",
                )?;
                self.check_pod(record).await?;
                return Ok(self.save(old()?, record).await?);
            }
            Step::Save(record) => return Ok(self.save(old()?, record).await?),
            Step::Close(policy, outcome) => {
                let mut annotations = json!({MIGRATION: null});
                if *outcome == Outcome::Abandoned && policy != RETAIN {
                    annotations[OLD_CLAIM] = Value::Null;
                }
                let metadata = json!({"labels": {MIGRATION: null}, "annotations": annotations});
                self.edit(old()?, metadata, json!({"persistentVolumeReclaimPolicy": policy})).await?;
                // While the policy is ours, a conflict keeps Helm from setting it back to `Delete`.
                if Record::of(old()?)?.is_some_and(|record| record.old_policy == *policy) {
                    release(&self.volumes, &old()?.name_any(), &[]).await;
                }
                return Ok(());
            }
            Step::CreateClaim(claim) => {
                create(&self.claims, claim.as_ref(), false).await?;
                format!("created claim {}", claim.name_any())
            }
            Step::DeleteClaim(claim) => {
                delete_observed(&self.claims, claim.as_ref()).await?;
                format!("deleted claim {}", claim.name_any())
            }
            Step::Expand(name, size) => {
                let spec = objects.new_claim.as_ref().and_then(|claim| claim.spec.as_ref());
                let class = spec.and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default();
                ensure!(
                    self.class(class).await?.allow_volume_expansion == Some(true),
                    "StorageClass {class} does not allow expansion; use --abandon, and begin again with this --size"
                );
                self.edit_claim(name, json!({"spec": {"resources": {"requests": {"storage": size}}}}))
                    .await?;
                format!("expanding claim {name} to {size}")
            }
            Step::Reserve(volume, claim) => {
                let (namespace, name) = (&self.name.namespace, claim.name_any());
                let holder = json!({"namespace": namespace, "name": name, "uid": claim.uid(), "resourceVersion": null});
                self.edit(volume, json!({}), json!({"claimRef": holder})).await?;
                // Kubernetes should have seen this change before the claim is woken.
                tokio::time::sleep(POLL).await;
                format!("gave PersistentVolume {} to claim {name}", volume.name_any())
            }
            Step::Wake(name) => {
                // The annotation is removed last, so that a repeated command does this again.
                if let Some(record) = Record::of(old()?)?.filter(|_| *name == self.name.name) {
                    release(&self.claims, name, record.claim.managed_fields()).await;
                }
                return Ok(self
                    .edit_claim(name, json!({"metadata": {"annotations": {WAITING: null}}}))
                    .await?);
            }
            Step::SetPolicy(policy) => {
                let new = objects.new_volume.as_ref().context("the new volume does not exist")?;
                return Ok(self
                    .edit(new, json!({}), json!({"persistentVolumeReclaimPolicy": policy}))
                    .await?);
            }
            Step::CreatePod(pod) => {
                create(&self.pods, pod.as_ref(), false).await?;
                format!("created pod {}, which continues if this command is interrupted", pod.name_any())
            }
            Step::DeletePod => {
                let summary = match ending(pod()?).filter(|ending| ending.exit_code == 0) {
                    Some(_) => self.last_line(pod()?).await,
                    None => None,
                };
                delete_observed(&self.pods, pod()?).await?;
                summary.unwrap_or(format!("deleted pod {}", pod()?.name_any()))
            }
            Step::Watch => {
                show(Report::Waiting(&self.progress(pod()?, objects).await));
                tokio::time::sleep(POD_POLL).await;
                return Ok(());
            }
            Step::Wait(what) => {
                show(Report::Waiting(what));
                tokio::time::sleep(POLL).await;
                return Ok(());
            }
            Step::End(_) => return Ok(()),
        };
        show(Report::Done(&done));
        Ok(())
    }

    async fn class(&self, name: &str) -> anyhow::Result<StorageClass> {
        let class = get(&Api::<StorageClass>::all(self.client.clone()), name).await?;
        class
            .filter(|class| class.provisioner == DRIVER)
            .with_context(|| format!("Holdfast has no StorageClass {name}; choose one with --storage-class"))
    }

    /// Completes a new record, and checks all that can be checked before anything changes.
    async fn prepare(&self, record: &mut Record, old: &PersistentVolume) -> anyhow::Result<()> {
        self.check_retention().await?;
        let name = &record.storage_class;
        let class = self.class(name).await?;
        ensure!(
            !loses_encryption(old, &class) && (encrypts(&class) || !self.is_encrypted(old).await?),
            "claim {} has an encryption key, and StorageClass {name} would store its files unencrypted; choose a class with \
             the parameter encryption",
            self.name
        );
        ensure!(
            record.end_backups || !loses_backups(old, &class),
            "claim {} is backed up by its StorageClass, and StorageClass {name} takes no backups; choose a class with the \
             parameter backupTarget, or add --end-backups",
            self.name
        );
        record.is_strict = is_strict(&class);
        ensure!(
            !record.is_strict || record.application.node.is_some(),
            "StorageClass {name} ties the volume to one node, and no pod shows which that should be; repeat the command \
             while the application runs"
        );
        let names_claim =
            |value: &String| value.contains("${pvc.name}") || value.contains("${pvc.annotations");
        ensure!(
            !class.parameters.iter().flat_map(|all| all.values()).any(names_claim),
            "StorageClass {name} derives a Secret from each claim, and the new volume begins with a temporary one; \
             choose a class that names the Secret"
        );
        if record.image.is_empty() {
            let namespace = self.namespace;
            let operator =
                get(&Api::<Deployment>::namespaced(self.client.clone(), namespace), "holdfast-operator")
                    .await?;
            (record.image, record.architectures) = operator.and_then(image_of).with_context(|| {
                format!("Holdfast is not installed in namespace {namespace}; give its --namespace")
            })?;
        }
        create(&self.claims, &record.new_claim(self.name), true).await?;
        self.check_pod(record).await
    }

    /// Fails if stopping the application would delete the claim.
    pub(super) async fn check_retention(&self) -> anyhow::Result<()> {
        let ClaimName { namespace, name } = self.name;
        let api = Api::<StatefulSet>::namespaced(self.client.clone(), namespace);
        let sets = api.list(&ListParams::default()).await;
        let sets = sets.map_err(|why| ApiError::new::<StatefulSet>("list", "objects", why))?;
        let Some(set) = sets.items.iter().find(|set| deletes_when_scaled(set, name)) else { return Ok(()) };
        bail!(
            "StatefulSet {} deletes claim {} when it is scaled down, so it cannot be stopped for the last step; set its \
             spec.persistentVolumeClaimRetentionPolicy.whenScaled to Retain until the migration has ended",
            set.name_any(),
            self.name
        )
    }

    /// Whether a Holdfast volume is encrypted, by its Volume resource. With a key from the KMS, its PersistentVolume names no
    /// Secret, and a clone or a restored volume can be in any class.
    async fn is_encrypted(&self, old: &PersistentVolume) -> anyhow::Result<bool> {
        let csi = old.spec.as_ref().and_then(|spec| spec.csi.as_ref()).filter(|csi| csi.driver == DRIVER);
        let Some(id) = csi.and_then(|csi| csi.volume_handle.rsplit('.').next()) else { return Ok(false) };
        let api = Api::<Volume>::namespaced(self.client.clone(), self.namespace);
        let found = list::trimmed(&api, ListParams::default().labels(&format!("{NUMBER}={id}"))).await;
        let found = found.map_err(|why| ApiError::new::<Volume>("list", "objects", why))?;
        ensure!(
            !found.is_empty(),
            "cannot tell whether claim {} is encrypted, because namespace {} has no Volume for it; check --namespace, or \
             create a Volume with spec.volumeID {id}",
            self.name,
            self.namespace
        );
        let is_set = |fields: &OptionFields| {
            fields.get(VolumeOptions::ENCRYPTION).is_some_and(|cipher| !is_one_of(cipher, &["none"]))
        };
        Ok(found.iter().any(|one| {
            is_set(&one.spec.fields) || one.status.as_ref().is_some_and(|status| is_set(&status.fields))
        }))
    }

    /// Checks that the pod can be created, if necessary with the namespace's default resources.
    async fn check_pod(&self, record: &mut Record) -> anyhow::Result<()> {
        let modest = Record { has_default_resources: true, ..record.clone() };
        let Err(error) = create(&self.pods, &record.pod(self.name, false), true).await else { return Ok(()) };
        if create(&self.pods, &modest.pod(self.name, false), true).await.is_err() {
            return Err(error).context("the namespace does not allow the pod of the copy");
        }
        *record = modest;
        Ok(())
    }

    async fn save(&self, old: &PersistentVolume, record: &Record) -> Result<(), ApiError> {
        // Its owners may be gone by the time it is used, and Kubernetes would then delete the claim at once.
        let mut old_claim = record.claim.clone();
        (old_claim.metadata.owner_references, old_claim.metadata.managed_fields) = (None, None);
        let annotations =
            json!({MIGRATION: json!(record).to_string(), OLD_CLAIM: json!(old_claim).to_string()});
        let metadata = json!({"labels": {MIGRATION: label(self.name)}, "annotations": annotations});
        self.edit(old, metadata, json!({"persistentVolumeReclaimPolicy": RETAIN})).await
    }

    /// Edits a volume unless it has changed since it was read.
    async fn edit(
        &self,
        volume: &PersistentVolume,
        mut metadata: Value,
        spec: Value,
    ) -> Result<(), ApiError> {
        metadata["resourceVersion"] = json!(volume.resource_version());
        let (name, patch) = (volume.name_any(), Patch::Merge(json!({"metadata": metadata, "spec": spec})));
        let patched = self.volumes.patch(&name, &patch_params(), &patch).await;
        patched.map(drop).map_err(|why| ApiError::new::<PersistentVolume>("edit", &name, why))
    }

    async fn edit_claim(&self, name: &str, patch: Value) -> Result<(), ApiError> {
        let patched = self.claims.patch(name, &patch_params(), &Patch::Merge(patch)).await;
        patched.map(drop).map_err(|why| ApiError::new::<PersistentVolumeClaim>("edit", name, why))
    }

    /// The last line of a running pod's log, or else the newest warning about the pod or the new claim.
    async fn progress(&self, pod: &Pod, objects: &Objects) -> String {
        let state = format!("pod {} is {}", pod.name_any(), phase(pod).to_lowercase());
        if phase(pod) != "Pending" {
            return self.last_line(pod).await.unwrap_or(state);
        }
        let unbound = objects.new_claim.as_ref().filter(|claim| !is_bound(claim));
        for uid in unbound.and_then(ResourceExt::uid).into_iter().chain(pod.uid()) {
            let about = ListParams::default().fields(&format!("involvedObject.uid={uid},type=Warning"));
            let events =
                Api::<Event>::namespaced(self.client.clone(), &self.name.namespace).list(&about).await;
            if let Some(warning) = events.ok().and_then(|mut events| events.items.pop()?.message) {
                return format!("{state}: {warning}");
            }
        }
        state
    }

    async fn last_line(&self, pod: &Pod) -> Option<String> {
        let tail =
            LogParams { container: Some(CONTAINER.to_owned()), tail_lines: Some(1), ..LogParams::default() };
        let log = crate::api::with_timeout(self.pods.logs(&pod.name_any(), &tail)).await.ok()?;
        log.lines().last().map(str::to_owned)
    }
}
