//! The Nodes for a reconcile. They come from the cache, but a direct read confirms whatever removes a node or a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use parking_lot::{Mutex, MutexGuard};

use crate::Operator;
use crate::api::{ApiError, with_timeout};
use crate::cache::list;
use crate::cluster::departure::{self, Departure};
use crate::cluster::nodes::{HOSTNAME, is_node_ready};

/// Up to this many missing nodes are read one by one. For more, one list is cheaper.
const READS_MAX: usize = 16;

/// The names of the nodes in the previous reconcile.
#[derive(Default)]
pub struct Previous(Mutex<BTreeSet<String>>);

impl Previous {
    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock()
    }
}

/// All nodes. One that the previous call returned is missing only if the API server has confirmed that, because the
/// metadata service then refuses its certificates.
pub async fn all(operator: &Operator) -> Result<Vec<Node>, ApiError> {
    let cached = operator.caches.nodes.all().await?;
    let mut nodes: Vec<Node> = cached.into_iter().map(Arc::unwrap_or_clone).collect();
    let previous = operator.previous_nodes.names().clone();
    let previous: Vec<&str> = previous.iter().map(String::as_str).collect();
    nodes.extend(overlooked(&nodes, &previous, operator).await?);
    *operator.previous_nodes.names() = nodes.iter().map(ResourceExt::name_any).collect();
    Ok(nodes)
}

/// The nodes with these `names` that are missing from `nodes`, although they exist.
pub async fn overlooked(nodes: &[Node], names: &[&str], operator: &Operator) -> Result<Vec<Node>, ApiError> {
    let present: BTreeSet<&str> = nodes.iter().filter_map(|node| node.metadata.name.as_deref()).collect();
    let missing: BTreeSet<&str> = names.iter().copied().filter(|name| !present.contains(name)).collect();
    let mut found = Vec::new();
    if missing.len() > READS_MAX {
        found.extend(operator.caches.nodes.read_all().await?.into_iter().map(Arc::unwrap_or_clone));
        found.retain(|node| missing.contains(node.name_any().as_str()));
    } else {
        for name in missing {
            found.extend(operator.caches.nodes.read(name).await?);
        }
    }
    Ok(found)
}

/// Whether the API server agrees with `nodes` about the existence, readiness and drains of the nodes with these hostnames.
pub async fn are_current(
    nodes: &[Node],
    hostnames: &BTreeSet<&str>,
    operator: &Operator,
) -> Result<bool, ApiError> {
    if hostnames.is_empty() {
        return Ok(true);
    }
    let selector = format!("{HOSTNAME} in ({})", Vec::from_iter(hostnames.iter().copied()).join(","));
    let api: Api<Node> = Api::all(operator.client.clone());
    let read = with_timeout(list::trimmed(&api, ListParams::default().labels(&selector))).await;
    let read = read.map_err(|why| ApiError::new::<Node>("list", "objects of the metadata replicas", why))?;
    let states = |all: &[Node]| -> BTreeMap<String, _> {
        let is_asked =
            |node: &&Node| node.labels().get(HOSTNAME).is_some_and(|name| hostnames.contains(name.as_str()));
        let state = |node: &Node| (is_node_ready(node), Departure::of(node), departure::is_overridden(node));
        all.iter().filter(is_asked).map(|node| (node.name_any(), state(node))).collect()
    };
    Ok(states(nodes) == states(&read))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use kube::ResourceExt;
    use serde_json::{Value, json};

    use super::{all, are_current};
    use crate::mock_api::{MockApi, until};

    fn node(name: &str, ready: &str) -> Value {
        json!({
            "metadata": {"name": name, "resourceVersion": "1", "labels": {"kubernetes.io/hostname": name}},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        })
    }

    #[tokio::test]
    async fn a_node_is_gone_only_if_the_api_server_says_so() {
        let (api, operator) = MockApi::start().await;
        let names = async || all(&operator).await.map(|all| Vec::from_iter(all.iter().map(Node::name_any)));
        api.list("nodes", json!([node("a", "True"), node("b", "True")]));
        let checks = async {
            until(|| operator.caches.nodes.cached().is_some()).await;
            assert_eq!(names().await.expect("nodes"), ["a", "b"]);
            // The watch has delivered the deletion of b, but not its return.
            api.event("nodes", "DELETED", node("b", "True"));
            until(|| operator.caches.nodes.cached().is_some_and(|all| all.len() == 1)).await;
            assert_eq!(names().await.expect("nodes"), ["a", "b"]);
            api.fail("GET nodes");
            names().await.expect_err("nothing confirms the deletion");
            api.list("nodes", json!([node("a", "True")]));
            assert_eq!(names().await.expect("nodes"), ["a"]);
        };
        tokio::select! {
            () = operator.caches.nodes.keep() => unreachable!(),
            () = checks => {}
        }
    }

    #[tokio::test]
    async fn an_outdated_state_of_a_replicas_node_is_noticed() {
        let (api, operator) = MockApi::start().await;
        let cached: Vec<Node> =
            serde_json::from_value(json!([node("a", "Unknown"), node("other", "True")])).expect("nodes");
        for (actual, expected) in [
            (json!([node("a", "Unknown")]), true),
            (json!([node("a", "True")]), false),
            (json!([node("a", "Unknown"), node("b", "True")]), false),
        ] {
            api.list("nodes", actual);
            assert_eq!(are_current(&cached, &["a", "b"].into(), &operator).await.expect("a read"), expected);
        }
    }
}
