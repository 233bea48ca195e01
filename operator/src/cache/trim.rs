//! The fields of each kind that the operator reads. Code that needs another field must add it here.

use std::fmt::Debug;

use k8s_api::{BackupSource, Cluster, Snapshot, Volume};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, ConfigMap, Container, Namespace, Node, NodeStatus, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, Pod, PodSpec, ResourceQuota,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSINode, CSIStorageCapacity, StorageClass};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;

use crate::cluster::CLUSTER_LABEL;
use crate::namespace_limits::usage::{self, INODES, SNAPSHOT_BYTES};
use crate::volume_backup::claims::is_backed_up_annotation;
use crate::{DRIVER, PROVISIONED_BY, populator};

/// The prefix of the annotations that are kept.
const OWN_ANNOTATIONS: &str = "holdfast.io/";

/// A kind whose objects can be reduced. A trimmed object must never be written back.
pub trait Trim:
    Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static
{
    /// Drops the unused parts of the spec and the status.
    fn trim_body(&mut self) {}

    /// Whether the object concerns Holdfast, where no selector can say so.
    fn is_wanted(&self) -> bool {
        true
    }

    /// Whether an annotation is used.
    fn uses_annotation(key: &str) -> bool {
        key.starts_with(OWN_ANNOTATIONS)
    }

    /// Drops all unused fields.
    fn trim(&mut self) {
        trim_metadata(self);
        self.trim_body();
    }
}

fn trim_metadata<K: Trim>(object: &mut K) {
    let metadata = object.meta_mut();
    (metadata.managed_fields, metadata.finalizers, metadata.owner_references) = (None, None, None);
    metadata.annotations = metadata.annotations.take().and_then(|mut all| {
        all.retain(|key, _| K::uses_annotation(key));
        (!all.is_empty()).then_some(all)
    });
}

impl Trim for Node {
    fn trim_body(&mut self) {
        self.status = self.status.take().map(|status| NodeStatus {
            conditions: status.conditions.map(|mut all| {
                all.retain(|condition| condition.type_ == "Ready");
                all.shrink_to_fit();
                all
            }),
            addresses: status.addresses.map(|mut all| {
                all.retain(|address| matches!(address.type_.as_str(), "InternalIP" | "ExternalIP"));
                all.shrink_to_fit();
                all
            }),
            node_info: status.node_info,
            allocatable: status.allocatable.map(|mut all| {
                all.retain(|resource, _| resource == "memory");
                all
            }),
            ..NodeStatus::default()
        });
    }
}

impl Trim for PersistentVolume {
    fn uses_annotation(key: &str) -> bool {
        key.starts_with(OWN_ANNOTATIONS) || key == PROVISIONED_BY
    }

    fn trim_body(&mut self) {
        self.spec = self.spec.take().map(|spec| PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: spec.capacity,
            claim_ref: spec.claim_ref,
            csi: spec.csi.map(
                |CSIPersistentVolumeSource {
                     driver,
                     volume_handle,
                     volume_attributes,
                     node_stage_secret_ref,
                     node_publish_secret_ref,
                     ..
                 }| {
                    let volume_attributes =
                        volume_attributes.filter(|all| all.contains_key(volume_api::BACKUP_TARGET));
                    CSIPersistentVolumeSource {
                        driver,
                        volume_handle,
                        volume_attributes,
                        node_stage_secret_ref,
                        node_publish_secret_ref,
                        ..CSIPersistentVolumeSource::default()
                    }
                },
            ),
            host_path: spec.host_path,
            mount_options: spec.mount_options,
            node_affinity: spec.node_affinity,
            persistent_volume_reclaim_policy: spec.persistent_volume_reclaim_policy,
            storage_class_name: spec.storage_class_name,
            ..PersistentVolumeSpec::default()
        });
    }

    fn is_wanted(&self) -> bool {
        let csi = self.spec.as_ref().and_then(|spec| spec.csi.as_ref());
        csi.is_some_and(|csi| csi.driver == DRIVER) || self.labels().contains_key(CLUSTER_LABEL)
    }
}

/// What a backup plan checks and saves of a claim, and all that the populator needs of those that wait for it.
impl Trim for PersistentVolumeClaim {
    fn trim(&mut self) {
        if populator::is_waiting(self) {
            self.metadata.managed_fields = None;
            return;
        }
        trim_metadata(self);
        if let Some(spec) = &mut self.spec {
            (spec.resources, spec.selector, spec.data_source, spec.data_source_ref) =
                (None, None, None, None);
        }
        if let Some(status) = &mut self.status {
            (status.capacity, status.conditions, status.access_modes) = (None, None, None);
        }
    }

    fn uses_annotation(key: &str) -> bool {
        is_backed_up_annotation(key)
    }
}

/// Holdfast's own pods. The volumes of a pod are not kept.
impl Trim for Pod {
    fn trim_body(&mut self) {
        let trimmed = |one: &Container| Container {
            name: one.name.clone(),
            image: one.image.clone(),
            resources: one.resources.clone(),
            ..Container::default()
        };
        self.spec = self.spec.take().map(|spec| PodSpec {
            // It names the node of a DaemonSet's pod until that is scheduled.
            affinity: spec.affinity.filter(|_| spec.node_name.is_none()),
            node_name: spec.node_name,
            containers: spec.containers.iter().map(trimmed).collect(),
            ..PodSpec::default()
        });
        let Some(status) = &mut self.status else { return };
        for all in [&mut status.init_container_statuses, &mut status.container_statuses].into_iter().flatten()
        {
            all.shrink_to_fit();
            for one in all {
                (one.volume_mounts, one.resources, one.allocated_resources) = (None, None, None);
            }
        }
    }
}

impl Trim for Namespace {
    fn trim_body(&mut self) {
        (self.metadata.labels, self.spec, self.status) = (None, None, None);
    }
}

impl Trim for PodDisruptionBudget {
    fn trim_body(&mut self) {
        (self.metadata.labels, self.spec, self.status) = (None, None, None);
    }
}

impl Trim for ResourceQuota {
    fn is_wanted(&self) -> bool {
        [INODES, SNAPSHOT_BYTES].iter().any(|resource| usage::hard(self, resource).is_some())
    }
}

impl Trim for StorageClass {
    fn is_wanted(&self) -> bool {
        self.provisioner == DRIVER
    }
}

impl Trim for BackupSource {}

impl Trim for Cluster {}

impl Trim for ConfigMap {}

impl Trim for CSINode {}

impl Trim for CSIStorageCapacity {}

impl Trim for Lease {}

impl Trim for Snapshot {}

impl Trim for Volume {}
