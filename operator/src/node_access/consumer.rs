//! A pod of any namespace, with only the fields that say which volumes it uses.

use std::borrow::Cow;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::PersistentVolumeClaimVolumeSource;
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::cache::Trim;
use crate::workload::Kind;

/// The annotation of the pods that a kubelet creates itself. It cannot be removed.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// A pod that may use volumes.
#[derive(Clone, Debug, Deserialize)]
pub struct Consumer {
    pub(super) metadata: ObjectMeta,
    #[serde(default)]
    pub(super) spec: Spec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec {
    pub(super) node_name: Option<String>,
    service_account_name: String,
    volumes: Vec<Volume>,
    containers: Vec<Container>,
}

/// Kubernetes' own type has a field for every kind of volume, and takes kilobytes.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    name: String,
    persistent_volume_claim: Option<PersistentVolumeClaimVolumeSource>,
    ephemeral: Option<IgnoredAny>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Container {
    command: Vec<String>,
}

impl Consumer {
    /// The kind of gateway whose certificate the pod gets, if it is in the operator's namespace.
    pub(super) fn gateway(&self) -> Option<Kind> {
        let kind = Kind::parse(self.spec.service_account_name.strip_prefix("holdfast-")?)?;
        matches!(kind, Kind::Gateway | Kind::DataServer).then_some(kind)
    }

    /// The name of each of its claims, and whether it only reads that. Kubelet tells the driver of no other way to ask for that.
    pub(super) fn claims(&self) -> impl Iterator<Item = (String, bool)> {
        self.spec.volumes.iter().filter_map(|volume| match &volume.persistent_volume_claim {
            Some(claim) => Some((claim.claim_name.clone(), claim.read_only == Some(true))),
            // Kubernetes names the claim of a generic ephemeral volume after the pod and the volume.
            None => volume.ephemeral.map(|_| (format!("{}-{}", self.name_any(), volume.name), false)),
        })
    }

    /// The command line of a gateway.
    pub(super) fn flags(&self) -> impl Iterator<Item = &str> {
        self.spec.containers.iter().flat_map(|container| &container.command).map(String::as_str)
    }
}

impl Trim for Consumer {
    fn trim_body(&mut self) {
        self.metadata.labels = None;
        let volumes = &mut self.spec.volumes;
        volumes.retain(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
        volumes.shrink_to_fit();
        if self.gateway().is_none() {
            self.spec.containers = Vec::new();
        }
    }

    /// A kubelet must not get a volume by creating a pod for it.
    fn is_wanted(&self) -> bool {
        self.spec.node_name.is_some()
            && !self.annotations().contains_key(MIRROR)
            && (!self.spec.volumes.is_empty() || self.gateway().is_some())
    }

    fn uses_annotation(key: &str) -> bool {
        key == MIRROR
    }
}

impl Resource for Consumer {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind(_: &()) -> Cow<'_, str> {
        "Pod".into()
    }

    fn group(_: &()) -> Cow<'_, str> {
        "".into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        "pods".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
