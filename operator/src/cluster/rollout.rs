//! The rolling update: the order of the workloads, and who replaces the pods of a DaemonSet.
//!
//! Kubernetes normally replaces them. It cannot do so while a node is NotReady ([`daemons`]), and it does not know whether
//! an agent has the last copy of some data. An update that begins in such a state gets the strategy `OnDelete` until the
//! state ends, and the operator deletes the pods.
//!
//! `OnDelete` also spares the client on a node that is merely cut off. Its CSI driver is already marked for deletion, and the
//! node would lose its mounts if both pods stopped when it returns.
//!
//! [`daemons`]: crate::cluster::daemons

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Api, ResourceExt};

use crate::Operator;
use crate::api::{ApiError, MANAGER, owned_by};
use crate::cluster::apply_owned;
use crate::cluster::build::{self, Component, Plan};
use crate::cluster::daemons::Outdated;
use crate::cluster::observe::{self, Availability, ON_DELETE, Rollout};
use crate::cluster::report::Report;

/// Updates one workload at a time: metadata first, clients last. Clients never update at the same time as the CSI
/// driver, because a mount survives only while one of the two is running. Missing workloads are created immediately.
pub async fn roll_out(
    plan: &Plan<'_>,
    found: Vec<(Component, Rollout)>,
    availability: Availability<'_>,
    report: Option<&Report>,
    operator: &Operator,
) -> Result<Vec<Rollout>, ApiError> {
    let mut rollouts = Vec::new();
    let driver = observe::driver(operator, availability.nodes).await?;
    if let Some(pod) = driver.as_ref().and_then(|driver| driver.next.as_ref()) {
        replace(pod, operator).await?;
    }
    let mut is_turn = true;
    for (part, before) in found {
        if part == Component::Client {
            is_turn &= driver.as_ref().is_none_or(Rollout::is_done);
        }
        if before.exists && !is_turn {
            rollouts.push(Rollout { is_due: true, ..before });
            continue;
        }
        let may_restart = part != Component::Agent
            || report.is_some_and(|report| !report.data.holds_agents(!before.away.is_empty()));
        apply_owned(operator, plan.cluster, build::service_account(plan.cluster, part)).await?;
        if part == Component::Metadata {
            apply_owned(operator, plan.cluster, build::stateful_set(plan)).await?;
        } else {
            let mut set = build::daemon_set(plan, part);
            // Without a report, `stretch::check` cannot tell whether a change of the zones would stop agents that have data.
            let is_unchecked =
                part == Component::Agent && plan.cluster.spec.stretch.is_some() && report.is_none();
            if is_unchecked
                && plan.initialized
                && before.exists
                && changes_template(plan, &set, operator).await?
            {
                is_turn = false;
                rollouts.push(Rollout { is_due: true, ..before });
                continue;
            }
            let needs_care = before.exists && (!before.away.is_empty() || !may_restart);
            if needs_care && (before.is_on_delete || changes_template(plan, &set, operator).await?) {
                set.spec.get_or_insert_default().update_strategy.get_or_insert_default().type_ =
                    Some(ON_DELETE.into());
            }
            apply_owned(operator, plan.cluster, set).await?;
        }
        let mut after = observe::rollout(operator, plan.cluster, part, availability).await?;
        match &after.next {
            Some(pod) if may_restart || !pod.is_ready => replace(pod, operator).await?,
            Some(_) => after.is_held = true,
            None => {}
        }
        // A new workload does not delay the others, unless it takes over the pods of an earlier one.
        let has_pods = before.exists || part == Component::Metadata && plan.initialized;
        is_turn &= !has_pods || after.is_done();
        rollouts.push(after);
    }
    rollouts.extend(driver);
    Ok(rollouts)
}

/// Whether applying `set` would change its pod template. A dry run tells, because the API server fills in defaults.
async fn changes_template(plan: &Plan<'_>, set: &DaemonSet, operator: &Operator) -> Result<bool, ApiError> {
    let api: Api<DaemonSet> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let (name, params) = (set.name_any(), PatchParams::apply(MANAGER).force().dry_run());
    let current = api.get(&name).await.map_err(|why| ApiError::new::<DaemonSet>("get", &name, why))?;
    let applied = api.patch(&name, &params, &Patch::Apply(owned_by(plan.cluster, set.clone()))).await;
    let applied = applied.map_err(|why| ApiError::new::<DaemonSet>("apply", &name, why))?;
    Ok(applied.spec.map(|spec| spec.template) != current.spec.map(|spec| spec.template))
}

/// Deletes an outdated pod, so that its DaemonSet creates a current one.
async fn replace(pod: &Outdated, operator: &Operator) -> Result<(), ApiError> {
    tracing::info!(pod = pod.name, "replacing an outdated pod");
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let preconditions = Some(Preconditions { uid: pod.uid.clone(), resource_version: None });
    match api.delete(&pod.name, &DeleteParams { preconditions, ..DeleteParams::default() }).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        deleted => deleted.map(drop).map_err(|why| ApiError::new::<Pod>("delete", &pod.name, why)),
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::{Cluster, ClusterSpec};
    use serde_json::{Value, json};
    use uuid::Uuid;

    use super::roll_out;
    use crate::cluster::build::{Component, Plan};
    use crate::cluster::daemons::tests::{daemon_set, node, pod};
    use crate::cluster::observe::{self, Availability, Rollout};
    use crate::cluster::report::Report;
    use crate::mock_api::MockApi;

    /// Reconciles the agents on the nodes a, b and c once. Returns the strategy, the deleted pods and the rollout.
    async fn update(is_c_ready: bool, generation: u8, data: &Value) -> (String, Vec<String>, Rollout) {
        let (api, operator) = MockApi::start().await;
        api.reply("GET daemonsets/hf-agent", daemon_set("hf-agent"));
        api.list(
            "pods",
            json!([pod("a", generation, Some(0)), pod("b", generation, Some(0)), pod("c", 1, None)]),
        );
        let nodes = [node("a", true), node("b", true), node("c", is_c_ready)];
        let availability = Availability { nodes: &nodes, lost_replicas: &[] };
        let cluster = Cluster::new("hf", ClusterSpec::default());
        let plan = Plan {
            cluster: &cluster,
            settings: &operator.settings,
            id: Uuid::nil(),
            identity: String::new(),
            authority: "",
            initialized: true,
            replicas: &vec![String::new(); 3],
            pods: 3,
        };
        let report: Report = serde_json::from_value(json!({"version": "1", "state": "ready", "data": data}))
            .expect("a report");
        let before = observe::rollout(&operator, &cluster, Component::Agent, availability).await;
        let found = vec![(Component::Agent, before.expect("a rollout"))];
        let mut after =
            roll_out(&plan, found, availability, Some(&report), &operator).await.expect("rollouts");
        let changes = api.changes();
        let applied =
            changes.iter().find(|change| change.what == "PATCH daemonsets/hf-agent").expect("an apply");
        let strategy = applied.body["spec"]["updateStrategy"]["type"].as_str().expect("a strategy");
        let deleted = changes.iter().filter_map(|change| change.what.strip_prefix("DELETE pods/"));
        (strategy.to_owned(), deleted.map(str::to_owned).collect(), after.remove(0))
    }

    #[tokio::test]
    async fn an_update_passes_a_dead_node() {
        // One volume is meant to have a single copy.
        let data = json!({"at_risk": true, "copies_now": 1, "groups_on_last_copy": 0});
        let (strategy, deleted, rollout) = update(false, 1, &data).await;
        assert_eq!(
            (strategy.as_str(), deleted, rollout.is_done()),
            ("OnDelete", vec!["on-a".to_owned()], false)
        );
        let (_, deleted, rollout) = update(false, 2, &data).await;
        assert!(deleted.is_empty() && rollout.is_done(), "{deleted:?}, {rollout:?}");
    }

    #[tokio::test]
    async fn an_update_does_not_restart_the_last_copy() {
        let (strategy, deleted, rollout) = update(false, 1, &json!({"groups_on_last_copy": 4})).await;
        assert_eq!((strategy.as_str(), deleted.len(), rollout.is_held), ("OnDelete", 0, true));
        let rebuilding = json!({"groups_on_last_copy": 4, "slots_filling": 1});
        assert_eq!(update(true, 1, &rebuilding).await.0, "OnDelete");
    }

    #[tokio::test]
    async fn an_update_that_may_add_the_missing_disk_does_not_wait() {
        assert_eq!(update(true, 1, &json!({"groups_on_last_copy": 4})).await.0, "RollingUpdate");
    }

    #[tokio::test]
    async fn kubernetes_updates_a_healthy_cluster() {
        let (strategy, deleted, _) = update(true, 1, &json!({})).await;
        assert_eq!((strategy.as_str(), deleted.len()), ("RollingUpdate", 0));
    }
}
