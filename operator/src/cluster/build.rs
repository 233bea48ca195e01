//! The desired state: pure functions that build a cluster's Kubernetes objects.
//!
//! A change to a pod template restarts pods on upgrade. `golden_tests.rs` compares the objects with those of the last release.

mod backups;
pub mod device_sets;
mod eraser;
mod guards;
mod installation;
pub mod network;
mod object_store;
mod pods;
mod rdma;
mod read_cache;
mod scheduling;
mod sizing;
mod workloads;

use std::collections::BTreeMap;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount, ServicePort, ServiceSpec};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use uuid::Uuid;

use crate::api::string_map;
use crate::settings::Settings;

pub use self::eraser::{Erasure, eraser};
pub use self::guards::{GUARDS, LATE, guard, guarded_metadata_budget, operator_budget};
pub use self::installation::Installation;
pub use self::object_store::{add_web_identity_token, agent_secret, agent_secret_name};
pub use self::pods::METRICS_PORT;
pub use self::read_cache::{is_host_path, read_cache};
pub use self::scheduling::{is_in_zones_of, is_supported, nodes_with_label, pod_options};
pub use self::sizing::base_memory;
pub use self::workloads::{daemon_set, erase_daemon_set, stateful_set};

/// The port of the metadata service.
pub const METADATA_PORT: u16 = 7400;

/// A component of a cluster. Each has its own workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Component {
    /// The metadata service.
    Metadata,
    /// Serves the disks of a storage node.
    Agent,
    /// Serves the mounts of a node.
    Client,
}

impl Component {
    /// The component's name in object names and labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Component::Metadata => "metadata",
            Component::Agent => "agent",
            Component::Client => "client",
        }
    }
}

/// The number of replica addresses that agents and clients are given. While five replicas have a quorum, at least one
/// of any three is up and knows the leader, so scaling the metadata service does not restart its callers.
const SEED_REPLICAS: usize = 3;

/// The inputs from which the objects are built.
#[derive(Clone)]
pub struct Plan<'a> {
    /// The resource being reconciled.
    pub cluster: &'a Cluster,
    /// The operator's settings.
    pub settings: &'a Settings,
    /// The cluster ID.
    pub id: Uuid,
    /// Host and port of the operator, which signs certificates.
    pub identity: String,
    /// The CA certificate.
    pub authority: &'a str,
    /// Whether metadata exists.
    pub initialized: bool,
    /// Host and port of each metadata replica, by pod ordinal.
    pub replicas: &'a [String],
    /// The number of metadata pods.
    pub pods: usize,
    /// The number of pods in each set, if they form several.
    pub set_size: Option<usize>,
    /// Whether the metadata pods select the trusted nodes.
    pub is_confined: bool,
}

/// The number of per-replica Services for this many metadata pods.
pub fn reserved(pods: usize) -> usize {
    pods.max(SEED_REPLICAS)
}

/// The name of one of the cluster's objects.
pub fn name(cluster: &Cluster, suffix: &str) -> String {
    format!("{}-{suffix}", cluster.name_any())
}

/// The name and labels of an object that belongs to `component`.
pub fn object_meta(cluster: &Cluster, name: String, component: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name), labels: Some(labels(cluster, component)), ..ObjectMeta::default() }
}

/// The metadata of an object that is named after its component.
fn component_meta(cluster: &Cluster, component: &str) -> ObjectMeta {
    object_meta(cluster, name(cluster, component), component)
}

/// The recommended Kubernetes labels.
fn labels(cluster: &Cluster, component: &str) -> BTreeMap<String, String> {
    let mut labels = selector_labels(cluster, component);
    labels.insert("app.kubernetes.io/managed-by".into(), "holdfast-operator".into());
    labels
}

/// The labels that select a component's pods. They cannot change, because a workload's selector is immutable.
fn selector_labels(cluster: &Cluster, component: &str) -> BTreeMap<String, String> {
    string_map([
        ("app.kubernetes.io/name", "holdfast"),
        ("app.kubernetes.io/instance", &cluster.name_any()),
        ("app.kubernetes.io/component", component),
    ])
}

fn selector(cluster: &Cluster, component: &str) -> LabelSelector {
    LabelSelector { match_labels: Some(selector_labels(cluster, component)), ..LabelSelector::default() }
}

/// The trust bundle: a ConfigMap with the CA certificate, the replica addresses and, once metadata exists, the marker
/// `begun`. Replicas read the addresses at startup, so a change does not restart them. A slash separates sets.
pub fn trust_bundle(plan: &Plan<'_>) -> ConfigMap {
    let sets = plan.replicas[..plan.pods].chunks(plan.set_size.unwrap_or(usize::MAX));
    let sets: Vec<String> = sets.map(|set| set.join(",")).collect();
    let mut data = string_map([("ca.crt", plan.authority), ("replicas", &sets.join("/"))]);
    if plan.initialized {
        let marker = "The metadata are there: a service that finds none must not begin anew.\n";
        data.insert("begun".into(), marker.into());
    }
    ConfigMap { metadata: component_meta(plan.cluster, "trust"), data: Some(data), ..ConfigMap::default() }
}

/// The Services, in this order: the operator, all metadata replicas together, and each of the first `replicas`.
pub fn services(cluster: &Cluster, replicas: usize) -> Vec<Service> {
    let operator =
        string_map([("app.kubernetes.io/name", "holdfast"), ("app.kubernetes.io/component", "operator")]);
    let mut identity = service(component_meta(cluster, "identity"), operator, crate::certificates::PORT);
    // An operator pod on a dead node can stay Terminating indefinitely, and requests that are sent to it time out.
    identity.spec.get_or_insert_default().publish_not_ready_addresses = None;
    let shared = [
        identity,
        service(component_meta(cluster, "metadata"), selector_labels(cluster, "metadata"), METADATA_PORT),
    ];
    let per_replica = (0..replicas).map(|ordinal| {
        let pod = format!("{}-{ordinal}", name(cluster, "metadata"));
        let mut selector = selector_labels(cluster, "metadata");
        selector.insert("statefulset.kubernetes.io/pod-name".into(), pod.clone());
        service(object_meta(cluster, pod, "metadata"), selector, METADATA_PORT)
    });
    shared.into_iter().chain(per_replica).collect()
}

fn service(metadata: ObjectMeta, selector: BTreeMap<String, String>, port: u16) -> Service {
    let port = ServicePort {
        name: Some("rpc".into()),
        port: port.into(),
        target_port: Some(IntOrString::Int(port.into())),
        protocol: Some("TCP".into()),
        ..ServicePort::default()
    };
    let spec = ServiceSpec {
        selector: Some(selector),
        ports: Some(vec![port]),
        // Callers retry on their own, so they need not wait for the readiness probe.
        publish_not_ready_addresses: Some(true),
        ..ServiceSpec::default()
    };
    Service { metadata, spec: Some(spec), status: None }
}

/// The PodDisruptionBudget that makes `kubectl drain` evict one metadata replica at a time, if drain protection is off.
pub fn disruption_budget(cluster: &Cluster) -> PodDisruptionBudget {
    let spec = PodDisruptionBudgetSpec {
        max_unavailable: Some(IntOrString::Int(1)),
        selector: Some(selector(cluster, "metadata")),
        ..PodDisruptionBudgetSpec::default()
    };
    PodDisruptionBudget { metadata: component_meta(cluster, "metadata"), spec: Some(spec), status: None }
}

/// A component's ServiceAccount. It identifies the pods to the CA and has no RBAC permissions.
pub fn service_account(cluster: &Cluster, component: Component) -> ServiceAccount {
    let mut metadata = component_meta(cluster, component.as_str());
    metadata.annotations = object_store::account_annotations(cluster, component);
    ServiceAccount { metadata, automount_service_account_token: Some(false), ..ServiceAccount::default() }
}

/// Formats `host:port`, with an IPv6 address in brackets.
pub fn host_and_port(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod platform_tests;
#[cfg(test)]
mod tests;
