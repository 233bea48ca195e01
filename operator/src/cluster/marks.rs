//! Reads from a Node whether it is a spot or tainted node that the user has not chosen for Holdfast, and tells the metadata leader.
//!
//! The agents still run there. The leader uses their disks if the other nodes do not suffice, and for volumes with strict locality.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::{Cluster, Toleration};
use k8s_openapi::api::core::v1::{Node, Taint};
use kube::ResourceExt;
use status::admin::AdminRequest;
use status::marks::{MarkedNode, NodeMark};

use crate::cluster::build::{Component, pod_options};
use crate::cluster::departure::announces_drain;
use crate::cluster::nodes::{HOSTNAME, PREFERRED};
use crate::cluster::validate;
use crate::metadata_client::MetadataClient;
use crate::settings::Settings;

/// The label of a node that stores data although it is a spot or tainted node.
pub const STORES_DATA: &str = "holdfast.io/data";

/// The labels and taints of spot nodes, each with its value in any case; `None` for any value.
const SPOT: [(&str, Option<&str>); 11] = [
    ("karpenter.sh/capacity-type", Some("spot")),
    ("eks.amazonaws.com/capacityType", Some("spot")),
    ("cloud.google.com/gke-spot", Some("true")),
    ("cloud.google.com/gke-preemptible", Some("true")),
    ("kubernetes.azure.com/scalesetpriority", Some("spot")),
    ("kubernetes.azure.com/priority", Some("spot")),
    ("oci.oraclecloud.com/oke-is-preemptible", None),
    ("node.kubernetes.io/lifecycle", Some("spot")),
    ("node-role.kubernetes.io/spot-worker", None),
    ("machine.openshift.io/interruptible-instance", None),
    ("cluster.x-k8s.io/interruptible", None),
];

/// Parts of the keys of taints that describe a passing state: a node that starts, is unhealthy, or is about to be drained.
const PASSING: [&str; 10] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "node.cluster.x-k8s.io/",
    "cluster-autoscaler.kubernetes.io/",
    "karpenter.sh/unregistered",
    "not-ready",
    "readiness.k8s.io/",
    "aws-node-termination-handler/",
    "cloud.google.com/impending-node-termination",
    "weave.works/kured",
];

/// Labels that nearly all nodes have. A selector with only these chooses no node in particular.
const GENERAL: [&str; 3] = ["kubernetes.io/os", "kubernetes.io/arch", "node-role.kubernetes.io/worker"];

/// What the user has said about one node, for one component.
struct Choice<'a> {
    /// The node has the component's label.
    is_labeled: bool,
    /// The keys of the selectors that match the node.
    selected_by: BTreeSet<&'a str>,
    /// The keys that the tolerations name.
    tolerated: BTreeSet<&'a str>,
}

impl<'a> Choice<'a> {
    fn new(
        node: &Node,
        label: &str,
        selectors: impl Iterator<Item = &'a BTreeMap<String, String>>,
        tolerations: Option<&'a [Toleration]>,
    ) -> Choice<'a> {
        let matches = |selector: &&BTreeMap<String, String>| {
            selector.iter().all(|(key, value)| node.labels().get(key) == Some(value))
        };
        Choice {
            is_labeled: node.labels().get(label).is_some_and(|value| value != "false"),
            selected_by: selectors.filter(matches).flat_map(BTreeMap::keys).map(String::as_str).collect(),
            tolerated: tolerations.into_iter().flatten().filter_map(|one| one.key.as_deref()).collect(),
        }
    }

    fn for_data(node: &Node, cluster: &'a Cluster) -> Choice<'a> {
        let storage = cluster.spec.storage.as_ref();
        let of_devices = storage.into_iter().flat_map(|all| &all.device_sets).map(|set| &set.node_selector);
        let selectors = storage.map(|all| &all.node_selector).into_iter().chain(of_devices);
        Choice::new(node, STORES_DATA, selectors, storage.and_then(|all| all.tolerations.as_deref()))
    }

    fn for_metadata(node: &Node, cluster: &'a Cluster) -> Choice<'a> {
        let metadata = cluster.spec.metadata.as_ref();
        let selectors = metadata.map(|all| &all.node_selector).into_iter();
        Choice::new(node, PREFERRED, selectors, metadata.and_then(|all| all.tolerations.as_deref()))
    }

    /// A selector for a pool says nothing about the spot nodes in it, so one of their keys must be named.
    fn accepts_spot(&self) -> bool {
        self.is_labeled
            || SPOT.iter().any(|(key, _)| self.selected_by.contains(key) || self.tolerated.contains(key))
    }

    fn accepts(&self, taint: &Taint) -> bool {
        self.is_labeled
            || self.selected_by.iter().any(|key| !GENERAL.contains(key))
            || self.tolerated.contains(taint.key.as_str())
    }
}

fn says_spot(key: &str, value: Option<&str>) -> bool {
    let is_value = |wanted: &str| value.is_some_and(|value| value.eq_ignore_ascii_case(wanted));
    SPOT.iter().any(|(known, wanted)| *known == key && wanted.is_none_or(is_value))
}

fn is_passing(taint: &Taint) -> bool {
    taint.effect == "PreferNoSchedule"
        || announces_drain(&taint.key)
        || PASSING.iter().any(|part| taint.key.contains(part))
}

/// Such a taint reserves the node for Holdfast, or is the operator's own.
fn names_holdfast(taint: &Taint) -> bool {
    std::iter::once(&taint.key).chain(&taint.value).any(|text| text.contains("holdfast"))
}

/// `own` decides about spot nodes, and `other` may also accept taints.
fn mark(node: &Node, own: &Choice<'_>, other: Option<&Choice<'_>>, settings: &Settings) -> Option<NodeMark> {
    let taints = || node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_spot = node.labels().iter().any(|(key, value)| says_spot(key, Some(value)))
        || taints().any(|taint| says_spot(&taint.key, taint.value.as_deref()));
    if is_spot && !own.accepts_spot() {
        return Some(NodeMark::Spot);
    }
    let is_foreign = |taint: &Taint| {
        !(is_passing(taint)
            || names_holdfast(taint)
            || settings.trusted_nodes.has_key(&taint.key)
            || own.accepts(taint)
            || other.is_some_and(|other| other.accepts(taint)))
    };
    taints().any(is_foreign).then_some(NodeMark::Tainted)
}

/// The marks of the storage nodes, by name.
pub fn for_data(cluster: &Cluster, nodes: &[Node], settings: &Settings) -> BTreeMap<String, NodeMark> {
    let selector = pod_options(&cluster.spec, Component::Agent).selector.cloned().unwrap_or_default();
    let marked =
        |node: &Node| Some((node.name_any(), mark(node, &Choice::for_data(node, cluster), None, settings)?));
    nodes.iter().filter(|node| validate::fits(node, &selector, settings)).filter_map(marked).collect()
}

/// The marks for metadata replicas, by hostname. A node that is dedicated to storage suits them too.
pub fn for_metadata(cluster: &Cluster, nodes: &[Node], settings: &Settings) -> BTreeMap<String, NodeMark> {
    let marked = |node: &Node| {
        let (own, of_data) = (Choice::for_metadata(node, cluster), Choice::for_data(node, cluster));
        Some((node.labels().get(HOSTNAME)?.clone(), mark(node, &own, Some(&of_data), settings)?))
    };
    nodes.iter().filter_map(marked).collect()
}

/// Sends the marks, unless the leader has them. Returns whether it had.
pub async fn sync(marks: BTreeMap<String, NodeMark>, known: &[MarkedNode], service: &MetadataClient) -> bool {
    let is_known =
        marks.len() == known.len() && known.iter().all(|node| marks.get(&node.name) == Some(&node.mark));
    // A leader of release 0.4 refuses until it is updated.
    if !is_known && let Err(error) = service.admin(AdminRequest::MarkNodes { marks }).await {
        tracing::info!(%error, "cannot report the spot and tainted nodes yet; will retry");
    }
    is_known
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use serde_json::{Value, from_value, json};
    use status::marks::NodeMark::{self, Spot, Tainted};

    use super::{for_data, for_metadata};
    use crate::settings::Settings;
    use crate::trusted_nodes::TrustedNodes;

    const TRUSTED: &str = "node-restriction.kubernetes.io/storage";

    /// The marks for data and for metadata. `taint` is `KEY` or `KEY=VALUE`, or empty.
    fn marks(spec: &Value, labels: &Value, taint: &str) -> [Option<NodeMark>; 2] {
        let (key, value) = taint.split_once('=').unwrap_or((taint, ""));
        let taints =
            (!taint.is_empty()).then(|| json!([{"key": key, "value": value, "effect": "NoSchedule"}]));
        let mut node = json!({"metadata": {"name": "a", "labels": labels}, "spec": {"taints": taints}});
        node["metadata"]["labels"]["kubernetes.io/hostname"] = json!("a");
        let nodes = [from_value(node).expect("a node")];
        let cluster = Cluster::new("hf", from_value(spec.clone()).expect("a spec"));
        let trusted_nodes = TrustedNodes::parse(&format!("{TRUSTED}=yes")).expect("a label");
        let settings = Settings { trusted_nodes, ..Settings::default() };
        [for_data, for_metadata].map(|marks| marks(&cluster, &nodes, &settings).get("a").copied())
    }

    #[test]
    fn lasting_taints_and_spot_labels_mark_a_node() {
        for (labels, taint, expected) in [
            (json!({"eks.amazonaws.com/capacityType": "SPOT"}), "", Some(Spot)),
            (json!({"karpenter.sh/capacity-type": "on-demand"}), "", None),
            (json!({}), "kubernetes.azure.com/scalesetpriority=spot", Some(Spot)),
            (json!({}), "nvidia.com/gpu", Some(Tainted)),
            (json!({}), "node-role.kubernetes.io/control-plane", Some(Tainted)),
            (json!({}), "node.kubernetes.io/unschedulable", None),
            (json!({}), "node.kubernetes.io/disk-pressure", None),
            (json!({}), "node.cilium.io/agent-not-ready", None),
            (json!({}), "ToBeDeletedByClusterAutoscaler", None),
            (json!({}), "karpenter.sh/rebooting", None),
            (json!({}), "holdfast.io/lost", None),
            (json!({}), "dedicated=holdfast", None),
            (json!({}), TRUSTED, None),
        ] {
            assert_eq!(marks(&json!({}), &labels, taint), [expected; 2], "{labels} {taint}");
        }
    }

    #[test]
    fn a_node_that_the_user_has_chosen_has_no_mark() {
        let (pool, linux) = (json!({"pool": "a"}), json!({"kubernetes.io/os": "linux"}));
        let spot = json!({"karpenter.sh/capacity-type": "spot"});
        let sets = json!([{"nodeSelector": pool, "paths": ["/dev/sdb"]}]);
        for (spec, labels, expected) in [
            (json!({"storage": {"nodeSelector": pool}}), &pool, [None, None]),
            (json!({"storage": {"deviceSets": sets}}), &pool, [None, None]),
            (json!({"storage": {"deviceSets": sets}}), &linux, [Some(Tainted); 2]),
            (json!({"storage": {"nodeSelector": linux}}), &linux, [Some(Tainted); 2]),
            (json!({"metadata": {"nodeSelector": pool}}), &pool, [Some(Tainted), None]),
            (json!({"storage": {"tolerations": [{"operator": "Exists"}]}}), &pool, [Some(Tainted); 2]),
            (
                json!({"storage": {"tolerations": [{"key": "own", "operator": "Exists"}]}}),
                &pool,
                [None, None],
            ),
            (json!({"storage": {"nodeSelector": spot}}), &spot, [None, Some(Spot)]),
            (
                json!({"storage": {"nodeSelector": pool}}),
                &json!({"pool": "a", "cloud.google.com/gke-spot": "true"}),
                [Some(Spot); 2],
            ),
            (
                json!({}),
                &json!({"holdfast.io/data": "true", "cloud.google.com/gke-spot": "true"}),
                [None, Some(Spot)],
            ),
        ] {
            assert_eq!(marks(&spec, labels, "own"), expected, "{spec} {labels}");
        }
    }
}
