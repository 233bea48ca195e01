//! Scheduling of pods: node selectors, tolerations, node affinity and priority classes.

use std::collections::BTreeMap;

use k8s_api::{Cluster, ClusterSpec, Resources, Toleration};
use serde_json::{Value, json};

use super::{Component, selector};
use crate::cluster::nodes::HOSTNAME;
use crate::settings::Settings;

/// The label of a node with its architecture, as Go names it (`amd64`).
pub const ARCHITECTURE: &str = "kubernetes.io/arch";

/// Scheduling and resources of a component's pods, as the Cluster sets them. Each may be left out.
#[derive(Clone, Copy, Default)]
pub struct PodOptions<'a> {
    /// Labels that their nodes have.
    pub selector: Option<&'a BTreeMap<String, String>>,
    tolerations: Option<&'a [Toleration]>,
    priority: Option<&'a str>,
    /// Requests and limits of the container.
    pub resources: Option<&'a Resources>,
}

/// The scheduling fields of a component in the spec.
pub fn pod_options(spec: &ClusterSpec, part: Component) -> PodOptions<'_> {
    let pod_options = match part {
        Component::Metadata => spec.metadata.as_ref().map(|of| PodOptions {
            // Each pod follows its PersistentVolume, whose node affinity was chosen once.
            selector: None,
            tolerations: of.tolerations.as_deref(),
            priority: of.priority_class_name.as_deref(),
            resources: Some(&of.resources),
        }),
        Component::Agent => spec.storage.as_ref().map(|of| PodOptions {
            selector: Some(&of.node_selector),
            tolerations: of.tolerations.as_deref(),
            priority: of.priority_class_name.as_deref(),
            resources: Some(&of.resources),
        }),
        Component::Client => spec.client.as_ref().map(|of| PodOptions {
            selector: Some(&of.node_selector),
            tolerations: of.tolerations.as_deref(),
            priority: of.priority_class_name.as_deref(),
            resources: Some(&of.resources),
        }),
    };
    pod_options.unwrap_or_default()
}

/// Sets tolerations, priority class, node selector and affinity of a component's pods.
pub fn schedule(pod: &mut Value, cluster: &Cluster, part: Component, settings: &Settings) {
    let PodOptions { selector: nodes, tolerations, priority, .. } = pod_options(&cluster.spec, part);
    let usual = if part == Component::Metadata { "system-cluster-critical" } else { "system-node-critical" };
    pod["tolerations"] =
        tolerations.map_or_else(|| json!([{"operator": "Exists"}]), |tolerations| json!(tolerations));
    if let Some(priority) = Some(priority.unwrap_or(usual)).filter(|priority| !priority.is_empty()) {
        pod["priorityClassName"] = json!(priority);
    }
    if let Some(nodes) = nodes.filter(|labels| !labels.is_empty()) {
        pod["nodeSelector"] = json!(nodes);
    }
    require_architecture(pod, settings);
    if part == Component::Metadata {
        let others = json!({"labelSelector": {"matchLabels": selector(cluster, part.as_str())}, "topologyKey": HOSTNAME});
        pod["affinity"]["podAntiAffinity"] =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": [others]});
    }
}

/// Requires nodes of an architecture that the image supports.
pub fn require_architecture(pod: &mut Value, settings: &Settings) {
    if settings.architectures.is_empty() {
        return;
    }
    let is_known = json!({"key": ARCHITECTURE, "operator": "In", "values": settings.architectures});
    pod["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": [is_known]}],
    }}});
}
