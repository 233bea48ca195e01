//! Raises the memory requests of running agents and metadata replicas as their data grows.
//!
//! The pods are resized in place. A request in the pod template would restart all pods at each change, would be the same on every
//! node, and could keep a pod from being scheduled. A resize that does not fit only stays pending, and the pod runs on.
//! A request never falls: the next pod begins with that of the template.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_api::{Cluster, Quantity};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::api::resource;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::Operator;
use crate::api::reason;
use crate::cluster::build::{self, Component};
use crate::cluster::partitions;
use crate::cluster::report::Report;

/// The memory that a fragment takes in the index of its disk, after many deletions.
const BYTES_PER_FRAGMENT: u64 = 64;

/// Raised requests are multiples of this.
const STEP: u64 = 256 << 20;

/// A request is raised only if it lacks more than this. The default requests have as much headroom.
const TOLERANCE: u64 = 64 << 20;

/// A request takes at most this fraction of its node's allocatable memory.
const NODE_DIVISOR: u64 = 2;

/// After this many refusals in one reconcile, the other pods would probably be refused too.
const REFUSALS_MAX: usize = 4;

/// Resizes the pods that need it. A failure does not stop the reconcile.
pub async fn follow(cluster: &Cluster, report: &Report, nodes: &[Node], operator: &Operator) {
    let Ok(pods) = operator.caches.pods.all().await else { return };
    let (api, mut refusals) = (operator.api::<Pod>(), 0);
    for (pod, component, bytes) in raised(cluster, report, nodes, &pods) {
        let memory = format!("{}Mi", bytes >> 20);
        let container = json!({"name": component.as_str(), "resources": {"requests": {"memory": memory}}});
        let patch = Patch::Strategic(json!({"spec": {"containers": [container]}}));
        match api.patch_subresource("resize", &pod, &PatchParams::default(), &patch).await {
            Ok(_) => tracing::info!(pod, memory, "raised a memory request"),
            Err(error) => {
                tracing::warn!(
                    pod,
                    memory,
                    error = reason(&error),
                    "cannot raise a memory request; will retry"
                );
                refusals += 1;
            }
        }
        if refusals == REFUSALS_MAX {
            return;
        }
    }
}

fn memory_in(resources: Option<&BTreeMap<String, resource::Quantity>>) -> Option<u64> {
    Quantity::from(resources?.get("memory")?.0.as_str()).bytes()
}

/// The most memory that a server in the set of a metadata pod uses, if there are several sets.
fn most_in_set(report: &Report, pod: &str) -> Option<u64> {
    let sets = &partitions::listed(report)?.servers.as_ref()?.sets;
    let ordinal: usize = pod.rsplit('-').next()?.parse().ok()?;
    let set = sets.get(ordinal.checked_div(sets.last()?.servers.len())?);
    // A set that is not listed has no partitions.
    Some(set.iter().flat_map(|set| &set.servers).map(|server| server.resident_bytes).max().unwrap_or(0))
}

/// The pods whose requests are too low, each with its new request in bytes.
fn raised(
    cluster: &Cluster,
    report: &Report,
    nodes: &[Node],
    pods: &[Arc<Pod>],
) -> Vec<(String, Component, u64)> {
    let mut fragments: BTreeMap<&str, u64> = BTreeMap::new();
    for disk in &report.disks {
        *fragments.entry(disk.node.as_deref().unwrap_or_default()).or_default() += disk.fragments;
    }
    let allocatable =
        |node: &Node| Some((node.name_any(), memory_in(node.status.as_ref()?.allocatable.as_ref())?));
    let allocatable: BTreeMap<String, u64> = nodes.iter().filter_map(allocatable).collect();
    let of_pod = |pod: &Arc<Pod>| {
        let label = pod.labels().get("app.kubernetes.io/component")?;
        let component =
            [Component::Agent, Component::Metadata].into_iter().find(|one| one.as_str() == label)?;
        let spec = pod.spec.as_ref().filter(|_| pod.metadata.deletion_timestamp.is_none())?;
        let (node, base) = (spec.node_name.as_ref()?, build::base_memory(cluster, component)?);
        let needed = match component {
            Component::Agent => base + fragments.get(node.as_str())? * BYTES_PER_FRAGMENT,
            // Most of it is the cache of the rows. Any replica may lead next, and then fills its own as far.
            _ => {
                most_in_set(report, &pod.name_any()).or(report.sizing.map(|sizing| sizing.resident_bytes))?
            }
        };
        let container = spec.containers.iter().find(|container| container.name == component.as_str())?;
        let resources = container.resources.clone().unwrap_or_default();
        // A LimitRange may have added a limit.
        let limit = memory_in(resources.limits.as_ref()).unwrap_or(u64::MAX);
        let most = limit.min(allocatable.get(node)? / NODE_DIVISOR) / STEP * STEP;
        let (current, wanted) =
            (memory_in(resources.requests.as_ref()).unwrap_or(0), needed.next_multiple_of(STEP).min(most));
        (needed > current.max(base) + TOLERANCE && wanted > current)
            .then(|| (pod.name_any(), component, wanted))
    };
    pods.iter().filter_map(of_pod).collect()
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use serde_json::{Value, from_value, json};

    use super::follow;
    use crate::mock_api::MockApi;

    /// Reconciles one pod on a node with 8 GiB and two disks of so many fragments, while the leader uses 900 MiB. Returns the new
    /// request.
    async fn resized(spec: Value, component: &str, resources: Value, fragments: u64) -> Option<String> {
        let (api, operator) = MockApi::start().await;
        let metadata = json!({"name": "p", "labels": {"app.kubernetes.io/component": component}});
        let containers = json!([{"name": component, "resources": resources}]);
        api.list(
            "pods",
            json!([{"metadata": metadata, "spec": {"nodeName": "a", "containers": containers}}]),
        );
        let node = json!({"metadata": {"name": "a"}, "status": {"allocatable": {"memory": "8388608Ki"}}});
        let mut node = from_value(node).expect("a node");
        crate::cache::Trim::trim(&mut node);
        let disks = [("a", fragments), ("a", fragments), ("b", 1 << 30)]
            .map(|(node, fragments)| json!({"node": node, "fragments": fragments}));
        let report = json!({"version": "1", "state": "ready", "disks": disks, "sizing": {"resident_bytes": 900 << 20}});
        let cluster = Cluster::new("hf", from_value(spec).expect("a spec"));
        follow(&cluster, &from_value(report).expect("a report"), &[node], &operator).await;
        let change = api.changes().pop()?;
        assert_eq!(change.what, "PATCH pods/p/resize");
        change.body["spec"]["containers"][0]["resources"]["requests"]["memory"].as_str().map(str::to_owned)
    }

    fn requesting(memory: &str) -> Value {
        json!({"requests": {"memory": memory}})
    }

    #[tokio::test]
    async fn an_agent_requests_what_the_fragments_of_its_own_node_need() {
        for (request, fragments, expected) in [
            ("128Mi", 100_000, None),
            ("128Mi", 8_600_000, Some("1280Mi")),
            ("1280Mi", 9_800_000, None),
            ("1280Mi", 10_300_000, Some("1536Mi")),
            ("1280Mi", 0, None),
            // Half of the node.
            ("128Mi", 50_000_000, Some("4096Mi")),
            ("4Gi", 50_000_000, None),
        ] {
            let raised = resized(json!({}), "agent", requesting(request), fragments).await;
            assert_eq!(raised.as_deref(), expected, "{request} with {fragments} fragments");
        }
    }

    #[tokio::test]
    async fn a_replica_requests_what_the_leader_uses() {
        assert_eq!(resized(json!({}), "metadata", requesting("256Mi"), 0).await.as_deref(), Some("1024Mi"));
        assert_eq!(resized(json!({}), "client", requesting("256Mi"), 8_600_000).await, None);
    }

    #[test]
    fn a_server_follows_its_own_set() {
        let set = |bytes: [u64; 3]| json!({"servers": bytes.map(|bytes| json!({"resident_bytes": bytes}))});
        let servers = json!({"sets": [set([1, 3, 2]), set([9, 7, 8])]});
        let partitions = json!({"count": 2, "wanted": 2, "partitions": [], "servers": servers});
        let report = json!({"version": "1", "state": "ready", "metadata": {"partitions": partitions}});
        let report = from_value(report).expect("a report");
        let most = ["m-2", "m-3", "m-6"].map(|pod| super::most_in_set(&report, pod));
        assert_eq!(most, [Some(3), Some(9), Some(0)]);
    }

    #[tokio::test]
    async fn the_settings_of_the_user_and_the_limit_of_the_pod_are_respected() {
        let limited = json!({"requests": {"memory": "128Mi"}, "limits": {"memory": "800Mi"}});
        for (storage, resources, expected) in [
            (json!({"resources": requesting("128Mi")}), requesting("128Mi"), None),
            (json!({"resources": {"limits": {"memory": "4Gi"}}}), requesting("128Mi"), None),
            (json!({"resources": {"requests": {"cpu": "1"}}}), json!({}), Some("1280Mi")),
            (json!({"memory": "1Gi"}), requesting("1Gi"), Some("2304Mi")),
            (json!({}), limited, Some("768Mi")),
        ] {
            let raised = resized(json!({"storage": storage}), "agent", resources, 8_600_000).await;
            assert_eq!(raised.as_deref(), expected, "{storage}");
        }
    }
}
