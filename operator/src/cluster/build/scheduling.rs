//! Pod scheduling: node selectors, tolerations, affinity and priority classes.

use std::collections::BTreeMap;

use k8s_api::{Cluster, ClusterSpec, Quantity, Resources};
use k8s_openapi::api::core::v1::{
    NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodAffinityTerm, PodAntiAffinity,
    PodSpec, Toleration,
};

use super::{Component, selector};
use crate::cluster::nodes::{HOSTNAME, ZONE};
use crate::settings::Settings;

/// The node label that contains the architecture, in Go's spelling (`amd64`).
const ARCHITECTURE: &str = "kubernetes.io/arch";

/// The node label that contains the operating system.
const OS: &str = "kubernetes.io/os";
const LINUX: &str = "linux";

/// The labels of nodes without a host that pods could use: AWS Fargate, and Virtual Kubelet, as in AKS virtual nodes.
const VIRTUAL_NODES: [(&str, &str); 2] =
    [("eks.amazonaws.com/compute-type", "fargate"), ("type", "virtual-kubelet")];

/// The optional scheduling and resource settings of a component.
#[derive(Clone, Copy, Default)]
pub struct PodOptions<'a> {
    /// The node selector.
    pub selector: Option<&'a BTreeMap<String, String>>,
    tolerations: Option<&'a [k8s_api::Toleration]>,
    priority: Option<&'a str>,
    /// The container's requests and limits.
    pub resources: Option<&'a Resources>,
    /// The number of worker threads.
    pub threads: Option<i64>,
    /// The memory budget.
    pub memory: Option<&'a Quantity>,
}

/// Reads a component's settings from the spec.
pub fn pod_options(spec: &ClusterSpec, component: Component) -> PodOptions<'_> {
    let options = match component {
        Component::Metadata => spec.metadata.as_ref().map(|metadata| PodOptions {
            // Each pod follows the node affinity of its PersistentVolume, which is chosen once.
            selector: None,
            tolerations: metadata.tolerations.as_deref(),
            priority: metadata.priority_class_name.as_deref(),
            resources: Some(&metadata.resources),
            threads: metadata.threads,
            memory: metadata.memory.as_ref(),
        }),
        Component::Agent => spec.storage.as_ref().map(|storage| PodOptions {
            selector: Some(&storage.node_selector),
            tolerations: storage.tolerations.as_deref(),
            priority: storage.priority_class_name.as_deref(),
            resources: Some(&storage.resources),
            threads: storage.threads,
            memory: storage.memory.as_ref(),
        }),
        Component::Client => spec.client.as_ref().map(|client| PodOptions {
            selector: Some(&client.node_selector),
            tolerations: client.tolerations.as_deref(),
            priority: client.priority_class_name.as_deref(),
            resources: Some(&client.resources),
            threads: client.threads,
            memory: client.memory.as_ref(),
        }),
    };
    options.unwrap_or_default()
}

/// Sets the tolerations, priority class, node selector and affinity of a component's pod.
pub fn schedule(pod: &mut PodSpec, cluster: &Cluster, component: Component, settings: &Settings) {
    let (options, is_metadata) = (pod_options(&cluster.spec, component), component == Component::Metadata);
    schedule_everywhere(pod, settings);
    if let Some(tolerations) = options.tolerations {
        pod.tolerations = Some(tolerations.iter().cloned().map(toleration).collect());
    }
    pod.priority_class_name = priority_class(cluster, component);
    pod.node_selector = options.selector.filter(|labels| !labels.is_empty()).cloned();
    if let Some(stretch) = cluster.spec.stretch.as_ref().filter(|_| component == Component::Agent) {
        let affinity = pod.affinity.iter_mut().flat_map(|affinity| &mut affinity.node_affinity);
        let required =
            affinity.flat_map(|affinity| &mut affinity.required_during_scheduling_ignored_during_execution);
        for term in required.flat_map(|required| &mut required.node_selector_terms) {
            term.match_expressions.get_or_insert_default().push(requirement(
                ZONE,
                "In",
                stretch.zones.clone(),
            ));
        }
    }
    if is_metadata {
        let other_replicas = PodAffinityTerm {
            label_selector: Some(selector(cluster, component.as_str())),
            topology_key: HOSTNAME.into(),
            ..PodAffinityTerm::default()
        };
        pod.affinity.get_or_insert_default().pod_anti_affinity = Some(PodAntiAffinity {
            required_during_scheduling_ignored_during_execution: Some(vec![other_replicas]),
            ..PodAntiAffinity::default()
        });
    }
}

/// Whether a node with these labels is in the zones to which [`schedule`] has confined a pod, if it has.
pub fn is_in_zones_of(pod: &PodSpec, labels: &BTreeMap<String, String>) -> bool {
    let affinity = pod.affinity.iter().flat_map(|affinity| &affinity.node_affinity);
    let required =
        affinity.flat_map(|affinity| &affinity.required_during_scheduling_ignored_during_execution);
    let terms = required.flat_map(|required| &required.node_selector_terms);
    let mut zones =
        terms.flat_map(|term| term.match_expressions.iter().flatten()).filter(|one| one.key == ZONE);
    zones.all(|one| one.values.iter().flatten().any(|zone| labels.get(ZONE) == Some(zone)))
}

/// The priority class of a component's pods.
pub fn priority_class(cluster: &Cluster, component: Component) -> Option<String> {
    let default =
        if component == Component::Metadata { "system-cluster-critical" } else { "system-node-critical" };
    let priority = pod_options(&cluster.spec, component).priority.unwrap_or(default);
    (!priority.is_empty()).then(|| priority.to_owned())
}

/// Lets a pod run on every node that can run Holdfast, regardless of taints.
pub fn schedule_everywhere(pod: &mut PodSpec, settings: &Settings) {
    pod.tolerations = Some(vec![Toleration { operator: Some("Exists".into()), ..Toleration::default() }]);
    let mut all = vec![requirement(OS, "In", vec![LINUX.into()])];
    all.extend(VIRTUAL_NODES.map(|(key, value)| requirement(key, "NotIn", vec![value.into()])));
    if !settings.architectures.is_empty() {
        all.push(requirement(ARCHITECTURE, "In", settings.architectures.clone()));
    }
    pod.affinity.get_or_insert_default().node_affinity = Some(NodeAffinity {
        required_during_scheduling_ignored_during_execution: Some(nodes_with(all)),
        ..NodeAffinity::default()
    });
}

/// Whether a node with these labels can run Holdfast. This mirrors the affinity of [`schedule_everywhere`], and of
/// `holdfast.pod` in the chart. The kubelet always sets the label of the operating system.
pub fn is_supported(labels: &BTreeMap<String, String>, settings: &Settings) -> bool {
    let is_known = |architecture: &String| settings.architectures.contains(architecture);
    labels.get(OS).is_none_or(|os| os == LINUX)
        && VIRTUAL_NODES.iter().all(|(key, value)| labels.get(*key).is_none_or(|there| there != value))
        && (settings.architectures.is_empty() || labels.get(ARCHITECTURE).is_some_and(is_known))
}

/// Selects the nodes whose label `key` has one of `values`.
pub fn nodes_with_label(key: &str, values: Vec<String>) -> NodeSelector {
    nodes_with(vec![requirement(key, "In", values)])
}

fn nodes_with(all: Vec<NodeSelectorRequirement>) -> NodeSelector {
    NodeSelector {
        node_selector_terms: vec![NodeSelectorTerm { match_expressions: Some(all), match_fields: None }],
    }
}

fn requirement(key: &str, operator: &str, values: Vec<String>) -> NodeSelectorRequirement {
    NodeSelectorRequirement { key: key.into(), operator: operator.into(), values: Some(values) }
}

pub(super) fn toleration(specified: k8s_api::Toleration) -> Toleration {
    let k8s_api::Toleration { key, operator, value, effect, toleration_seconds } = specified;
    Toleration { key, operator, value, effect, toleration_seconds }
}
