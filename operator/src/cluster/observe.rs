//! Observes a cluster's workloads: the progress of rollouts, and why pods are not running.

use std::collections::BTreeMap;

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::ApiError;
use crate::cluster::build::{self, Component};

/// An annotation that the operator changes to reset the backoff of a workload whose pods are rejected.
const BACKOFF_RESET: &str = "holdfast.io/asked-again";

/// How often the annotation changes.
const BACKOFF_RESET_SECONDS: i64 = 20;

/// The progress of a rollout, from the status of a StatefulSet or DaemonSet.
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
}

impl Rollout {
    /// Whether every pod is updated and ready.
    pub fn is_done(&self) -> bool {
        self.is_updated() && self.ready == self.wanted
    }

    /// Whether every pod has the current template, ready or not.
    pub fn is_updated(&self) -> bool {
        self.exists && self.is_observed && !self.is_due && self.updated == self.wanted
    }
}

/// Why a pod does not run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The pod, or the workload that cannot create it.
    pub of: String,
    /// Its node, if it has one.
    pub node: Option<String>,
    /// The reason that Kubernetes reports.
    pub reason: String,
    /// The message that Kubernetes reports.
    pub message: String,
}

/// The rollout of a component.
pub async fn rollout(operator: &Operator, cluster: &Cluster, part: Component) -> Result<Rollout, ApiError> {
    let name = build::name(cluster, part.as_str());
    if part != Component::Metadata {
        return daemons(operator, name).await;
    }
    let api: Api<StatefulSet> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let found = api.get_opt(&name).await.map_err(|why| ApiError::new::<StatefulSet>("get", &name, why))?;
    let Some(set) = found else { return Ok(Rollout { name, ..Rollout::default() }) };
    let is_foreign = !is_of_cluster(&set.metadata);
    let (generation, status) = (set.metadata.generation, set.status.unwrap_or_default());
    let updated = match &status.update_revision {
        Some(revision) => updated(operator, cluster, revision).await?,
        None => 0,
    };
    Ok(Rollout {
        name,
        exists: true,
        is_foreign,
        wanted: set.spec.and_then(|spec| spec.replicas).unwrap_or(1),
        there: status.replicas,
        updated,
        ready: status.ready_replicas.unwrap_or(0),
        is_observed: status.observed_generation == generation,
        is_due: false,
    })
}

/// The number of metadata pods of a revision. The StatefulSet's own count is not valid with the update strategy `OnDelete`.
async fn updated(operator: &Operator, cluster: &Cluster, revision: &str) -> Result<i32, ApiError> {
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let name = cluster.name_any();
    let labels = format!(
        "app.kubernetes.io/instance={name},app.kubernetes.io/component=metadata,controller-revision-hash={revision}"
    );
    let pods = api.list(&ListParams::default().labels(&labels)).await;
    let pods = pods.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))?;
    let stays = pods.items.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
    Ok(i32::try_from(stays.count()).unwrap_or(i32::MAX))
}

/// Whether a Cluster owns the object. One of an earlier Cluster of the same name counts too: Kubernetes garbage-collects it.
fn is_of_cluster(metadata: &ObjectMeta) -> bool {
    metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Cluster")
}

/// The rollout of the CSI driver, if the settings name its DaemonSet.
pub async fn driver(operator: &Operator) -> Result<Option<Rollout>, ApiError> {
    match &operator.settings.csi_daemonset {
        Some(name) => daemons(operator, name.clone()).await.map(Some),
        None => Ok(None),
    }
}

async fn daemons(operator: &Operator, name: String) -> Result<Rollout, ApiError> {
    let api: Api<DaemonSet> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let found = api.get_opt(&name).await.map_err(|why| ApiError::new::<DaemonSet>("get", &name, why))?;
    let Some(set) = found else { return Ok(Rollout { name, ..Rollout::default() }) };
    let is_foreign = !is_of_cluster(&set.metadata);
    let (generation, status) = (set.metadata.generation, set.status.unwrap_or_default());
    Ok(Rollout {
        name,
        exists: true,
        is_foreign,
        wanted: status.desired_number_scheduled,
        there: status.current_number_scheduled,
        updated: status.updated_number_scheduled.unwrap_or(0),
        ready: status.number_ready,
        is_observed: status.observed_generation == generation,
        is_due: false,
    })
}

/// Why Holdfast pods are not running: rejected pods first, then pods that cannot be scheduled or started.
pub async fn problems(operator: &Operator, rollouts: &[Rollout]) -> Result<Vec<Problem>, ApiError> {
    let namespace = &operator.settings.namespace;
    let mut problems = Vec::new();
    for set in rollouts.iter().filter(|set| set.exists && set.there < set.wanted.max(1)) {
        let refused = refused(operator, &set.name).await?;
        if refused.is_some() {
            reset_backoff(operator, &set.name).await?;
        }
        problems.extend(refused);
    }
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), namespace);
    let pods = api.list(&ListParams::default().labels("app.kubernetes.io/name=holdfast")).await;
    let pods = pods.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))?;
    problems.extend(pods.items.iter().filter_map(problem));
    Ok(problems)
}

/// A workload's latest `FailedCreate` event. Only events show why the API server rejects its pods.
async fn refused(operator: &Operator, name: &str) -> Result<Option<Problem>, ApiError> {
    let api: Api<Event> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let fields = format!("involvedObject.name={name},reason=FailedCreate");
    let events = api.list(&ListParams::default().fields(&fields)).await;
    let events = events.map_err(|why| ApiError::new::<Event>("list", "objects in this namespace", why))?;
    let last = events.items.into_iter().max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    Ok(last.map(|event| Problem {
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

fn problem(pod: &Pod) -> Option<Problem> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    let found = |reason: String, message: String| {
        Some(Problem { of: pod.name_any(), node: node.clone(), reason, message })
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
