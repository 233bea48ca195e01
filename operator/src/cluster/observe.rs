//! Observes a cluster's workloads: the progress of rollouts, and why pods are not running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::ApiError;
use crate::cache::list;
use crate::cluster::build::{self, Component};
use crate::cluster::daemons::{self, Survey};
use crate::cluster::nodes;

/// An annotation that the operator changes to reset the backoff of a workload whose pods are rejected.
const BACKOFF_RESET: &str = "holdfast.io/asked-again";

/// How often the annotation changes.
const BACKOFF_RESET_SECONDS: i64 = 20;

/// The update strategy with which Kubernetes replaces only pods that someone deletes.
pub const ON_DELETE: &str = "OnDelete";

/// Which nodes are available.
#[derive(Clone, Copy)]
pub struct Availability<'a> {
    /// All nodes.
    pub nodes: &'a [Node],
    /// The ordinals of the metadata replicas whose nodes are NotReady or deleted.
    pub lost_replicas: &'a [usize],
}

/// The progress of the rollout of a StatefulSet or DaemonSet. The counts leave out nodes that are not Ready.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Rollout {
    /// The StatefulSet or DaemonSet.
    pub name: String,
    /// Whether it exists.
    pub exists: bool,
    /// Whether it has no owner reference to a Cluster.
    pub is_foreign: bool,
    /// The desired number of pods.
    pub wanted: i32,
    /// The number of existing pods.
    pub there: i32,
    /// Pods of the current pod template.
    pub updated: i32,
    /// Pods that are ready.
    pub ready: i32,
    /// Whether `observedGeneration` is the current generation.
    pub is_observed: bool,
    /// Whether its update is waiting for another workload.
    pub is_due: bool,
    /// What else its update is waiting for.
    pub waiting: Option<Waiting>,
    /// Updated pods that are not ready, and did not work before the update either.
    pub excused: i32,
    /// Whether it is a DaemonSet with the strategy [`ON_DELETE`].
    pub is_on_delete: bool,
    /// The nodes that have a pod of this DaemonSet and are not Ready.
    pub away: BTreeSet<String>,
    /// The pods of this DaemonSet, if the operator may have to replace one, because Kubernetes will not.
    pub survey: Option<Survey>,
    /// The `dataDir` of this DaemonSet.
    pub data_dir: Option<String>,
}

/// What an update waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// Completes the sentence "the update is waiting, because".
    pub why: String,
    /// What to do, if it may not continue by itself.
    pub next: Option<String>,
}

impl Rollout {
    /// Whether every pod is updated, and ready if that can be expected.
    pub fn is_done(&self) -> bool {
        self.is_updated() && self.ready + self.excused == self.wanted
    }

    /// Whether every pod has the current template, ready or not.
    pub fn is_updated(&self) -> bool {
        self.exists && self.is_observed && !self.is_due && self.updated == self.wanted
    }
}

/// Why a pod does not run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PodProblem {
    /// The pod, or the workload that cannot create it.
    pub of: String,
    /// Its node, if it has one.
    pub node: Option<String>,
    /// The reason that Kubernetes reports.
    pub reason: String,
    /// The message that Kubernetes reports.
    pub message: String,
}

/// Whether any workload of the cluster exists.
pub async fn has_workloads(operator: &Operator, cluster: &Cluster) -> Result<bool, ApiError> {
    Ok(stateful_set(operator, &build::name(cluster, "metadata")).await?.is_some()
        || daemon_set(operator, &build::name(cluster, "agent")).await?.is_some()
        || daemon_set(operator, &build::name(cluster, "client")).await?.is_some())
}

async fn stateful_set(operator: &Operator, name: &str) -> Result<Option<StatefulSet>, ApiError> {
    let api: Api<StatefulSet> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    api.get_opt(name).await.map_err(|why| ApiError::new::<StatefulSet>("get", name, why))
}

async fn daemon_set(operator: &Operator, name: &str) -> Result<Option<DaemonSet>, ApiError> {
    let api: Api<DaemonSet> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    api.get_opt(name).await.map_err(|why| ApiError::new::<DaemonSet>("get", name, why))
}

/// Reads the pods with these labels from the API server.
pub async fn pods(operator: &Operator, labels: &str) -> Result<Vec<Pod>, ApiError> {
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let pods = list::trimmed(&api, ListParams::default().labels(labels)).await;
    pods.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))
}

/// The rollout of a component.
pub async fn rollout(
    operator: &Operator,
    cluster: &Cluster,
    part: Component,
    availability: Availability<'_>,
) -> Result<Rollout, ApiError> {
    let name = build::name(cluster, part.as_str());
    if part != Component::Metadata {
        return daemon_rollout(operator, name, availability.nodes).await;
    }
    let Some(set) = stateful_set(operator, &name).await? else {
        return Ok(Rollout { name, ..Rollout::default() });
    };
    let is_foreign = !is_of_cluster(&set.metadata);
    let (generation, status) = (set.metadata.generation, set.status.unwrap_or_default());
    let replicas = set.spec.and_then(|spec| spec.replicas).unwrap_or(1);
    let mut lost: Vec<String> =
        availability.lost_replicas.iter().map(|number| format!("{name}-{number}")).collect();
    // Without a quorum, the rollout must not move on to the other workloads.
    if count(lost.iter()) * 2 >= replicas {
        lost.clear();
    }
    // The StatefulSet's own count of updated pods is not valid with the strategy `OnDelete`.
    let labels =
        format!("app.kubernetes.io/instance={},app.kubernetes.io/component=metadata", cluster.name_any());
    let mut pods = pods(operator, &labels).await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none() && !lost.contains(&pod.name_any()));
    let (revision, now) = (status.update_revision.as_ref(), Timestamp::now());
    let is_updated =
        |pod: &&Pod| revision.is_some() && pod.labels().get("controller-revision-hash") == revision;
    Ok(Rollout {
        name,
        exists: true,
        is_foreign,
        wanted: replicas - count(lost.iter()),
        there: status.replicas,
        updated: count(pods.iter().filter(is_updated)),
        ready: count(pods.iter().filter_map(|pod| daemons::ready_seconds(pod, now))),
        is_observed: status.observed_generation == generation,
        ..Rollout::default()
    })
}

fn count(items: impl Iterator) -> i32 {
    i32::try_from(items.count()).unwrap_or(i32::MAX)
}

/// Whether a Cluster owns the object. One of an earlier Cluster of the same name counts too: Kubernetes garbage-collects it.
fn is_of_cluster(metadata: &ObjectMeta) -> bool {
    metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Cluster")
}

/// The rollout of the CSI driver, if the settings name its DaemonSet.
pub async fn driver(operator: &Operator, nodes: &[Node]) -> Result<Option<Rollout>, ApiError> {
    match &operator.settings.csi_daemonset {
        Some(name) => daemon_rollout(operator, name.clone(), nodes).await.map(Some),
        None => Ok(None),
    }
}

async fn daemon_rollout(operator: &Operator, name: String, nodes: &[Node]) -> Result<Rollout, ApiError> {
    let Some(set) = daemon_set(operator, &name).await? else {
        return Ok(Rollout { name, ..Rollout::default() });
    };
    let (spec, status) = (set.spec.clone().unwrap_or_default(), set.status.clone().unwrap_or_default());
    let rollout = Rollout {
        name,
        exists: true,
        is_foreign: !is_of_cluster(&set.metadata),
        wanted: status.desired_number_scheduled,
        there: status.current_number_scheduled,
        updated: status.updated_number_scheduled.unwrap_or(0),
        ready: status.number_ready,
        is_observed: status.observed_generation == set.metadata.generation,
        data_dir: super::directories::of_pods(&spec.template),
        is_on_delete: spec
            .update_strategy
            .is_some_and(|strategy| strategy.type_.as_deref() == Some(ON_DELETE)),
        ..Rollout::default()
    };
    if (!rollout.is_on_delete || rollout.is_done()) && nodes.iter().all(nodes::is_node_ready) {
        return Ok(rollout);
    }
    let labels = spec.selector.match_labels.unwrap_or_default();
    let survey = survey(&set, &labels, nodes, operator).await?;
    if (!rollout.is_on_delete || rollout.is_done()) && survey.away.is_empty() {
        return Ok(rollout);
    }
    let Survey { wanted, there, updated, ready, .. } = survey;
    let excused =
        survey.daemons.iter().filter(|one| one.is_excused && one.outdated.is_none() && !one.is_ready);
    let (away, excused) = (survey.away.clone(), count(excused));
    // Until the controller has seen the new template, it would recreate a pod from the old one.
    let survey = rollout.is_observed.then_some(survey);
    Ok(Rollout { away, wanted, there, updated, ready, excused, survey, ..rollout })
}

/// Surveys the pods of a DaemonSet, which have these labels. Only a direct read may choose a pod to replace: the cache can
/// still show the pod that was deleted last as ready.
async fn survey(
    set: &DaemonSet,
    labels: &BTreeMap<String, String>,
    nodes: &[Node],
    operator: &Operator,
) -> Result<Survey, ApiError> {
    let of = |pods: &[Pod]| daemons::survey(set, pods, nodes, &operator.settings, Timestamp::now());
    let cached = operator.caches.pods.cached().map(|mut all| {
        all.retain(|pod| labels.iter().all(|(key, value)| pod.labels().get(key) == Some(value)));
        of(&all.into_iter().map(Arc::unwrap_or_clone).collect::<Vec<_>>())
    });
    if let Some(survey) =
        cached.filter(|survey| survey.daemons.iter().all(|daemon| daemon.outdated.is_none()))
    {
        return Ok(survey);
    }
    let selector: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    Ok(of(&pods(operator, &selector.join(",")).await?))
}

/// Why Holdfast pods are not running: rejected pods first, then pods that cannot be scheduled or started.
pub async fn problems(
    operator: &Operator,
    rollouts: &[Rollout],
    nodes: &[Node],
) -> Result<Vec<PodProblem>, ApiError> {
    let mut problems = Vec::new();
    for set in rollouts.iter().filter(|set| set.exists && set.there < set.wanted.max(1)) {
        let refused = refused(operator, &set.name).await?;
        if refused.is_some() {
            reset_backoff(operator, &set.name).await?;
        }
        problems.extend(refused);
    }
    let pods = operator.caches.pods.all().await?;
    // The status of a pod on a NotReady node is stale, and the node is the real problem.
    let is_current = |pod: &&Pod| daemons::node_of(pod).is_none_or(|node| nodes::is_ready(nodes, node));
    // Gateways and the replicator report their problems in their own resources.
    let own = pods.iter().map(Arc::as_ref).filter(|pod| crate::workload::Kind::of(pod).is_none());
    problems.extend(own.filter(is_current).filter_map(problem));
    Ok(problems)
}

/// A workload's latest `FailedCreate` event. Only events show why the API server rejects its pods.
async fn refused(operator: &Operator, name: &str) -> Result<Option<PodProblem>, ApiError> {
    let api: Api<Event> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let fields = format!("involvedObject.name={name},reason=FailedCreate");
    let events = api.list(&ListParams::default().fields(&fields)).await;
    let events = events.map_err(|why| ApiError::new::<Event>("list", "objects in this namespace", why))?;
    let last = events.items.into_iter().max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    Ok(last.map(|event| PodProblem {
        of: name.to_owned(),
        node: None,
        reason: "FailedCreate".to_owned(),
        message: event.message.unwrap_or_default(),
    }))
}

/// Resets the backoff of a workload's controller, which grows to 15 minutes while pods are rejected. Any change to the
/// workload triggers a retry, so a corrected namespace or quota takes effect promptly.
async fn reset_backoff(operator: &Operator, name: &str) -> Result<(), ApiError> {
    let (client, namespace) = (operator.client.clone(), &operator.settings.namespace);
    let beat = Timestamp::now().as_second() / BACKOFF_RESET_SECONDS;
    let patch = Patch::Merge(json!({"metadata": {"annotations": {BACKOFF_RESET: beat.to_string()}}}));
    let params = PatchParams::default();
    if name.ends_with("-metadata") {
        let sets: Api<StatefulSet> = Api::namespaced(client, namespace);
        let patched = sets.patch_metadata(name, &params, &patch).await;
        patched.map(drop).map_err(|why| ApiError::new::<StatefulSet>("annotate", name, why))
    } else {
        let sets: Api<DaemonSet> = Api::namespaced(client, namespace);
        let patched = sets.patch_metadata(name, &params, &patch).await;
        patched.map(drop).map_err(|why| ApiError::new::<DaemonSet>("annotate", name, why))
    }
}

/// Why a pod cannot be scheduled or started, if its status says so.
pub fn problem(pod: &Pod) -> Option<PodProblem> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    let found = |reason: String, message: String| {
        Some(PodProblem { of: pod.name_any(), node: node.clone(), reason, message })
    };
    if pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let status = pod.status.as_ref()?;
    let conditions: BTreeMap<&str, _> =
        status.conditions.iter().flatten().map(|one| (one.type_.as_str(), one)).collect();
    if let Some(scheduled) = conditions.get("PodScheduled").filter(|one| one.status == "False") {
        return found("Unschedulable".to_owned(), scheduled.message.clone().unwrap_or_default());
    }
    let all =
        status.init_container_statuses.iter().flatten().chain(status.container_statuses.iter().flatten());
    let (reason, message) = all.into_iter().find_map(waiting_reason)?;
    found(reason, message)
}

/// Why a container is waiting, with the error from its last exit if there is one. Ignores normal startup.
fn waiting_reason(container: &ContainerStatus) -> Option<(String, String)> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.clone().unwrap_or_default();
    if matches!(reason.as_str(), "" | "ContainerCreating" | "PodInitializing") {
        return None;
    }
    let ended = container.last_state.as_ref().and_then(|state| state.terminated.as_ref());
    // The last line of the log is the error with which `holdfast` exits.
    let text = ended.and_then(|ended| ended.message.as_ref()).and_then(|text| text.trim().lines().last());
    let message = text.map(str::to_owned).or_else(|| waiting.message.clone()).unwrap_or_default();
    Some((reason, message))
}

#[cfg(test)]
mod tests {
    use super::{Rollout, problem};
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    #[test]
    fn a_pod_tells_why_it_does_not_run() {
        let of = |status: serde_json::Value| {
            let pod: Pod = serde_json::from_value(json!({
                "metadata": {"name": "a"}, "spec": {"nodeName": "n", "containers": []}, "status": status,
            }))
            .expect("a pod");
            problem(&pod).map(|problem| (problem.reason, problem.message))
        };
        let container = |state: serde_json::Value, last: serde_json::Value| {
            json!({"containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 1,
                "state": state, "lastState": last}]})
        };
        let text = |reason: &str, message: &str| Some((reason.to_owned(), message.to_owned()));
        assert_eq!(of(container(json!({"running": {}}), json!({}))), None);
        assert_eq!(of(container(json!({"waiting": {"reason": "ContainerCreating"}}), json!({}))), None);
        let pulling = json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}});
        assert_eq!(of(container(pulling, json!({}))), text("ErrImagePull", "not found"));
        let crashed = json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}});
        let last = json!({"terminated": {"exitCode": 1, "message": "INFO begins\nholdfast: no room\n"}});
        assert_eq!(of(container(crashed, last)), text("CrashLoopBackOff", "holdfast: no room"));
        let unscheduled =
            json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/3 nodes"}]});
        assert_eq!(of(unscheduled), text("Unschedulable", "0/3 nodes"));
    }

    #[test]
    fn a_rollout_is_done_when_every_pod_is_new_and_ready() {
        let done = Rollout {
            exists: true,
            wanted: 3,
            there: 3,
            updated: 3,
            ready: 3,
            is_observed: true,
            ..Rollout::default()
        };
        assert!(done.is_done());
        for undone in [
            Rollout { updated: 2, ..done.clone() },
            Rollout { ready: 2, ..done.clone() },
            Rollout { is_observed: false, ..done.clone() },
            Rollout { is_due: true, ..done.clone() },
            Rollout { exists: false, ..done },
        ] {
            assert!(!undone.is_done(), "{undone:?}");
        }
    }
}
