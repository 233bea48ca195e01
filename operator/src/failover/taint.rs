//! The taint for lost nodes. Kubernetes considers a silent node Ready for 50 s and would keep scheduling pods there.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Taint};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::Operator;
use crate::api::{ApiError, with_timeout};

/// The key. The effect is `NoSchedule`, which does not evict running pods.
const KEY: &str = "holdfast.io/lost";

/// The nodes that have the taint.
pub async fn tainted(operator: &Operator) -> Result<BTreeSet<String>, ApiError> {
    let cache = &operator.caches.nodes;
    let nodes = match cache.cached() {
        Some(nodes) => nodes,
        None => {
            with_timeout(cache.list()).await.map_err(|why| ApiError::new::<Node>("list", "objects", why))?
        }
    };
    Ok(nodes.iter().filter(|node| has(node)).map(|node| node.name_any()).collect())
}

/// Adds or removes the taint, unless that is done already or the node is deleted.
pub async fn set(operator: &Operator, name: &str, is_lost: bool) -> Result<(), ApiError> {
    let node = operator.caches.nodes.read(name).await?;
    let Some(node) = node.as_ref().filter(|node| has(node) != is_lost) else { return Ok(()) };
    let taints = json!(taints(node, is_lost));
    // Optimistic locking: Kubernetes changes the same list.
    let patch = json!({"metadata": {"resourceVersion": node.resource_version()}, "spec": {"taints": taints}});
    let api: Api<Node> = Api::all(operator.client.clone());
    let patched = with_timeout(api.patch(name, &PatchParams::default(), &Patch::Merge(patch))).await;
    patched.map_err(|cause| ApiError::new::<Node>("update the taints of", name, cause))?;
    tracing::info!(node = name, is_lost, "updated the node's failover taint");
    Ok(())
}

fn all(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
}

fn has(node: &Node) -> bool {
    all(node).any(|taint| taint.key == KEY)
}

/// The taints of a node, with ours only if it is lost.
fn taints(node: &Node, is_lost: bool) -> Vec<Taint> {
    let ours = Taint { key: KEY.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    all(node).filter(|taint| taint.key != KEY).cloned().chain(is_lost.then_some(ours)).collect()
}

#[cfg(test)]
mod tests {
    use super::{has, taints};
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    #[test]
    fn the_taint_is_added_and_removed_beside_others() {
        let node = |taints: serde_json::Value| -> Node {
            serde_json::from_value(json!({"spec": {"taints": taints}})).expect("a node")
        };
        let other = json!({"key": "gpu", "effect": "NoSchedule", "value": "yes"});
        let tainted = taints(&node(json!([other])), true);
        assert_eq!(json!(tainted), json!([other, {"key": "holdfast.io/lost", "effect": "NoSchedule"}]));
        let tainted = node(json!(tainted));
        assert!(has(&tainted) && !has(&node(json!([other]))));
        assert_eq!(json!(taints(&tainted, false)), json!([other]));
        assert_eq!(json!(taints(&node(json!(null)), false)), json!([]));
    }
}
