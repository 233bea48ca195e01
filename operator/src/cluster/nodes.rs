//! Node selection for metadata replicas, and node readiness.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::{Cluster, Toleration};
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use crate::cluster::departure::{Departure, announces_drain};
use crate::cluster::validate;
use crate::settings::Settings;

/// The label by which PersistentVolumes name a node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// The label of a node with its failure domain.
pub const ZONE: &str = "topology.kubernetes.io/zone";

/// The label of a node that is preferred for the metadata.
pub const PREFERRED: &str = "holdfast.io/metadata";

/// The state of a node.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum NodeState {
    /// It is ready.
    #[default]
    Ready,
    /// The node has been NotReady for this many seconds.
    NotReady(i64),
    /// The Node object no longer exists.
    Deleted,
}

/// The state of the node with this hostname label.
pub fn host(nodes: &[Node], hostname: &str, now: Timestamp) -> NodeState {
    state(nodes.iter().find(|node| node.labels().get(HOSTNAME).is_some_and(|it| it == hostname)), now)
}

/// Whether the node of this name is ready.
pub fn is_ready(nodes: &[Node], name: &str) -> bool {
    state(nodes.iter().find(|node| node.metadata.name.as_deref() == Some(name)), Timestamp::UNIX_EPOCH)
        == NodeState::Ready
}

/// Whether a node is ready.
pub fn is_node_ready(node: &Node) -> bool {
    state(Some(node), Timestamp::UNIX_EPOCH) == NodeState::Ready
}

fn state(node: Option<&Node>, now: Timestamp) -> NodeState {
    let Some(node) = node else { return NodeState::Deleted };
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    match conditions.into_iter().find(|one| one.type_ == "Ready") {
        Some(ready) if ready.status == "True" => NodeState::Ready,
        ready => {
            let since = ready.and_then(|ready| ready.last_transition_time.as_ref());
            NodeState::NotReady(since.map_or(0, |since| now.as_second() - since.0.as_second()))
        }
    }
}

/// The nodes that can host a replica, best first: nodes with the preferred label, then nodes without taints.
pub fn candidates<'a>(cluster: &Cluster, nodes: &'a [Node], settings: &Settings) -> Vec<&'a Node> {
    let can = |node: &&Node| {
        is_usable(node)
            && settings.trusted_nodes.includes(node)
            && matches_spec(cluster, node, settings, |_| false)
    };
    let mut all: Vec<&Node> = nodes.iter().filter(can).collect();
    all.sort_by_key(|node| {
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref()).map_or(0, Vec::len);
        (!node.labels().contains_key(PREFERRED), taints > 0, node.name_any())
    });
    all
}

/// Whether a node without a replica could host one, now or once it is ready and uncordoned.
pub fn has_other(cluster: &Cluster, nodes: &[Node], taken: &BTreeSet<&str>, settings: &Settings) -> bool {
    let is_free =
        |node: &Node| node.labels().get(HOSTNAME).is_some_and(|name| !taken.contains(name.as_str()));
    eligible(cluster, nodes, settings)
        .into_iter()
        .any(|node| is_free(node) && settings.trusted_nodes.includes(node))
}

/// The nodes that the spec allows for a replica once they are ready and uncordoned, whether or not they are trusted.
pub fn eligible<'a>(cluster: &Cluster, nodes: &'a [Node], settings: &Settings) -> Vec<&'a Node> {
    let is_transient = |key: &str| {
        key.starts_with("node.kubernetes.io/") || key.starts_with("holdfast.io/") || announces_drain(key)
    };
    nodes.iter().filter(|node| matches_spec(cluster, node, settings, is_transient)).collect()
}

/// Whether the spec allows a replica on a node, apart from the taints whose keys `is_ignored` accepts.
fn matches_spec(
    cluster: &Cluster,
    node: &Node,
    settings: &Settings,
    is_ignored: impl Fn(&str) -> bool,
) -> bool {
    let (nothing, metadata) = (BTreeMap::new(), cluster.spec.metadata.as_ref());
    let selector = metadata.map_or(&nothing, |metadata| &metadata.node_selector);
    let tolerations = metadata.and_then(|metadata| metadata.tolerations.as_deref());
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.labels().contains_key(HOSTNAME)
        && validate::fits(node, selector, settings)
        && taints
            .all(|taint| is_ignored(&taint.key) || tolerations.is_none_or(|all| is_tolerated(taint, all)))
}

/// Whether the scheduler would let a replica's pod return to the node with this hostname, despite its taints.
pub fn admits(cluster: &Cluster, nodes: &[Node], hostname: &str) -> bool {
    let tolerations = cluster.spec.metadata.as_ref().and_then(|metadata| metadata.tolerations.as_deref());
    let named = nodes.iter().filter(|node| node.labels().get(HOSTNAME).is_some_and(|it| it == hostname));
    let mut taints = named.flat_map(|node| &node.spec).flat_map(|spec| spec.taints.iter().flatten());
    tolerations.is_none_or(|all| taints.all(|taint| is_tolerated(taint, all)))
}

/// The number of nodes that host a replica or could host one.
pub fn room(candidates: &[&Node], taken: &BTreeSet<&str>) -> usize {
    let free = candidates.iter().filter_map(|node| node.labels().get(HOSTNAME)).map(String::as_str);
    free.chain(taken.iter().copied()).collect::<BTreeSet<&str>>().len()
}

/// The first of `candidates` that has no replica.
pub fn choose(candidates: &[&Node], taken: &BTreeSet<&str>) -> Option<String> {
    let mut hostnames = candidates.iter().filter_map(|node| node.labels().get(HOSTNAME));
    hostnames.find(|name| !taken.contains(name.as_str())).cloned()
}

/// Like [`choose`], but with `may_share` it falls back to a candidate that has a replica.
pub fn choose_or_share(candidates: &[&Node], taken: &BTreeSet<&str>, may_share: bool) -> Option<String> {
    choose(candidates, taken).or_else(|| choose(candidates, &BTreeSet::new()).filter(|_| may_share))
}

fn is_usable(node: &Node) -> bool {
    is_node_ready(node) && !Departure::of(node).is_leaving()
}

/// Whether a pod with these tolerations may be scheduled to a node with this taint.
pub fn is_tolerated(taint: &Taint, tolerations: &[Toleration]) -> bool {
    let is_any = |asked: &Option<String>, there: &str| {
        asked.as_deref().is_none_or(|asked| asked.is_empty() || asked == there)
    };
    taint.effect == "PreferNoSchedule"
        || tolerations.iter().any(|one| {
            let is_value = match one.operator.as_deref() {
                Some("Exists") => true,
                None | Some("" | "Equal") => {
                    one.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default()
                }
                Some(_) => false,
            };
            is_value && is_any(&one.key, &taint.key) && is_any(&one.effect, &taint.effect)
        })
}

#[cfg(test)]
mod tests {
    use k8s_api::{Cluster, Metadata, Toleration};
    use k8s_openapi::api::core::v1::Node;
    use k8s_openapi::jiff::Timestamp;
    use serde_json::json;

    use super::{NodeState, candidates, choose, choose_or_share, has_other, host};
    use crate::settings::Settings;

    fn node(name: &str, ready: &str, zone: &str, taint: Option<&str>) -> Node {
        let taints = taint.map(|key| json!([{"key": key, "effect": "NoSchedule"}]));
        serde_json::from_value(json!({
            "metadata": {
                "name": name,
                "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone},
            },
            "spec": {"taints": taints},
            "status": {"conditions": [
                {"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"},
            ]},
        }))
        .expect("a node")
    }

    #[test]
    fn replicas_are_on_ready_nodes_of_their_own_whose_taints_they_tolerate() {
        let nodes = [
            node("a", "True", "1", Some("control-plane")),
            node("b", "True", "1", None),
            node("c", "True", "1", None),
            node("d", "True", "2", None),
            node("e", "Unknown", "3", None),
        ];
        let mut cluster = Cluster::default();
        let all = candidates(&cluster, &nodes, &Settings::default());
        let mut taken = std::collections::BTreeSet::new();
        let order: Vec<String> = std::iter::from_fn(|| {
            let next = choose(&all, &taken.iter().map(String::as_str).collect())?;
            taken.insert(next.clone());
            Some(next)
        })
        .collect();
        assert_eq!(order, ["b", "c", "d", "a"]);
        let with = |key: &str| Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            ..Toleration::default()
        };
        for (key, count) in [("other", 3), ("control-plane", 4)] {
            let tolerations = Some(vec![with(key)]);
            cluster.spec.metadata = Some(Metadata { tolerations, ..Metadata::default() });
            assert_eq!(candidates(&cluster, &nodes, &Settings::default()).len(), count, "{key}");
        }
    }

    #[test]
    fn a_node_that_is_marked_for_removal_gets_no_replica() {
        let nodes = [node("a", "True", "1", None), node("b", "True", "1", Some("karpenter.sh/disrupted"))];
        let (cluster, settings, taken) = (Cluster::default(), Settings::default(), ["a"].into());
        let all = candidates(&cluster, &nodes, &settings);
        assert_eq!(choose_or_share(&all, &taken, false), None);
        assert_eq!(choose_or_share(&all, &taken, true).as_deref(), Some("a"));
        assert!(has_other(&cluster, &nodes, &taken, &settings));
        assert!(!has_other(&cluster, &nodes[..1], &taken, &settings));
    }

    #[test]
    fn a_node_is_ready_away_or_gone() {
        let nodes = [node("a", "True", "1", None), node("b", "Unknown", "1", None)];
        let now: Timestamp = "2026-01-01T00:10:00Z".parse().expect("a time");
        let states = ["a", "b", "c"].map(|name| host(&nodes, name, now));
        assert_eq!(states, [NodeState::Ready, NodeState::NotReady(600), NodeState::Deleted]);
    }
}
