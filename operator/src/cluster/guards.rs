//! Observes the guard pods, and creates and deletes them and their budgets as [`drains::decide`] has decided.
//!
//! [`drains::decide`]: crate::cluster::drains::decide

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::{ApiError, delete, delete_observed, owned_by};
use crate::cluster::apply_owned;
use crate::cluster::build::{self, LATE};
use crate::cluster::departure::Departure;
use crate::cluster::drains::{Decision, Guard};

/// The guard pods.
pub struct Guards {
    by_node: BTreeMap<String, Arc<Pod>>,
    /// Whether the guards and their budgets are read from the API server instead of the caches.
    is_direct: bool,
}

impl Guards {
    /// Finds the guard pods. While a node is leaving, they record which drains were allowed, so the cache is not good enough.
    pub async fn find(nodes: &[Node], operator: &Operator) -> Result<Guards, ApiError> {
        Guards::list(nodes.iter().any(|node| Departure::of(node).is_leaving()), operator).await
    }

    async fn list(is_direct: bool, operator: &Operator) -> Result<Guards, ApiError> {
        let cache = &operator.caches.guards;
        let all = if is_direct { cache.read_all().await? } else { cache.all().await? };
        let by_node = all.into_iter().filter_map(|pod| Some((pod.spec.as_ref()?.node_name.clone()?, pod)));
        Ok(Guards { by_node: by_node.collect(), is_direct })
    }

    /// The guard of a node.
    pub fn of(&self, node: &str) -> Option<Guard> {
        let pod = self
            .by_node
            .get(node)
            .filter(|pod| pod.metadata.deletion_timestamp.is_none() && !has_ended(pod))?;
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
        let cache = &operator.caches.budgets;
        let found = if self.is_direct { cache.read_all().await? } else { cache.all().await? };
        let mut surplus: Vec<String> = found.iter().map(|budget| budget.name_any()).collect();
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
        for (node, pod) in &self.by_node {
            if decision.guards.iter().all(|(guarded, _)| guarded != node) {
                results.push(delete_observed(&pods(operator), pod).await);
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
        let Some(found) = self.by_node.get(node) else {
            return match api.create(&PostParams::default(), &wanted).await {
                // The cache does not show the last reconcile's guard yet.
                Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
                created => created.map(drop).map_err(|why| ApiError::new::<Pod>("create", &name, why)),
            };
        };
        // A node shutdown ends the pod for good. The next reconcile creates another one.
        if has_ended(found) || found.name_any() != name {
            return delete_observed(&api, found).await;
        }
        let image = image_of(if may_update { &wanted } else { found.as_ref() });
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
    Guards::list(true, operator).await?.apply(cluster, &Decision::default(), false, operator).await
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
