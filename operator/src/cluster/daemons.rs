//! Pure logic that surveys the pods of a DaemonSet whose pods the operator replaces itself.
//!
//! It always does so for the agents. For the other DaemonSets it does so while a node is NotReady: Kubernetes counts that node's
//! pod against `maxUnavailable` for as long as the node is away, so its rolling update stops.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use crate::cluster::{nodes, validate};
use crate::settings::Settings;

/// The annotation in which the API server counts the changes of a DaemonSet's pod template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

/// The label with the value of that annotation when the pod was created.
const POD_GENERATION: &str = "pod-template-generation";

/// The label that identifies a pod's template. After a rollback, pods of an earlier generation have the current one.
const POD_REVISION: &str = "controller-revision-hash";

/// The annotation of a DaemonSet with a generation of its template, and the nodes whose pods did not work before they got it.
pub const EXCUSED: &str = "holdfast.io/down-before-update";

/// A pod to replace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outdated {
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: Option<String>,
}

/// A Ready node that has or should have a pod.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Daemon {
    /// The node's name.
    pub node: String,
    /// Its pod, if that has an earlier template and is not terminating.
    pub outdated: Option<Outdated>,
    /// Whether it has a ready pod.
    pub is_ready: bool,
    /// Whether that has been ready for `minReadySeconds`.
    pub is_settled: bool,
    /// Whether a container of its pod waits to start, as after a crash.
    pub is_waiting: bool,
    /// Whether the node is in [`EXCUSED`].
    pub is_excused: bool,
}

/// The pods of a DaemonSet. The counts cover only Ready nodes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Survey {
    /// The nodes that have a pod and are not Ready.
    pub away: BTreeSet<String>,
    /// Nodes that have or should have a pod.
    pub wanted: i32,
    /// Nodes that have one.
    pub there: i32,
    /// Nodes whose pod has the current template.
    pub updated: i32,
    /// Nodes whose pod is ready.
    pub ready: i32,
    /// The generation of the template.
    pub generation: String,
    /// The Ready nodes.
    pub daemons: Vec<Daemon>,
}

impl Survey {
    /// The pod to replace next, if the data does not matter. `None` if all are updated, or if the previous replacement has not
    /// finished.
    pub fn next(&self) -> Option<&Outdated> {
        let is_settled = self.daemons.iter().all(|daemon| daemon.is_settled);
        // Replacing a pod that is not ready costs nothing, and the new template may fix it.
        self.daemons
            .iter()
            .filter(|daemon| is_settled || !daemon.is_ready)
            .find_map(|daemon| daemon.outdated.as_ref())
    }

    /// An outdated pod that does not run, and so holds no mount.
    pub fn next_broken(&self) -> Option<&Outdated> {
        self.daemons.iter().filter(|daemon| daemon.is_waiting).find_map(|daemon| daemon.outdated.as_ref())
    }

    /// The value of [`EXCUSED`] with one more node.
    pub fn excusing(&self, node: &str) -> String {
        let others = self.daemons.iter().filter(|daemon| daemon.is_excused && daemon.node != node);
        let words =
            [self.generation.as_str(), node].into_iter().chain(others.map(|daemon| daemon.node.as_str()));
        words.collect::<Vec<_>>().join(" ")
    }
}

/// Surveys the `pods` of a DaemonSet.
pub fn survey(set: &DaemonSet, pods: &[Pod], nodes: &[Node], settings: &Settings, now: Timestamp) -> Survey {
    let template = set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    let min_ready = i64::from(set.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0));
    let mut by_node: BTreeMap<String, Vec<&Pod>> = BTreeMap::new();
    for (node, pod) in pods.iter().filter_map(|pod| Some((node_of(pod)?, pod))) {
        by_node.entry(node.clone()).or_default().push(pod);
    }
    let generation = set.annotations().get(TEMPLATE_GENERATION);
    let is_newest = |pod: &Pod| pod.labels().get(POD_GENERATION) == generation;
    let revision = pods.iter().filter(|pod| is_newest(pod)).find_map(|pod| pod.labels().get(POD_REVISION));
    let is_updated =
        |pod: &Pod| is_newest(pod) || (revision.is_some() && pod.labels().get(POD_REVISION) == revision);
    let mut words = set.annotations().get(EXCUSED).into_iter().flat_map(|value| value.split(' '));
    let is_current = words.next() == generation.map(String::as_str);
    let excused: BTreeSet<&str> = words.filter(|_| is_current).collect();
    let mut survey = Survey { generation: generation.cloned().unwrap_or_default(), ..Survey::default() };
    for node in nodes.iter().filter(|node| nodes::is_node_ready(node)) {
        let name = node.name_any();
        let here = by_node.remove(&name).unwrap_or_default();
        if here.is_empty() && !template.is_some_and(|template| should_run(template, node, settings)) {
            continue;
        }
        survey.wanted += 1;
        survey.there += i32::from(!here.is_empty());
        let pod = here.into_iter().find(|pod| pod.metadata.deletion_timestamp.is_none());
        let ready_for = pod.and_then(|pod| ready_seconds(pod, now));
        survey.ready += i32::from(ready_for.is_some());
        survey.updated += i32::from(pod.is_some_and(is_updated));
        survey.daemons.push(Daemon {
            outdated: pod
                .filter(|pod| !is_updated(pod))
                .map(|pod| Outdated { name: pod.name_any(), uid: pod.uid() }),
            is_ready: ready_for.is_some(),
            is_settled: ready_for.is_some_and(|seconds| seconds >= min_ready),
            is_waiting: pod.is_some_and(is_waiting),
            is_excused: excused.contains(name.as_str()),
            node: name,
        });
    }
    survey.away = by_node.into_keys().collect();
    survey
}

/// The node of a pod. Until a DaemonSet's pod is scheduled, only its affinity names the node.
pub fn node_of(pod: &Pod) -> Option<&String> {
    let spec = pod.spec.as_ref()?;
    spec.node_name.as_ref().or_else(|| {
        let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
        let terms =
            &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
        let mut fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
        fields.find(|field| field.key == "metadata.name")?.values.as_ref()?.first()
    })
}

fn is_waiting(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    containers.any(|container| container.state.as_ref().is_some_and(|state| state.waiting.is_some()))
}

/// How long a pod has been ready, or `None` if it is not.
pub fn ready_seconds(pod: &Pod, now: Timestamp) -> Option<i64> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let ready = conditions.find(|one| one.type_ == "Ready" && one.status == "True")?;
    let since = ready.last_transition_time.as_ref().map_or(0, |since| since.0.as_second());
    Some((now.as_second() - since).max(0))
}

/// Whether Kubernetes creates a pod from this template on a Ready node.
fn should_run(template: &PodSpec, node: &Node, settings: &Settings) -> bool {
    let tolerations = template.tolerations.iter().flatten().cloned().map(|one| k8s_api::Toleration {
        key: one.key,
        operator: one.operator,
        value: one.value,
        effect: one.effect,
        toleration_seconds: one.toleration_seconds,
    });
    let tolerations: Vec<_> = tolerations.collect();
    // The pods of every DaemonSet tolerate cordons and resource pressure.
    let is_implied = |key: &str| {
        let condition = key.strip_prefix("node.kubernetes.io/");
        condition.is_some_and(|condition| condition == "unschedulable" || condition.ends_with("-pressure"))
    };
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    validate::fits(node, &template.node_selector.clone().unwrap_or_default(), settings)
        && super::build::is_in_zones_of(template, node.labels())
        && taints.all(|taint| is_implied(&taint.key) || nodes::is_tolerated(taint, &tolerations))
}

#[cfg(test)]
pub mod tests {
    use k8s_openapi::api::core::v1::{Node, Pod};
    use k8s_openapi::jiff::Timestamp;
    use serde_json::{Value, json};

    use super::{Survey, survey};
    use crate::settings::Settings;

    /// A Linux node.
    pub fn node(name: &str, is_ready: bool) -> Node {
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "Unknown" }});
        let metadata = json!({"name": name, "labels": {"kubernetes.io/os": "linux"}});
        serde_json::from_value(json!({"metadata": metadata, "status": {"conditions": [ready]}}))
            .expect("a node")
    }

    /// The pod `on-NODE` from a generation of the template, ready since a second of the epoch.
    pub fn pod(node: &str, generation: u8, ready_since: Option<i64>) -> Pod {
        let since = ready_since.map(|second| Timestamp::from_second(second).expect("a time").to_string());
        let status = if since.is_some() { "True" } else { "False" };
        serde_json::from_value(json!({
            "metadata": {"name": format!("on-{node}"), "labels": {"pod-template-generation": generation.to_string()}},
            "spec": {"nodeName": node, "containers": []},
            "status": {"conditions": [{"type": "Ready", "status": status, "lastTransitionTime": since}]},
        }))
        .expect("a pod")
    }

    /// A DaemonSet with the second generation of its template, whose update Kubernetes has not begun.
    pub fn daemon_set(name: &str) -> Value {
        json!({
            "metadata": {"name": name, "annotations": {"deprecated.daemonset.template.generation": "2"}},
            "spec": {"selector": {}, "minReadySeconds": 10, "template": {"spec": {"containers": []}}},
            "status": {"desiredNumberScheduled": 3, "currentNumberScheduled": 3, "numberReady": 2, "numberMisscheduled": 0},
        })
    }

    /// At second 100, with the Ready nodes a and b, and two that are not for Holdfast.
    fn of(pods: &[Pod]) -> Survey {
        let (mut windows, mut tainted) = (node("windows", true), node("tainted", true));
        windows.metadata.labels = Some([("kubernetes.io/os".into(), "windows".into())].into());
        tainted.spec =
            serde_json::from_value(json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]})).ok();
        let nodes = [node("a", true), node("b", true), node("dead", false), windows, tainted];
        let set = serde_json::from_value(daemon_set("hf-agent")).expect("a DaemonSet");
        survey(&set, pods, &nodes, &Settings::default(), Timestamp::from_second(100).expect("a time"))
    }

    #[test]
    fn pods_on_ready_nodes_are_replaced_one_at_a_time() {
        let next = |a: Option<Pod>| {
            let pods: Vec<Pod> = [pod("dead", 1, None), pod("b", 1, Some(0))].into_iter().chain(a).collect();
            of(&pods).next().map(|pod| pod.name.clone())
        };
        assert_eq!(next(Some(pod("a", 1, Some(0)))).as_deref(), Some("on-a"));
        let mut terminating = pod("a", 1, Some(0));
        terminating.metadata.deletion_timestamp = serde_json::from_value(json!("1970-01-01T00:01:00Z")).ok();
        for unfinished in [Some(terminating), None, Some(pod("a", 2, None)), Some(pod("a", 2, Some(91)))] {
            assert_eq!(next(unfinished.clone()), None, "{unfinished:?}");
        }
        assert_eq!(next(Some(pod("a", 2, Some(90)))).as_deref(), Some("on-b"));
        let broken = of(&[pod("a", 1, Some(0)), pod("b", 1, None)]);
        assert_eq!(broken.next().map(|pod| pod.name.as_str()), Some("on-b"));
    }

    #[test]
    fn a_pod_on_a_dead_node_does_not_count() {
        let done = of(&[pod("a", 2, Some(0)), pod("b", 2, Some(0)), pod("dead", 1, None)]);
        let away = ["dead".to_owned()].into();
        assert_eq!(done.next(), None);
        assert_eq!(done, Survey { away, wanted: 2, there: 2, updated: 2, ready: 2, ..done.clone() });
    }

    #[test]
    fn a_rollback_spares_the_pods_that_still_have_its_template() {
        let updated = |revision: &str| {
            let mut pods = [pod("a", 2, Some(0)), pod("b", 0, Some(0))];
            for (pod, revision) in pods.iter_mut().zip(["good", revision]) {
                pod.metadata
                    .labels
                    .get_or_insert_default()
                    .insert(super::POD_REVISION.into(), revision.into());
            }
            of(&pods).updated
        };
        assert_eq!((updated("good"), updated("broken")), (2, 1));
    }
}
