//! Applies the chart value `trustedNodeSelector` to the metadata replicas.
//!
//! Replicas on other nodes keep running, renew their certificates, and move one at a time. Only then does the pod
//! template get the selector, because a replica that restarted earlier could not be scheduled.

use std::collections::BTreeSet;

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use status::text::{count, listed};

use crate::Operator;
use crate::api::{ApiError, get};
use crate::cluster::metadata::requested_replicas;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::{self, HOSTNAME};
use crate::cluster::status::Blocked;
use crate::cluster::{build, replicas};
use crate::settings::Settings;
use crate::trusted_nodes::TrustedNodes;

/// Whether the node with this hostname is trusted; `None` if there is none. A kubelet chooses its hostname label, so an untrusted
/// node may have that of a trusted one.
fn is_trusted(nodes: &[Node], hostname: &str, trusted: &TrustedNodes) -> Option<bool> {
    let named = nodes.iter().filter(|node| node.labels().get(HOSTNAME).is_some_and(|name| name == hostname));
    named.map(|node| trusted.includes(node)).max()
}

/// Whether a replica must leave the node with this hostname.
pub fn is_untrusted(nodes: &[Node], hostname: &str, trusted: &TrustedNodes) -> bool {
    is_trusted(nodes, hostname, trusted) == Some(false)
}

/// Whether the template of the metadata pods is to select the trusted nodes. Once it does, it goes on doing so. Otherwise a worker
/// could get a pod, and with it the pod's Secrets, by taking the hostname of a deleted node.
pub async fn is_confined(
    cluster: &Cluster,
    nodes: &[Node],
    pvs: &ReplicaVolumes,
    operator: &Operator,
) -> Result<bool, ApiError> {
    let trusted = &operator.settings.trusted_nodes;
    if trusted.is_all() || pvs.all.values().all(|pv| is_trusted(nodes, &pv.node, trusted) == Some(true)) {
        return Ok(true);
    }
    let set = get::<StatefulSet>(&operator.api(), &build::name(cluster, "metadata")).await?;
    let selector = set.and_then(|set| set.spec?.template.spec?.node_selector);
    Ok(selector.is_some_and(|selector| trusted.are_in(&selector)))
}

/// The hostnames of the untrusted nodes that have replicas.
pub fn left<'a>(nodes: &[Node], pvs: &'a ReplicaVolumes, trusted: &TrustedNodes) -> BTreeSet<&'a str> {
    pvs.nodes().into_iter().filter(|hostname| is_untrusted(nodes, hostname, trusted)).collect()
}

/// Reports replicas on untrusted nodes, and too few trusted nodes for the replicas that the cluster would otherwise have.
pub fn problem(
    cluster: &Cluster,
    nodes: &[Node],
    pvs: &ReplicaVolumes,
    settings: &Settings,
) -> Option<Blocked> {
    let trusted = &settings.trusted_nodes;
    if trusted.is_all() {
        return None;
    }
    let (labeled, others): (Vec<&Node>, Vec<&Node>) =
        nodes::eligible(cluster, nodes, settings).into_iter().partition(|node| trusted.includes(node));
    let needed = replicas::wanted(requested_replicas(cluster), 0, labeled.len() + others.len());
    let left = left(nodes, pvs, trusted);
    let exposed =
        (!left.is_empty()).then(|| format!("metadata is still on untrusted nodes ({})", listed(&left)));
    if labeled.len() >= needed {
        let next = "wait while the replicas move one at a time; each needs a free trusted node that is Ready and not \
                    cordoned, and all replicas in sync";
        return exposed.map(|message| Blocked { reason: "UntrustedNode", message, next: next.to_owned() });
    }
    let mut message = format!(
        "the metadata needs {} with the label {trusted}, but has {}",
        count(needed as u64, "node"),
        labeled.len()
    );
    message.extend(exposed.map(|exposed| format!("; {exposed}")));
    let next = format!(
        "run `kubectl label node NODE {trusted}` for each node that you trust, or lower the chart value \
         cluster.metadata.replicas; see docs/operate/trusted-nodes.md"
    );
    Some(Blocked { reason: "TooFewTrustedNodes", message, next })
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    use super::{ReplicaVolumes, Settings, TrustedNodes, is_confined, problem};
    use crate::cluster::metadata::Topology;
    use crate::cluster::nodes::candidates;
    use crate::cluster::replicas::Step;
    use crate::cluster::replicas::tests::healthy;
    use crate::mock_api::MockApi;

    const LABEL: &str = "node-restriction.kubernetes.io/storage";

    fn settings() -> Settings {
        let trusted_nodes = TrustedNodes::parse(&format!("{LABEL}=true")).expect("a label");
        Settings { namespace: "storage".into(), trusted_nodes, ..Settings::default() }
    }

    /// Ready nodes. Those whose names begin with `t` are trusted.
    fn nodes(names: &[&str]) -> Vec<Node> {
        let node = |name: &&str| -> Node {
            let labels = json!({"kubernetes.io/hostname": name, LABEL: name.starts_with('t').to_string()});
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}, "status": status}))
                .expect("a node")
        };
        names.iter().map(node).collect()
    }

    #[test]
    fn the_status_says_what_keeps_the_metadata_from_trusted_nodes() {
        let reason = |all: &[&str], replicas: &[&str]| {
            let pvs = ReplicaVolumes::on_nodes(replicas);
            problem(&Cluster::default(), &nodes(all), &pvs, &settings()).map(|problem| problem.reason)
        };
        assert_eq!(reason(&["t1", "t2", "t3", "a"], &["t1", "t2", "t3"]), None);
        assert_eq!(reason(&["t1", "a"], &["t1"]), None, "two nodes have one replica anyway");
        assert_eq!(reason(&["t1", "t2", "t3", "a"], &["t1", "t2", "a"]), Some("UntrustedNode"));
        assert_eq!(reason(&["t1", "t2", "a"], &["t1", "t2", "a"]), Some("TooFewTrustedNodes"));
        assert_eq!(reason(&["t1", "a", "b"], &["t1"]), Some("TooFewTrustedNodes"));
    }

    #[test]
    fn a_single_replica_is_relocated_and_the_group_grows_only_on_trusted_nodes() {
        let (cluster, settings) = (Cluster::default(), settings());
        for (all, replicas, expected) in [
            (&["a", "b", "c"][..], &["a"][..], (1, false)),
            (&["a", "t1", "t2"], &["a"], (3, true)),
            (&["a", "t1", "t2", "t3"], &["a"], (3, false)),
            (&["a", "b", "t1"], &["t1"], (1, false)),
            (&["a", "b", "c", "t1"], &["a", "b", "c"], (3, false)),
        ] {
            let (nodes, mut pvs) = (nodes(all), ReplicaVolumes::on_nodes(replicas));
            let candidates = candidates(&cluster, &nodes, &settings);
            let mut topology = Topology { nodes: &nodes, hosts: &[], candidates: &candidates, pvs: &mut pvs };
            let wanted = topology.choose_count(&cluster, replicas.len(), &settings.trusted_nodes);
            assert_eq!((wanted, pvs.is_relocating), expected, "{replicas:?} of {all:?}");
        }
    }

    #[test]
    fn a_replica_leaves_an_untrusted_node_only_if_the_others_can_spare_it() {
        let next = |pods: usize, has_spare: bool, behind: u64| {
            let mut group = healthy(pods);
            group.has_spare = has_spare;
            group.replicas[pods - 1].behind = Some(behind);
            group.replicas.iter_mut().for_each(|replica| replica.is_misplaced = true);
            group.next()
        };
        assert_eq!(next(3, true, 0), Some(Step::Replace(0)));
        assert_eq!([next(1, true, 0), next(3, false, 0), next(3, true, 1 << 20)], [None, None, None]);
    }

    #[tokio::test]
    async fn the_pods_are_confined_once_all_replicas_have_moved_and_stay_so() {
        let (api, mut operator) = MockApi::start().await;
        operator.settings = settings();
        let (cluster, nodes) = (Cluster::new("hf", Default::default()), nodes(&["a", "t1"]));
        let confined = async |replicas: &[&str]| {
            let pvs = ReplicaVolumes::on_nodes(replicas);
            is_confined(&cluster, &nodes, &pvs, &operator).await.expect("an answer")
        };
        assert!(confined(&["t1"]).await);
        assert!(!confined(&["t1", "a"]).await && !confined(&["deleted"]).await);
        let template = json!({"spec": {"containers": [], "nodeSelector": {LABEL: "true"}}});
        let set = json!({"metadata": {}, "spec": {"selector": {}, "template": template}});
        api.reply("GET statefulsets/hf-metadata", set);
        assert!(confined(&["t1", "a"]).await);
    }
}
