//! Observes the guard pods, and creates and deletes them and their budgets as [`drains::decide`] has decided.
//!
//! [`drains::decide`]: crate::cluster::drains::decide

use std::collections::BTreeMap;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::{ApiError, delete, owned_by};
use crate::cluster::apply_owned;
use crate::cluster::build::{self, GUARDS, LATE};
use crate::cluster::drains::{Decision, Guard};

/// The guard pods by node.
pub struct Guards(BTreeMap<String, Pod>);

impl Guards {
    /// Lists the guard pods.
    pub async fn find(operator: &Operator) -> Result<Guards, ApiError> {
        let all = pods(operator).list(&ListParams::default().labels(GUARDS)).await;
        let all = all.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))?;
        let by_node = all.into_iter().filter_map(|pod| Some((pod.spec.as_ref()?.node_name.clone()?, pod)));
        Ok(Guards(by_node.collect()))
    }

    /// The guard of a node.
    pub fn of(&self, node: &str) -> Option<Guard> {
        let pod =
            self.0.get(node).filter(|pod| pod.metadata.deletion_timestamp.is_none() && !has_ended(pod))?;
        Some(Guard { is_running: phase(pod) == Some("Running"), is_late: is_marked_late(pod) })
    }

    /// Carries out a decision; the default decision removes all guards. The guards switch to a new image only if
    /// `may_update` is set. A failure on one node does not stop the work on the others.
    pub async fn apply(
        &self,
        cluster: &Cluster,
        decision: &Decision,
        may_update: bool,
        operator: &Operator,
    ) -> Result<(), ApiError> {
        let api: Api<PodDisruptionBudget> =
            Api::namespaced(operator.client.clone(), &operator.settings.namespace);
        let found = api.list(&ListParams::default().labels(GUARDS)).await;
        let found = found
            .map_err(|why| ApiError::new::<PodDisruptionBudget>("list", "objects in this namespace", why))?;
        let mut surplus: Vec<String> = found.iter().map(ResourceExt::name_any).collect();
        let guards = decision.guards.iter();
        let (wanted, mut budgets): (Vec<_>, Vec<_>) =
            guards.map(|(node, is_late)| build::guard(cluster, node, *is_late, &operator.settings)).unzip();
        budgets.extend(decision.keeps_operator.then(|| build::operator_budget(cluster)));
        let mut results = Vec::new();
        for budget in budgets {
            match surplus.iter().position(|name| *name == budget.name_any()) {
                Some(at) => drop(surplus.swap_remove(at)),
                None => results.push(apply_owned(operator, cluster, budget).await.map(drop)),
            }
        }
        for ((node, _), pod) in decision.guards.iter().zip(wanted) {
            results.push(self.ensure(node, owned_by(cluster, pod), may_update, operator).await);
        }
        // Deleting only the budget is not enough: Karpenter does not evict a pod with its annotation.
        for (node, pod) in &self.0 {
            if decision.guards.iter().all(|(guarded, _)| guarded != node) {
                results.push(delete(&pods(operator), &pod.name_any()).await);
            }
        }
        for name in surplus {
            results.push(delete(&api, &name).await);
        }
        results.into_iter().collect()
    }

    async fn ensure(
        &self,
        node: &str,
        wanted: Pod,
        may_update: bool,
        operator: &Operator,
    ) -> Result<(), ApiError> {
        let (api, name) = (pods(operator), wanted.name_any());
        let Some(found) = self.0.get(node) else {
            let created = api.create(&PostParams::default(), &wanted).await;
            return created.map(drop).map_err(|why| ApiError::new::<Pod>("create", &name, why));
        };
        // A node shutdown ends the pod for good. The next reconcile creates another one.
        if has_ended(found) || found.name_any() != name {
            return delete(&api, &found.name_any()).await;
        }
        let image = image_of(if may_update { &wanted } else { found });
        if image == image_of(found) && is_marked_late(found) == is_marked_late(&wanted) {
            return Ok(());
        }
        // In place: a new pod would leave the node unguarded until it runs.
        let patch = json!({
            "metadata": {"annotations": wanted.annotations()},
            "spec": {"containers": [{"name": "guard", "image": image}]},
        });
        let patched = api.patch(&name, &PatchParams::default(), &Patch::Strategic(patch)).await;
        patched.map(drop).map_err(|why| ApiError::new::<Pod>("update", &name, why))
    }
}

/// Removes all guards and their budgets.
pub async fn remove_all(cluster: &Cluster, operator: &Operator) -> Result<(), ApiError> {
    Guards::find(operator).await?.apply(cluster, &Decision::default(), false, operator).await
}

fn pods(operator: &Operator) -> Api<Pod> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), Some("Succeeded" | "Failed"))
}

fn is_marked_late(pod: &Pod) -> bool {
    pod.annotations().get(LATE).is_some_and(|value| value == "true")
}

fn image_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.containers.iter().find(|container| container.name == "guard")?.image.as_deref()
}
