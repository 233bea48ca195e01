//! The metadata StatefulSet and the DaemonSets.

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::{
    DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy, RollingUpdateDaemonSet, StatefulSet, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use uuid::Uuid;

use super::pods::{erase_pod, pod};
use super::{Component, Plan, component_meta, labels, name, selector};
use crate::api::{quantities, string_map};
use crate::cluster::metadata_volumes::VOLUME_SIZE;
use crate::settings::Settings;

/// How long an agent must have been ready before the leader's report about its disks is taken to be current.
const SETTLE_SECONDS: i32 = 10;

/// The StatefulSet of the metadata service.
pub fn stateful_set(plan: &Plan<'_>) -> StatefulSet {
    let (cluster, component) = (plan.cluster, Component::Metadata.as_str());
    let spec = StatefulSetSpec {
        selector: selector(cluster, component),
        template: template(plan, Component::Metadata),
        replicas: Some(i32::try_from(plan.pods).unwrap_or(i32::MAX)),
        // The replicas of a new cluster wait for each other, so they must start together.
        pod_management_policy: Some("Parallel".into()),
        // The operator deletes outdated pods itself, the leader last. A rolling update would go by ordinal and would
        // not wait for a replica to catch up.
        update_strategy: Some(StatefulSetUpdateStrategy {
            type_: Some("OnDelete".into()),
            rolling_update: None,
        }),
        service_name: Some(name(cluster, component)),
        volume_claim_templates: Some(vec![data_claim()]),
        ..StatefulSetSpec::default()
    };
    StatefulSet { metadata: component_meta(cluster, component), spec: Some(spec), status: None }
}

/// The DaemonSet of the agents or of the clients.
pub fn daemon_set(plan: &Plan<'_>, component: Component) -> DaemonSet {
    assert_ne!(component, Component::Metadata, "the metadata service runs as a StatefulSet");
    let one_at_a_time =
        RollingUpdateDaemonSet { max_unavailable: Some(IntOrString::Int(1)), max_surge: None };
    let update_strategy = match component {
        // The operator deletes each outdated agent itself, once the data is whole.
        Component::Agent => DaemonSetUpdateStrategy { type_: Some("OnDelete".into()), rolling_update: None },
        _ => DaemonSetUpdateStrategy {
            type_: Some("RollingUpdate".into()),
            rolling_update: Some(one_at_a_time),
        },
    };
    let spec = DaemonSetSpec {
        selector: selector(plan.cluster, component.as_str()),
        template: template(plan, component),
        update_strategy: Some(update_strategy),
        min_ready_seconds: (component == Component::Agent).then_some(SETTLE_SECONDS),
        ..DaemonSetSpec::default()
    };
    DaemonSet { metadata: component_meta(plan.cluster, component.as_str()), spec: Some(spec), status: None }
}

/// The DaemonSet that erases a cluster's data. Each pod becomes ready once its node is erased.
pub fn erase_daemon_set(
    cluster: &Cluster,
    id: Uuid,
    metadata_dirs: &[&str],
    settings: &Settings,
) -> DaemonSet {
    let template = PodTemplateSpec {
        metadata: Some(ObjectMeta { labels: Some(labels(cluster, "erase")), ..ObjectMeta::default() }),
        spec: Some(erase_pod(cluster, id, metadata_dirs, settings)),
    };
    let spec = DaemonSetSpec { selector: selector(cluster, "erase"), template, ..DaemonSetSpec::default() };
    DaemonSet { metadata: component_meta(cluster, "erase"), spec: Some(spec), status: None }
}

fn template(plan: &Plan<'_>, component: Component) -> PodTemplateSpec {
    let metadata = ObjectMeta {
        labels: Some(labels(plan.cluster, component.as_str())),
        annotations: Some(string_map([("kubectl.kubernetes.io/default-container", component.as_str())])),
        ..ObjectMeta::default()
    };
    let mut spec = pod(plan, component);
    if component == Component::Metadata && plan.is_confined {
        plan.settings.trusted_nodes.confine(&mut spec);
    }
    let mut template = PodTemplateSpec { metadata: Some(metadata), spec: Some(spec) };
    super::object_store::add_account_checksum(&mut template, plan.cluster, component);
    super::rdma::add(&mut template, plan.cluster, component);
    super::network::add(&mut template, plan.cluster, component);
    super::device_sets::add(&mut template, plan.cluster, component);
    template
}

/// The claim template of a metadata replica. It binds to a PersistentVolume that the operator creates.
fn data_claim() -> PersistentVolumeClaim {
    let requests = Some(quantities([("storage", VOLUME_SIZE)]));
    PersistentVolumeClaim {
        metadata: ObjectMeta { name: Some("data".into()), ..ObjectMeta::default() },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            storage_class_name: Some(String::new()),
            resources: Some(VolumeResourceRequirements { requests, limits: None }),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    }
}
