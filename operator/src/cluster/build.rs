//! The desired state: builds the Kubernetes objects of a cluster, as a pure function of its resource and of where it lives.

mod pods;
mod scheduling;

use k8s_api::Cluster;
use kube::ResourceExt;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::settings::Settings;

pub use self::pods::{erasing, workload};
pub use self::scheduling::{ARCHITECTURE, pod_options};

/// The port of the metadata service.
pub const METADATA_PORT: u16 = 7400;

/// A component of a cluster, each with its own workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Component {
    /// The metadata service.
    Metadata,
    /// The disks of each storage node.
    Agent,
    /// The mounts of each node.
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

/// Replicas whose addresses agents and clients know. Of five replicas at least one of any three lives while there is a majority, and
/// it knows the leader. So nothing that calls them has to be updated when their number changes.
const KNOWN: usize = 3;

/// Everything that the objects are made from.
#[derive(Clone)]
pub struct Plan<'a> {
    /// The resource that is reconciled.
    pub cluster: &'a Cluster,
    /// The operator's settings.
    pub settings: &'a Settings,
    /// The cluster's id.
    pub id: Uuid,
    /// Host and port of the operator, which signs certificates.
    pub identity: String,
    /// The CA certificate.
    pub authority: &'a str,
    /// Whether the cluster has metadata.
    pub initialized: bool,
    /// Host and port of each replica of the metadata, by number.
    pub replicas: &'a [String],
    /// How many of them have a pod.
    pub pods: usize,
}

/// The number of replicas that have a Service, if there are so many pods.
pub fn reserved(pods: usize) -> usize {
    pods.max(KNOWN)
}

/// The recommended labels of an object of this component.
pub fn labels(cluster: &Cluster, part: &str) -> Value {
    json!({
        "app.kubernetes.io/name": "holdfast",
        "app.kubernetes.io/instance": cluster.name_any(),
        "app.kubernetes.io/component": part,
        "app.kubernetes.io/managed-by": "holdfast-operator",
    })
}

/// The name of an object that a cluster has once, or once for each component.
pub fn name(cluster: &Cluster, what: &str) -> String {
    format!("{}-{what}", cluster.name_any())
}

/// The trust bundle: a ConfigMap with the CA certificate, with the addresses of all replicas of the metadata, and with `begun` once
/// the cluster has metadata. The replicas read their addresses when they start, so a change restarts none.
pub fn trust(plan: &Plan<'_>) -> Value {
    let cluster = plan.cluster;
    let mut data = json!({"ca.crt": plan.authority, "replicas": plan.replicas[..plan.pods].join(",")});
    if plan.initialized {
        data["begun"] = json!("The metadata are there: a service that finds none must not begin anew.\n");
    }
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name(cluster, "trust"), "labels": labels(cluster, "trust")},
        "data": data,
    })
}

/// The Services: stable addresses of the operator, of all replicas of the metadata together, and of each of the first `replicas`.
pub fn services(cluster: &Cluster, replicas: usize) -> Vec<Value> {
    let service = |name: &str, part: &str, selector: Value, port: u16| {
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name, "labels": labels(cluster, part)},
            "spec": {
                "selector": selector,
                "ports": [{"name": "rpc", "port": port, "targetPort": port, "protocol": "TCP"}],
                // Clients retry for longer than a readiness probe takes.
                "publishNotReadyAddresses": true,
            },
        })
    };
    let operator = json!({"app.kubernetes.io/name": "holdfast", "app.kubernetes.io/component": "operator"});
    let (identity, metadata) = (name(cluster, "identity"), name(cluster, "metadata"));
    let together = [
        service(&identity, "identity", operator, crate::certificates::PORT),
        service(&metadata, "metadata", selector(cluster, "metadata"), METADATA_PORT),
    ];
    let one = |number: usize| {
        let pod = format!("{metadata}-{number}");
        let mut selector = selector(cluster, "metadata");
        selector["statefulset.kubernetes.io/pod-name"] = json!(pod);
        service(&pod, "metadata", selector, METADATA_PORT)
    };
    together.into_iter().chain((0..replicas).map(one)).collect()
}

/// The PodDisruptionBudget of the metadata: `kubectl drain` ends one replica at a time.
pub fn disruption_budget(cluster: &Cluster) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": name(cluster, "metadata"), "labels": labels(cluster, "metadata")},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": selector(cluster, "metadata")}},
    })
}

/// The label selector of a component's pods. It is immutable.
fn selector(cluster: &Cluster, part: &str) -> Value {
    json!({
        "app.kubernetes.io/name": "holdfast",
        "app.kubernetes.io/instance": cluster.name_any(),
        "app.kubernetes.io/component": part,
    })
}

/// The ServiceAccount of a component: the identity in the tokens of its pods. It has no RBAC rights.
pub fn account(cluster: &Cluster, part: Component) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {"name": name(cluster, part.as_str()), "labels": labels(cluster, part.as_str())},
        "automountServiceAccountToken": false,
    })
}

/// `host:port`, with an IPv6 address in brackets.
pub fn host_and_port(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

#[cfg(test)]
#[path = "build/tests.rs"]
mod tests;
