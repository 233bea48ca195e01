//! The rolling update: the order of the workloads, and who replaces the pods of a DaemonSet.
//!
//! The operator always replaces the agents itself, because Kubernetes does not know whether the data is whole ([`agent_update`]).
//! Kubernetes replaces the clients, but cannot while a node is NotReady ([`daemons`]). An update that begins then gets the
//! strategy `OnDelete` until the node is back.
//!
//! `OnDelete` also spares the client on a node that is merely cut off. Its CSI driver is already marked for deletion, and the
//! node would lose its mounts if both pods stopped when it returns.
//!
//! [`agent_update`]: crate::cluster::agent_update
//! [`daemons`]: crate::cluster::daemons

use std::time::Instant;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::{ApiError, MANAGER, owned_by};
use crate::cluster::agent_update::{Agents, Next};
use crate::cluster::apply_owned;
use crate::cluster::build::{self, Component, Plan};
use crate::cluster::daemons::{EXCUSED, Outdated, Survey};
use crate::cluster::observe::{self, Availability, ON_DELETE, Rollout, Waiting};
use crate::cluster::report::Report;

/// Updates one workload at a time: metadata first, clients last. Running clients never update at the same time as the
/// CSI driver, because a mount survives only while one of the two is running. Missing workloads are created immediately.
pub async fn roll_out(
    plan: &Plan<'_>,
    found: Vec<(Component, Rollout)>,
    availability: Availability<'_>,
    report: Option<&Report>,
    operator: &Operator,
) -> Result<Vec<Rollout>, ApiError> {
    let mut rollouts = Vec::new();
    let driver = observe::driver(operator, availability.nodes).await?;
    if let Some(pod) = driver.as_ref().and_then(|driver| driver.survey.as_ref()?.next()) {
        replace(pod, operator).await?;
    }
    let mut is_turn = true;
    for (part, before) in found {
        let awaits_driver = part == Component::Client && !driver.as_ref().is_none_or(Rollout::is_done);
        // A CSI pod that alone holds mounts waits for a client. So clients that do not run cannot wait for the driver.
        let only_repairs = is_turn && awaits_driver && before.exists && before.ready < before.wanted;
        is_turn &= !awaits_driver;
        if before.exists && !is_turn && !only_repairs {
            rollouts.push(Rollout { is_due: true, ..before });
            continue;
        }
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
            let needs_care = part == Component::Client && (only_repairs || !before.away.is_empty());
            if needs_care && (before.is_on_delete || changes_template(plan, &set, operator).await?) {
                set.spec.get_or_insert_default().update_strategy.get_or_insert_default().type_ =
                    Some(ON_DELETE.into());
            }
            apply_owned(operator, plan.cluster, set).await?;
        }
        let mut after = observe::rollout(operator, plan.cluster, part, availability).await?;
        if let Some(survey) = &after.survey {
            if part == Component::Agent {
                after.waiting = update_agents(&after.name, survey, report, operator).await?;
            } else if let Some(pod) = if only_repairs { survey.next_broken() } else { survey.next() } {
                replace(pod, operator).await?;
            }
        }
        // A new workload does not delay the others, unless it takes over the pods of an earlier one.
        let has_pods = before.exists || part == Component::Metadata && plan.initialized;
        is_turn &= !has_pods || after.is_done();
        rollouts.push(after);
    }
    rollouts.extend(driver);
    Ok(rollouts)
}

/// Replaces the next agent of the DaemonSet `name`, or returns what that waits for.
async fn update_agents(
    name: &str,
    survey: &Survey,
    report: Option<&Report>,
    operator: &Operator,
) -> Result<Option<Waiting>, ApiError> {
    let (generation, is_a_node_away) = (survey.generation.as_str(), !survey.away.is_empty());
    let agents = Agents { generation, all: &survey.daemons, is_a_node_away, report };
    let next = operator.agent_update.lock().next(agents, Instant::now());
    match next {
        Next::Done => {}
        Next::Wait(waiting) => return Ok(Some(waiting)),
        Next::Replace(pod) => replace(pod, operator).await?,
        Next::Excuse(node) => excuse(name, survey, node, operator).await?,
        Next::Repair(node, pod) => {
            excuse(name, survey, node, operator).await?;
            replace(pod, operator).await?;
        }
    }
    Ok(None)
}

/// Adds a node to [`EXCUSED`]. Once its old pod is gone, nothing else would tell a later operator that it did not work.
async fn excuse(name: &str, survey: &Survey, node: &str, operator: &Operator) -> Result<(), ApiError> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {EXCUSED: survey.excusing(node)}}}));
    let patched = operator.api::<DaemonSet>().patch(name, &PatchParams::default(), &patch).await;
    patched.map(drop).map_err(|why| ApiError::new::<DaemonSet>("annotate", name, why))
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
#[path = "rollout_tests.rs"]
mod tests;
