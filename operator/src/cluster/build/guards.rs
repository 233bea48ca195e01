//! The objects that make a drain wait: a guard pod and a PodDisruptionBudget for each node, and the budgets of the
//! metadata replicas and the operator.

use std::collections::BTreeMap;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use uuid::Uuid;

use super::pods::guard_pod;
use super::{component_meta, labels, name, selector};
use crate::api::string_map;
use crate::settings::Settings;

/// Selects the guard pods, their budgets and the operator's budget. The application name differs from that of the
/// other pods, so that Services and monitors ignore the guards.
pub const GUARDS: &str = "app.kubernetes.io/name=holdfast-guard";

/// The annotation that is `true` on a guard that was created after its node's drain began.
pub const LATE: &str = "holdfast.io/late";

/// The label that ties a budget to its guard. Its value is a hash, because a node name can be too long for a label.
const NODE: &str = "holdfast.io/guard";

/// The longest node name that fits into the name of a guard.
const NODE_NAME_MAX: usize = 200;

/// The pod and the budget that guard a node.
pub fn guard(
    cluster: &Cluster,
    node: &str,
    is_late: bool,
    settings: &Settings,
) -> (Pod, PodDisruptionBudget) {
    let hash = Uuid::new_v5(&Uuid::NAMESPACE_DNS, node.as_bytes()).simple().to_string();
    let suffix = if node.len() <= NODE_NAME_MAX { node } else { &hash };
    let mut metadata = guard_meta(cluster, &format!("guard-{suffix}"));
    metadata.labels.get_or_insert_default().insert(NODE.into(), hash.clone());
    let budget = keep_one(metadata.clone(), string_map([(NODE, &hash)]));
    metadata.annotations = Some(string_map([
        ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
        ("karpenter.sh/do-not-disrupt", "true"),
        (LATE, if is_late { "true" } else { "false" }),
    ]));
    (Pod { metadata, spec: Some(guard_pod(cluster, node, settings)), status: None }, budget)
}

/// The budget that keeps one operator running. Without it, a drain could evict the last operator before that has
/// deleted the guard, and would then never end.
pub fn operator_budget(cluster: &Cluster) -> PodDisruptionBudget {
    let pods =
        string_map([("app.kubernetes.io/name", "holdfast"), ("app.kubernetes.io/component", "operator")]);
    let mut budget = keep_one(guard_meta(cluster, "operator"), pods);
    budget.spec.get_or_insert_default().unhealthy_pod_eviction_policy = Some("AlwaysAllow".into());
    budget
}

/// The budget of the metadata replicas while drains are protected: only the pods with these ordinals can be evicted.
/// Kubernetes cannot judge that itself, because the pod of a node that was just terminated still counts as ready.
pub fn guarded_metadata_budget(cluster: &Cluster, evictable: &[usize]) -> PodDisruptionBudget {
    let exempt = LabelSelectorRequirement {
        key: "statefulset.kubernetes.io/pod-name".into(),
        operator: "NotIn".into(),
        values: Some(evictable.iter().map(|number| name(cluster, &format!("metadata-{number}"))).collect()),
    };
    let match_expressions = (!evictable.is_empty()).then(|| vec![exempt]);
    let spec = PodDisruptionBudgetSpec {
        max_unavailable: Some(IntOrString::Int(0)),
        selector: Some(LabelSelector { match_expressions, ..selector(cluster, "metadata") }),
        ..PodDisruptionBudgetSpec::default()
    };
    PodDisruptionBudget { metadata: component_meta(cluster, "metadata"), spec: Some(spec), status: None }
}

fn guard_meta(cluster: &Cluster, suffix: &str) -> ObjectMeta {
    let mut labels = labels(cluster, "guard");
    labels.insert("app.kubernetes.io/name".into(), "holdfast-guard".into());
    ObjectMeta { name: Some(name(cluster, suffix)), labels: Some(labels), ..ObjectMeta::default() }
}

/// An integer `minAvailable` is the only form of budget that works for pods whose owner has no scale subresource.
fn keep_one(metadata: ObjectMeta, pods: BTreeMap<String, String>) -> PodDisruptionBudget {
    let spec = PodDisruptionBudgetSpec {
        min_available: Some(IntOrString::Int(1)),
        selector: Some(LabelSelector { match_labels: Some(pods), match_expressions: None }),
        ..PodDisruptionBudgetSpec::default()
    };
    PodDisruptionBudget { metadata, spec: Some(spec), status: None }
}

#[cfg(test)]
mod tests {
    use k8s_api::{Cluster, ClusterSpec};
    use kube::ResourceExt;
    use serde_json::json;

    use super::{guard, guarded_metadata_budget};
    use crate::settings::Settings;

    #[test]
    fn a_budget_selects_only_the_guard_of_its_node() {
        let cluster = Cluster::new("hf", ClusterSpec::default());
        let of = |node: &str| guard(&cluster, node, false, &Settings::default());
        let ((pod, budget), (other, _)) = (of("a.example.com"), of(&"b".repeat(253)));
        assert_eq!([pod.name_any(), budget.name_any()], ["hf-guard-a.example.com"; 2]);
        assert!(other.name_any().len() <= 253 && other.labels().values().all(|value| value.len() <= 63));
        let selector = budget.spec.and_then(|spec| spec.selector?.match_labels).expect("a selector");
        assert!(
            selector.iter().all(|(key, value)| pod.labels()[key] == *value && other.labels()[key] != *value)
        );
        let pod = json!(pod);
        assert_eq!(pod["spec"]["nodeName"], "a.example.com");
        // Karpenter does not wait for a pod that tolerates its NoSchedule taint.
        assert_eq!(pod["spec"]["tolerations"], json!([{"operator": "Exists", "effect": "NoExecute"}]));
        assert!(pod["spec"]["volumes"].is_null(), "kubectl drain refuses pods with an emptyDir");
    }

    #[test]
    fn only_released_metadata_pods_are_exempt_from_their_budget() {
        let cluster = Cluster::new("hf", ClusterSpec::default());
        let spec = |evictable: &[usize]| json!(guarded_metadata_budget(&cluster, evictable).spec);
        assert_eq!(spec(&[])["maxUnavailable"], 0);
        assert!(spec(&[])["selector"]["matchExpressions"].is_null());
        assert_eq!(spec(&[1])["selector"]["matchExpressions"][0]["values"], json!(["hf-metadata-1"]));
    }
}
