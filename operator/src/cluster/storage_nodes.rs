//! Tells the metadata leader which nodes exist, the zone of each, and what is about to happen to each storage node.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use status::access::AccessRequest;
use status::admin::{AdminAnswer, AdminRequest, NodeIntent, NodeReport, NodeState, NodeUpdate};

use crate::Operator;
use crate::cluster::departure::Departure;
use crate::cluster::node_list;
use crate::cluster::nodes::{self, ZONE};
use crate::metadata_client::{AdminError, MetadataClient};

/// The leader's view of the storage nodes.
#[derive(Clone, PartialEq, Default, Debug)]
pub enum Listing {
    /// The nodes that have disks.
    Nodes(Vec<NodeReport>),
    /// The leader refuses to list them, usually because an upgrade has not finished.
    Refused(String),
    /// No leader answers.
    #[default]
    Unavailable,
}

/// Updates the storage nodes and returns their new states. A node that is missing from `nodes` counts as deleted, once the
/// API server has confirmed that.
pub async fn sync(service: &MetadataClient, nodes: &[Node], operator: &Operator) -> Listing {
    let listing = match send(service, Vec::new()).await {
        Listing::Nodes(known) if !known.is_empty() => {
            let members = known.iter().filter(|node| node.state != NodeState::Removed);
            let names: Vec<&str> = members.map(|node| node.name.as_str()).collect();
            let nodes = match node_list::overlooked(nodes, &names, operator).await {
                Ok(overlooked) => [nodes, &overlooked].concat(),
                Err(error) => {
                    tracing::warn!(%error, "cannot confirm that a storage node was deleted; will retry");
                    return Listing::Unavailable;
                }
            };
            send(service, updates(&known, &nodes, operator.settings.drain_protection)).await
        }
        listing => listing,
    };
    // Afterwards, because the agent of a deleted node stays a member only if its drain has begun.
    if let Listing::Nodes(_) = listing {
        let nodes = nodes.iter().map(ResourceExt::name_any).collect();
        if let Err(error) = service.admin(AdminRequest::Access(AccessRequest::Sync { nodes })).await {
            tracing::warn!(%error, "cannot report the list of nodes to the metadata service; will retry");
        }
    }
    listing
}

async fn send(service: &MetadataClient, nodes: Vec<NodeUpdate>) -> Listing {
    match service.admin(AdminRequest::UpdateNodes { nodes }).await {
        Ok(AdminAnswer::Nodes { nodes }) => Listing::Nodes(nodes),
        Err(AdminError::Refused(why)) => Listing::Refused(why),
        Ok(_) | Err(AdminError::Unavailable(_)) => Listing::Unavailable,
    }
}

fn updates(known: &[NodeReport], nodes: &[Node], reports_drains: bool) -> Vec<NodeUpdate> {
    // The operator itself runs on a node, so an empty list cannot be right.
    if nodes.is_empty() {
        return Vec::new();
    }
    let update = |report: &NodeReport| {
        let node = nodes.iter().find(|node| node.metadata.name.as_ref() == Some(&report.name));
        let intent = match node {
            // Its agent still runs. It stops soon, unless the node has joined since the list was read.
            None if report.online => Some(NodeIntent::Drain),
            None => Some(NodeIntent::Remove),
            // An administrator has given it up.
            Some(node)
                if report.state == NodeState::Removed && !report.online && !nodes::is_node_ready(node) =>
            {
                None
            }
            Some(node) if reports_drains && Departure::of(node).is_leaving() => Some(NodeIntent::Drain),
            Some(_) => Some(NodeIntent::Stay),
        };
        // Without the label, a zone that was set by other means stays.
        let zone = node.and_then(|node| node.labels().get(ZONE)).cloned();
        NodeUpdate { name: report.name.clone(), zone, intent }
    };
    // Reads on a node without disks prefer the copies in its zone. A leader of release 0.2 ignores these nodes.
    let with_disks: BTreeSet<&str> = known.iter().map(|report| report.name.as_str()).collect();
    let client = |node: &Node| {
        let (name, zone) = (node.name_any(), node.labels().get(ZONE)?);
        (!with_disks.contains(name.as_str())).then(|| NodeUpdate {
            name,
            zone: Some(zone.clone()),
            intent: None,
        })
    };
    known.iter().map(update).chain(nodes.iter().filter_map(client)).collect()
}

#[cfg(test)]
pub mod tests {
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;
    use status::admin::NodeIntent::{Drain, Remove, Stay};
    use status::admin::{NodeReport, NodeState};
    use uuid::Uuid;

    use super::updates;

    /// A working node with data on one disk, whose ID is the first byte of its name.
    pub fn report(name: &str, state: NodeState) -> NodeReport {
        NodeReport {
            name: name.into(),
            zone: String::new(),
            state,
            online: true,
            disks: vec![Uuid::from_u128(name.as_bytes()[0].into())],
            has_data: true,
            has_only_copy: false,
            message: None,
        }
    }

    #[test]
    fn intents_follow_the_node_objects() {
        let node = |name: &str, is_cordoned: bool| -> Node {
            serde_json::from_value(json!({
                "metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": "z"}},
                "spec": {"unschedulable": is_cordoned},
            }))
            .expect("a node")
        };
        let nodes = [node("uncordoned", false), node("cordoned", true), node("given-up", false)];
        let known = [
            report("uncordoned", NodeState::Drained),
            report("cordoned", NodeState::Active),
            NodeReport { online: false, ..report("given-up", NodeState::Removed) },
            NodeReport { online: false, ..report("deleted", NodeState::Drained) },
            report("deleted-but-running", NodeState::Active),
        ];
        let intents = |reports_drains| -> Vec<_> {
            updates(&known, &nodes, reports_drains).into_iter().map(|update| update.intent).collect()
        };
        assert_eq!(intents(true), [Some(Stay), Some(Drain), None, Some(Remove), Some(Drain)]);
        assert_eq!(intents(false)[..2], [Some(Stay), Some(Stay)]);
        let all = updates(&known, &nodes, true);
        assert_eq!((all[0].zone.as_deref(), all[3].zone.as_deref()), (Some("z"), None));
        assert_eq!(updates(&known, &[], true), []);
        let without_disks =
            super::NodeUpdate { name: "cordoned".into(), zone: Some("z".into()), intent: None };
        assert_eq!(updates(&known[..1], &nodes[..2], true)[1..], [without_disks]);
    }
}
