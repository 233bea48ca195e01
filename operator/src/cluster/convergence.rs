//! The conditions `Reconciling` and `Stalled`, by which Helm 4 and Flux judge whether a Cluster has reached its spec.
//!
//! They follow the convention of kstatus: each exists only while it is true. `Ready` alone would not do, because a cluster also
//! serves during an update and with a spec that it has refused.

use k8s_api::{Cluster, ClusterPhase, Condition};
use kube::api::ListParams;

use crate::Operator;
use crate::api::{set, set_status, with_timeout};
use crate::cluster::risks;
use crate::cluster::status::Observed;

const RECONCILING: &str = "Reconciling";
const STALLED: &str = "Stalled";

/// Sets the condition that applies, with the reason and the message of `Ready`, and removes the other.
pub fn set_conditions(conditions: &mut Vec<Condition>, phase: ClusterPhase, observed: &Observed) {
    let current = match phase {
        _ if observed.blocked.is_some() => Some(STALLED),
        ClusterPhase::Pending => Some(STALLED),
        ClusterPhase::Creating | ClusterPhase::Updating | ClusterPhase::Erasing => Some(RECONCILING),
        // An update passes through this phase whenever a pod restarts.
        ClusterPhase::Degraded => {
            observed.rollouts.iter().any(|rollout| !rollout.is_done()).then_some(RECONCILING)
        }
        ClusterPhase::Ready | ClusterPhase::Erased => None,
    };
    conditions.retain(|condition| !is_ours(condition) || current == Some(condition.r#type.as_str()));
    let ready = conditions.iter().find(|condition| condition.r#type == "Ready").cloned();
    if let Some((aspect, ready)) = current.zip(ready) {
        set(conditions, aspect, true, ready.reason, ready.message);
    }
}

fn is_ours(condition: &Condition) -> bool {
    [RECONCILING, STALLED].contains(&condition.r#type.as_str())
}

/// Removes both conditions, and those of [`risks`], before the leader exits. After a rollback, an operator that does not know them
/// would keep them forever.
pub async fn withdraw(operator: &Operator) {
    let api = operator.api::<Cluster>();
    let Ok(clusters) = with_timeout(api.list(&ListParams::default())).await else { return };
    for cluster in clusters {
        let Some(mut status) = cluster.status.clone() else { continue };
        status.conditions.retain(|condition| {
            !is_ours(condition) && !risks::CONDITIONS.contains(&condition.r#type.as_str())
        });
        if let Err(error) = set_status(&api, &cluster, &status).await {
            tracing::warn!(%error, "cannot remove the conditions {RECONCILING} and {STALLED}");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_leader_that_exits_leaves_no_condition_that_its_successor_may_not_know() {
        let (api, operator) = MockApi::start().await;
        let condition = |name: &str| json!({"type": name, "status": "True", "reason": "R", "message": "m", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        for (other, requests) in
            [("Reconciling", 1), ("Stalled", 1), ("SpotNodesAvoided", 1), ("RollbackPossible", 0)]
        {
            let status = json!({"conditions": [condition("Ready"), condition(other)]});
            api.list("clusters", json!([{"metadata": {"name": "hf"}, "spec": {}, "status": status}]));
            super::withdraw(&operator).await;
            let changes = api.changes();
            assert_eq!(changes.len(), requests);
            assert!(
                changes
                    .iter()
                    .all(|change| change.body["status"]["conditions"] == json!([condition("Ready")]))
            );
        }
    }
}
