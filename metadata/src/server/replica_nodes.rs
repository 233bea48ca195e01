//! The node of each metadata replica. A leader hears it from the replica, and records it: if the leader's own node is turned off,
//! its successor must still know that the missing replica and the missing disks are one event.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use daemon::stats;
use remote::Nodes;
use status::ReplicaReport;

use super::MetadataPages;
use crate::backend::replicas;

/// The key of the record.
const REPLICA_NODES: &str = "replica-nodes";

/// The names of nodes, by the IDs of their replicas.
type ReplicaNodes = BTreeMap<String, String>;

fn recorded(nodes: &Nodes) -> ReplicaNodes {
    nodes.driver().record(REPLICA_NODES).unwrap_or_default()
}

/// Adds the node of each replica. One that does not report keeps its recorded node.
pub(super) fn named(replicas: Vec<ReplicaReport>, nodes: &Nodes) -> Vec<ReplicaReport> {
    let heard = nodes.members().all().into_iter().filter(|member| !member.silent);
    let mut known = recorded(nodes);
    known.extend(heard.filter_map(|member| Some((member.stats?.replica?, member.node))));
    replicas.into_iter().map(|replica| ReplicaReport { node: known.remove(&replica.id), ..replica }).collect()
}

/// Keeps the record current while this replica leads. It ends with the process.
pub(super) async fn keep_recording(pages: Weak<MetadataPages>) {
    while let Some(pages) = pages.upgrade() {
        let nodes = pages.leading.read().await.as_ref().map(|leading| Arc::clone(&leading.nodes));
        let all = replicas::all(&pages.replica);
        drop(pages);
        // A single replica has no successor.
        if let Some(nodes) = nodes.filter(|_| all.len() > 1) {
            record(all, &nodes).await;
        }
        clock::sleep_aligned(stats::INTERVAL).await;
    }
}

async fn record(replicas: Vec<ReplicaReport>, nodes: &Nodes) {
    let before = recorded(nodes);
    // Replicas rarely move, and copying the reports of all processes is not free.
    if replicas.len() == before.len() && replicas.iter().all(|replica| is_recorded(replica, &before)) {
        return;
    }
    let named = named(replicas, nodes).into_iter();
    let now: ReplicaNodes = named.filter_map(|replica| Some((replica.id, replica.node?))).collect();
    if now != before
        && let Err(error) = nodes.driver().put_record(REPLICA_NODES, &now).await
    {
        tracing::debug!(%error, "cannot record the nodes of the metadata replicas; will retry");
    }
}

/// Whether the record has the replica, on the node that the report of its disk names.
fn is_recorded(replica: &ReplicaReport, recorded: &ReplicaNodes) -> bool {
    let reported = replica.disk.as_ref().and_then(|disk| disk.node.as_ref());
    recorded.get(&replica.id).is_some_and(|node| reported.is_none_or(|reported| reported == node))
}
