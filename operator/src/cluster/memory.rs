//! Raises the memory requests of running agents and metadata replicas as their data grows.
//!
//! The pods are resized in place. A request in the pod template would restart all pods at each change, would be the same on every
//! node, and could keep a pod from being scheduled. A request never falls: the next pod begins with that of the template.
//!
//! To fit the resize of a pod with a system priority, the kubelet kills other pods. So a request takes only what no pod of its
//! node has requested.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::{Cluster, Quantity};
use k8s_openapi::api::core::v1::{Container, Node, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use serde_json::json;

use crate::Operator;
use crate::api::reason;
use crate::cache::list;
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

/// The most pods that one reconcile tries to resize. Each needs a list of the pods of its node.
const ATTEMPTS_MAX: usize = 16;

/// How long a pod whose node lacked the room waits for the next attempt.
const FULL_PAUSE: Duration = Duration::from_secs(300);

/// The pods whose nodes lacked the room, each with the time of the last attempt.
#[derive(Default)]
pub struct Waiting(Mutex<BTreeMap<String, Instant>>);

/// A pod whose request is too low.
struct Raise {
    pod: String,
    component: Component,
    node: String,
    /// The allocatable memory of the node.
    allocatable: u64,
    /// The request that it should have.
    wanted: u64,
}

/// Resizes the pods that need it, and describes those whose nodes lack the room. A failure does not stop the reconcile.
pub async fn follow(cluster: &Cluster, report: &Report, nodes: &[Node], operator: &Operator) -> Vec<String> {
    let Ok(pods) = operator.caches.pods.all().await else { return Vec::new() };
    let all = raised(cluster, report, nodes, &pods);
    let mut waiting = operator.memory.0.lock().clone();
    waiting.retain(|pod, _| all.iter().any(|raise| raise.pod == *pod));
    let mut due: Vec<&Raise> = all.iter().collect();
    due.retain(|raise| waiting.get(&raise.pod).is_none_or(|tried| tried.elapsed() >= FULL_PAUSE));
    due.sort_by_key(|raise| waiting.get(&raise.pod).copied());
    let mut refusals = 0;
    for raise in due.into_iter().take(ATTEMPTS_MAX) {
        match resize(raise, operator).await {
            Ok(true) => _ = waiting.remove(&raise.pod),
            Ok(false) => _ = waiting.insert(raise.pod.clone(), Instant::now()),
            Err(error) => {
                let (pod, error) = (raise.pod.as_str(), reason(&error));
                tracing::warn!(pod, error, "cannot raise a memory request; will retry");
                refusals += 1;
            }
        }
        if refusals == REFUSALS_MAX {
            break;
        }
    }
    let short = all.iter().filter(|raise| waiting.contains_key(&raise.pod));
    let describe = |raise: &Raise| format!("{} needs {}Mi on {}", raise.pod, raise.wanted >> 20, raise.node);
    let short = short.map(describe).collect();
    *operator.memory.0.lock() = waiting;
    short
}

/// Raises a request as far as its node has room. Returns whether that is all that the pod wants.
async fn resize(raise: &Raise, operator: &Operator) -> kube::Result<bool> {
    let (name, namespace) = (raise.component.as_str(), operator.settings.namespace.as_str());
    // No cache has all pods, and a cache could lack the newest ones.
    let of_node = ListParams::default().fields(&format!("spec.nodeName={}", raise.node));
    let (everywhere, mut total, mut current) = (Api::<Pod>::all(operator.client.clone()), 0_u64, None);
    let count = |pod: Pod| {
        total = total.saturating_add(requested(&pod));
        if pod.name_any() == raise.pod && pod.namespace().as_deref() == Some(namespace) {
            let own = pod.spec.iter().flat_map(|spec| &spec.containers).find(|one| one.name == name);
            current = own.map(|own| request_in(own.resources.as_ref()));
        }
    };
    list::for_each(&everywhere, of_node, count).await?;
    // The pod is gone.
    let Some(current) = current else { return Ok(true) };
    let room = current + raise.allocatable.saturating_sub(total);
    let bytes = raise.wanted.min(room / STEP * STEP);
    if bytes > current {
        let (pod, memory) = (raise.pod.as_str(), format!("{}Mi", bytes >> 20));
        let container = json!({"name": name, "resources": {"requests": {"memory": memory}}});
        let patch = Patch::Strategic(json!({"spec": {"containers": [container]}}));
        operator.api::<Pod>().patch_subresource("resize", pod, &PatchParams::default(), &patch).await?;
        tracing::info!(pod, memory, "raised a memory request");
    }
    Ok(bytes == raise.wanted)
}

/// The memory that a pod takes of its node's allocatable memory. It is never less than what the kubelet counts.
fn requested(pod: &Pod) -> u64 {
    let has_ended = pod
        .status
        .as_ref()
        .is_some_and(|status| matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")));
    let Some(spec) = pod.spec.as_ref().filter(|_| !has_ended) else { return 0 };
    // A container keeps its earlier request until the kubelet has lowered it.
    let of_container = |container: &Container| {
        let lists = pod.status.iter().flat_map(|all| [&all.container_statuses, &all.init_container_statuses]);
        let own = lists.flatten().flatten().filter(|status| status.name == container.name);
        own.map(|status| {
            request_in(status.resources.as_ref())
                .max(memory_in(status.allocated_resources.as_ref()).unwrap_or(0))
        })
        .fold(request_in(container.resources.as_ref()), u64::max)
    };
    let (sidecars, init): (Vec<&Container>, Vec<&Container>) = spec
        .init_containers
        .iter()
        .flatten()
        .partition(|one| one.restart_policy.as_deref() == Some("Always"));
    let main = spec.containers.iter().map(of_container).fold(0, u64::saturating_add);
    let largest = init.into_iter().map(of_container).fold(main, u64::max);
    let all = sidecars.into_iter().map(of_container).fold(largest, u64::saturating_add);
    all.max(request_in(spec.resources.as_ref()))
        .saturating_add(memory_in(spec.overhead.as_ref()).unwrap_or(0))
}

fn request_in(resources: Option<&ResourceRequirements>) -> u64 {
    memory_in(resources.and_then(|resources| resources.requests.as_ref())).unwrap_or(0)
}

fn memory_in(resources: Option<&BTreeMap<String, resource::Quantity>>) -> Option<u64> {
    let text = resources?.get("memory")?.0.as_str();
    // The API server stores a size such as 1.2Gi in thousandths of a byte.
    match text.strip_suffix('m') {
        Some(thousandths) => Some(Quantity::from(thousandths).bytes()?.div_ceil(1_000)),
        None => Quantity::from(text).bytes(),
    }
}

/// The most memory that a server in the set of a metadata pod uses, if there are several sets.
fn most_in_set(report: &Report, pod: &str) -> Option<u64> {
    let sets = &partitions::listed(report)?.servers.as_ref()?.sets;
    let ordinal: usize = pod.rsplit('-').next()?.parse().ok()?;
    let set = sets.get(ordinal.checked_div(sets.last()?.servers.len())?);
    // A set that is not listed has no partitions.
    Some(set.iter().flat_map(|set| &set.servers).map(|server| server.resident_bytes).max().unwrap_or(0))
}

/// The pods whose requests are too low.
fn raised(cluster: &Cluster, report: &Report, nodes: &[Node], pods: &[Arc<Pod>]) -> Vec<Raise> {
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
        let allocatable = *allocatable.get(node)?;
        let most = limit.min(allocatable / NODE_DIVISOR) / STEP * STEP;
        let (current, wanted) = (request_in(Some(&resources)), needed.next_multiple_of(STEP).min(most));
        (needed > current.max(base) + TOLERANCE && wanted > current).then(|| Raise {
            pod: pod.name_any(),
            component,
            node: node.clone(),
            allocatable,
            wanted,
        })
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
        let metadata = json!({"name": "p", "namespace": "storage", "labels": {"app.kubernetes.io/component": component}});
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

    #[tokio::test]
    async fn a_request_takes_only_what_its_node_has_left() {
        for (taken, expected, is_short) in
            [("7Gi", Some("1024Mi"), false), ("7500Mi", Some("512Mi"), true), ("7936Mi", None, true)]
        {
            let (api, operator) = MockApi::start().await;
            let pod = |name: &str, component: &str, memory: &str| {
                let labels = json!({"app.kubernetes.io/component": component});
                let containers = json!([{"name": component, "resources": requesting(memory)}]);
                let metadata = json!({"name": name, "namespace": "storage", "labels": labels});
                json!({"metadata": metadata, "spec": {"nodeName": "a", "containers": containers}})
            };
            api.list("pods", json!([pod("p", "metadata", "256Mi"), pod("other", "database", taken)]));
            let node = json!({"metadata": {"name": "a"}, "status": {"allocatable": {"memory": "8Gi"}}});
            let nodes = [from_value(node).expect("a node")];
            let report = json!({"version": "1", "state": "ready", "sizing": {"resident_bytes": 900 << 20}});
            let report = from_value(report).expect("a report");
            let cluster = Cluster::new("hf", from_value(json!({})).expect("a spec"));
            let short = follow(&cluster, &report, &nodes, &operator).await;
            assert_eq!(short, Vec::from_iter(is_short.then_some("p needs 1024Mi on a")));
            let body = api.changes().pop().map(|change| change.body).unwrap_or_default();
            assert_eq!(body["spec"]["containers"][0]["resources"]["requests"]["memory"].as_str(), expected);
            if is_short {
                api.reads();
                assert_eq!(follow(&cluster, &report, &nodes, &operator).await, short);
                assert_eq!(api.reads().len(), 1, "only the cache of Holdfast's own pods reads");
            }
        }
    }

    #[test]
    fn all_parts_of_a_pod_count() {
        let container = |name: &str, memory: &str| json!({"name": name, "resources": requesting(memory)});
        let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": requesting("5")});
        let lowered = json!({"name": "a", "allocatedResources": {"memory": "40"}});
        for (mut spec, status, expected) in [
            (json!({}), json!({}), 12),
            (json!({}), json!({"phase": "Succeeded"}), 0),
            (json!({}), json!({"containerStatuses": [lowered]}), 42),
            (json!({"initContainers": [sidecar, container("i", "20")]}), json!({}), 25),
            (json!({"resources": requesting("30"), "overhead": {"memory": "1"}}), json!({}), 31),
        ] {
            spec["containers"] = json!([container("a", "10"), container("b", "1200m")]);
            let pod = from_value(json!({"metadata": {}, "spec": spec, "status": status})).expect("a pod");
            assert_eq!(super::requested(&pod), expected, "{pod:?}");
        }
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
