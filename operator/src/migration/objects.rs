//! The claims and the pod that a migration creates, and the fields that it reads.

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{
    ContainerStateTerminated, ObjectReference, PersistentVolume, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, Pod, VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use types::VolumeOptions;
use types::spelling::is_one_of;
use volume_api::BACKUP_TARGET;

use super::record::{Application, MIGRATED_FROM, MIGRATION, Phase, Record, WAITING, label};
use super::{NEW_DIR, OLD_DIR, SCRATCH_DIR};
use crate::DRIVER;
use crate::admin::objects::parameter;
use crate::api::{quantities, string_map};
use crate::field_managers::of_metadata;
use crate::static_pv::ClaimName;

/// The pod's container.
pub const CONTAINER: &str = "copy";

/// The annotation with the pod's image and command as they were requested. Webhooks may rewrite the real ones.
pub const SETTINGS: &str = "holdfast.io/migration-settings";

/// The annotations with which Kubernetes records a binding.
const OF_BINDING: &str = "pv.kubernetes.io/";

/// The annotations that describe the old storage.
const OF_OLD_STORAGE: [&str; 3] = [
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/",
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// What the copy needs to read every file and to set every attribute. The Pod Security level `baseline` allows these.
const CAPABILITIES: [&str; 6] = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"];

/// The volume that a claim is bound to, or waits for.
pub fn volume_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    crate::claim::volume_name(claim).is_some()
}

pub fn has_mode(claim: &PersistentVolumeClaim, mode: &str) -> bool {
    claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|one| one == mode)
}

pub fn bytes(quantity: &str) -> u64 {
    k8s_api::Quantity::Text(quantity.to_owned()).bytes().unwrap_or(0)
}

pub fn requested_bytes(claim: &PersistentVolumeClaim) -> u64 {
    let request = || claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage");
    request().map_or(0, |Quantity(text)| bytes(text))
}

pub fn capacity(volume: &PersistentVolume) -> u64 {
    let capacity = || volume.spec.as_ref()?.capacity.as_ref()?.get("storage");
    capacity().map_or(0, |Quantity(text)| bytes(text))
}

pub fn policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or_default()
}

pub fn holder(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

pub fn is_on_holdfast(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()).is_some_and(|csi| csi.driver == DRIVER)
}

/// Whether the volume is a Holdfast volume that is mounted with a key, and its copy in this class would not be encrypted.
pub fn loses_encryption(volume: &PersistentVolume, class: &StorageClass) -> bool {
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    csi.is_some_and(|csi| csi.driver == DRIVER && csi.node_stage_secret_ref.is_some()) && !encrypts(class)
}

pub fn encrypts(class: &StorageClass) -> bool {
    parameter(class, VolumeOptions::ENCRYPTION).is_some_and(|cipher| !is_one_of(cipher, &["none"]))
}

/// Whether the volume is backed up because of its class, and its copy in this class would not be.
pub fn loses_backups(volume: &PersistentVolume, class: &StorageClass) -> bool {
    let attributes = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()?.volume_attributes.as_ref());
    is_on_holdfast(volume)
        && attributes.is_some_and(|all| all.contains_key(BACKUP_TARGET))
        && parameter(class, BACKUP_TARGET).is_none()
}

/// Whether the class ties its volumes to one node.
pub fn is_strict(class: &StorageClass) -> bool {
    parameter(class, VolumeOptions::LOCALITY).is_some_and(|locality| is_one_of(locality, &["strict"]))
}

/// Whether the volume is a different directory on each node.
pub fn differs_by_node(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.host_path.is_some() && spec.node_affinity.is_none())
}

/// The application's fsGroup, if kubelet has probably not applied it to the old volume. Holdfast will apply it.
pub fn ignored_group(volume: &PersistentVolume, claim: &PersistentVolumeClaim, users: &[Pod]) -> Option<i64> {
    let spec = volume.spec.as_ref().filter(|_| !is_on_holdfast(volume))?;
    let is_ignored = spec.host_path.is_some() || spec.nfs.is_some() || has_mode(claim, "ReadWriteMany");
    users.iter().find_map(|pod| pod.spec.as_ref()?.security_context.as_ref()?.fs_group).filter(|_| is_ignored)
}

/// Whether scaling the StatefulSet down deletes the claim with this name. Until then, the claim need not have an owner.
pub fn deletes_when_scaled(set: &StatefulSet, claim: &str) -> bool {
    let Some(spec) = &set.spec else { return false };
    let retention = spec.persistent_volume_claim_retention_policy.as_ref();
    retention.and_then(|retention| retention.when_scaled.as_deref()) == Some("Delete")
        && spec.volume_claim_templates.iter().flatten().any(|template| {
            let prefix = format!("{}-{}-", template.name_any(), set.name_any());
            claim.strip_prefix(&prefix).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
        })
}

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

/// How the copy has ended. An injected sidecar may keep the pod running after that.
pub fn ending(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    statuses.iter().find(|status| status.name == CONTAINER)?.state.as_ref()?.terminated.as_ref()
}

/// The settings of the first of these pods that has a node and has not ended.
pub fn application(users: &[Pod]) -> Option<Application> {
    let running = users.iter().filter(|pod| !matches!(phase(pod), "Succeeded" | "Failed"));
    let spec = running.filter_map(|pod| pod.spec.as_ref()).find(|spec| spec.node_name.is_some())?;
    let of_container =
        spec.containers.iter().find_map(|one| one.security_context.as_ref()?.se_linux_options.clone());
    Some(Application {
        node: spec.node_name.clone(),
        tolerations: spec.tolerations.clone(),
        se_linux_options: of_container.or_else(|| spec.security_context.as_ref()?.se_linux_options.clone()),
    })
}

/// The image of the operator's Deployment, and its architectures.
pub fn image_of(operator: Deployment) -> Option<(String, Vec<String>)> {
    let container = operator.spec?.template.spec?.containers.into_iter().next()?;
    let variable = container.env.into_iter().flatten().find(|one| one.name == "HOLDFAST_ARCHITECTURES");
    let listed = variable.and_then(|variable| variable.value).unwrap_or_default();
    Some((container.image?, listed.split_terminator(',').map(str::to_owned).collect()))
}

/// A bound claim as it can be created again.
pub fn saved(claim: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let ObjectMeta { name, namespace, labels, mut annotations, mut owner_references, .. } =
        claim.metadata.clone();
    // A StatefulSet gives a claim to its pod in order to delete both.
    owner_references.iter_mut().for_each(|owners| owners.retain(|owner| owner.kind != "Pod"));
    annotations.get_or_insert_default().retain(|key, _| !key.starts_with(OF_BINDING) && key != WAITING);
    let mut spec = claim.spec.clone().unwrap_or_default();
    // Without a class, it would get the default one.
    spec.storage_class_name.get_or_insert_default();
    let managed_fields = Some(of_metadata(claim.managed_fields())).filter(|entries| !entries.is_empty());
    let metadata = ObjectMeta {
        name,
        namespace,
        labels,
        annotations,
        owner_references,
        managed_fields,
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
}

fn waiting(mut claim: PersistentVolumeClaim) -> PersistentVolumeClaim {
    claim.annotations_mut().insert(WAITING.to_owned(), "true".to_owned());
    claim
}

fn temporary(name: &ClaimName, own_name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(own_name),
        namespace: Some(name.namespace.clone()),
        labels: Some(string_map([(MIGRATION, &label(name))])),
        ..ObjectMeta::default()
    }
}

impl Record {
    fn new_spec(&self) -> PersistentVolumeClaimSpec {
        let requests = Some(quantities([("storage", &self.size)]));
        PersistentVolumeClaimSpec {
            access_modes: self.claim.spec.as_ref().and_then(|spec| spec.access_modes.clone()),
            storage_class_name: Some(self.storage_class.clone()),
            volume_attributes_class_name: self.attributes_class.clone(),
            resources: Some(VolumeResourceRequirements { requests, limits: None }),
            ..PersistentVolumeClaimSpec::default()
        }
    }

    /// The temporary claim for which the new volume is provisioned.
    pub fn new_claim(&self, name: &ClaimName) -> PersistentVolumeClaim {
        let mut spec = self.new_spec();
        // Kubelet mounts a volume with its first mode, which must allow the copy to write.
        if let Some(modes) =
            spec.access_modes.as_mut().filter(|modes| modes.iter().any(|mode| mode == "ReadOnlyMany"))
        {
            modes.retain(|mode| mode != "ReadWriteMany");
            modes.insert(0, "ReadWriteMany".to_owned());
        }
        PersistentVolumeClaim {
            metadata: temporary(name, self.new_claim_name()),
            spec: Some(spec),
            status: None,
        }
    }

    /// The temporary claim through which the last pass reads the old volume.
    pub fn old_claim(&self, name: &ClaimName) -> PersistentVolumeClaim {
        let spec = self.claim.spec.clone().map(|spec| PersistentVolumeClaimSpec {
            data_source: None,
            data_source_ref: None,
            ..spec
        });
        waiting(PersistentVolumeClaim {
            metadata: temporary(name, self.old_claim_name()),
            spec,
            status: None,
        })
    }

    /// The application's claim for the new volume.
    pub fn final_claim(&self, old_volume: &str, new_volume: &str) -> PersistentVolumeClaim {
        let mut spec =
            PersistentVolumeClaimSpec { volume_name: Some(new_volume.to_owned()), ..self.new_spec() };
        // The field is immutable, so the application's manifest could not add it again.
        if crate::populator::source_name(&self.claim).is_some() {
            spec.data_source_ref = self.claim.spec.as_ref().and_then(|old| old.data_source_ref.clone());
        }
        let mut claim = PersistentVolumeClaim { spec: Some(spec), ..self.claim.clone() };
        claim.annotations_mut().retain(|key, _| !OF_OLD_STORAGE.iter().any(|prefix| key.starts_with(prefix)));
        claim.annotations_mut().insert(MIGRATED_FROM.to_owned(), old_volume.to_owned());
        waiting(claim)
    }

    /// The application's claim for the old volume.
    pub fn restored_claim(&self) -> PersistentVolumeClaim {
        waiting(self.claim.clone())
    }

    /// Not `nodeName`: only the scheduler provisions a claim that waits for its first consumer.
    fn node_affinity(&self, is_pinned: bool) -> Value {
        let (mut affinity, mut required) = (Value::Null, Value::Null);
        if !self.architectures.is_empty() {
            required["matchExpressions"] =
                json!([{"key": "kubernetes.io/arch", "operator": "In", "values": self.architectures}]);
        }
        if let Some(node) = &self.application.node {
            let fields = json!([{"key": "metadata.name", "operator": "In", "values": [node]}]);
            if is_pinned {
                required["matchFields"] = fields;
            } else {
                affinity["preferredDuringSchedulingIgnoredDuringExecution"] =
                    json!([{"weight": 100, "preference": {"matchFields": fields}}]);
            }
        }
        if !required.is_null() {
            affinity["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!({"nodeSelectorTerms": [required]});
        }
        affinity
    }

    /// The pod of the next pass. With `is_pinned`, it runs only on the application's node.
    pub fn pod(&self, name: &ClaimName, is_pinned: bool) -> Pod {
        let is_last = self.phase == Phase::Finishing;
        let mut command = vec!["holdfast".to_owned(), "migrate-copy".to_owned()];
        command.extend(is_last.then(|| "--last".to_owned()));
        command.extend(self.compare_all.then(|| "--compare-all".to_owned()));
        // Kubernetes expands `$(NAME)` in a command.
        let flag = |flag: &str, value: &String| format!("--{flag}={}", value.replace('$', "$$"));
        command.extend(self.excluded.iter().map(|name| flag("exclude", name)));
        command.extend(self.skipped_xattrs.iter().map(|name| flag("skip-xattr", name)));

        let mut metadata = temporary(name, self.pod_name());
        metadata.labels.get_or_insert_default().extend(string_map([("sidecar.istio.io/inject", "false")]));
        metadata.annotations = Some(string_map([
            (SETTINGS, &format!("{} {}", self.image, command.join(" "))),
            ("linkerd.io/inject", "disabled"),
            ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
            ("karpenter.sh/do-not-disrupt", "true"),
        ]));
        let resources = (!self.has_default_resources).then(
            || json!({"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"cpu": "2", "memory": "1Gi"}}),
        );
        let container = json!({
            "name": CONTAINER,
            "image": self.image,
            "command": command,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "resources": resources,
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"], "add": CAPABILITIES},
            },
            "volumeMounts": [
                {"name": "old", "mountPath": OLD_DIR, "readOnly": true},
                {"name": "new", "mountPath": NEW_DIR},
                {"name": "scratch", "mountPath": SCRATCH_DIR},
            ],
        });
        let source = if is_last { self.old_claim_name() } else { self.claim.name_any() };
        let spec = json!({
            "restartPolicy": "Never",
            // The copy may be killed at any time.
            "terminationGracePeriodSeconds": 1,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "nodeSelector": {"kubernetes.io/os": "linux"},
            "affinity": {"nodeAffinity": self.node_affinity(is_pinned)},
            "tolerations": self.application.tolerations,
            "securityContext": {"runAsUser": 0, "runAsGroup": 0, "seLinuxOptions": self.application.se_linux_options},
            "containers": [container],
            "volumes": [
                // With `readOnly` here, kubelet neither relabels the files nor gives them to an fsGroup.
                {"name": "old", "persistentVolumeClaim": {"claimName": source, "readOnly": true}},
                {"name": "new", "persistentVolumeClaim": {"claimName": self.new_claim_name()}},
                {"name": "scratch", "emptyDir": {}},
            ],
        });
        Pod { metadata, spec: Some(serde_json::from_value(spec).expect("a valid pod")), status: None }
    }
}
