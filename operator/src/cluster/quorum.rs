//! What the status says of the metadata's replicas: which serve, which are away, and what to do about it.

use k8s_api::{Cluster, ClusterPhase, ReplicaStatus};

use crate::cluster::build;
use crate::cluster::metadata::requested_replicas;
use crate::cluster::nodes::NodeState;
use crate::cluster::replicas::{Group, LAG_MAX, MemberState, Replica};
use crate::cluster::status::{Assessment, assessment};

const MANUAL: &str = "docs/KUBERNETES.md, \"When a majority of the metadata is lost\"";

/// The replicas, for the status.
pub fn replicas(cluster: &Cluster, group: &Group) -> Vec<ReplicaStatus> {
    let one = |replica: &Replica| ReplicaStatus {
        pod: format!("{}-{}", build::name(cluster, "metadata"), replica.number),
        node: replica.node.clone(),
        state: replica.state.as_str().to_owned(),
        // A few entries are always on their way.
        behind: replica
            .behind
            .filter(|behind| *behind > LAG_MAX)
            .and_then(|behind| i64::try_from(behind).ok()),
    };
    group.replicas.iter().map(one).collect()
}

/// Replicas that serve, of the desired number.
pub fn summary(group: &Group) -> Option<String> {
    let serving = group
        .replicas
        .iter()
        .filter(|replica| matches!(replica.state, MemberState::Leads | MemberState::Follows));
    (group.wanted > 0).then(|| format!("{}/{}", serving.count(), group.wanted))
}

/// The node of the leader, or of the only replica.
pub fn leader(group: &Group) -> Option<String> {
    let leads = group.replicas.iter().find(|replica| replica.state == MemberState::Leads);
    leads.or(group.replicas.first().filter(|_| group.replicas.len() == 1))?.node.clone()
}

/// Names with commas and an "and".
fn named(names: &[String]) -> String {
    match names {
        [] => "no node".to_owned(),
        [one] => one.clone(),
        [all @ .., last] => format!("{} and {last}", all.join(", ")),
    }
}

fn on_nodes<'a>(replicas: impl Iterator<Item = &'a Replica>) -> Vec<String> {
    replicas.filter_map(|replica| replica.node.clone()).collect()
}

/// Why no replica leads, if so many nodes are away that none can.
pub fn lost(group: &Group) -> Option<Assessment> {
    let away = on_nodes(group.replicas.iter().filter(|replica| replica.host != NodeState::Ready));
    let is_lost = group.is_initialized && group.replicas.len() > 1 && away.len() * 2 > group.replicas.len();
    is_lost.then(|| {
        let message = format!(
            "{} of {} replicas of the metadata are on nodes that are away ({}): files wait until a majority is back",
            away.len(),
            group.replicas.len(),
            named(&away)
        );
        let next = format!("start these nodes again; if their data are lost for good: {MANUAL}");
        assessment(ClusterPhase::Degraded, "NoMajority", message, Some(next))
    })
}

/// What a cluster with a leader lacks: a replica is away, or has no node.
pub fn degraded(group: &Group) -> Option<Assessment> {
    let is_away = |replica: &&Replica| replica.state == MemberState::Away && replica.host != NodeState::Ready;
    let away = on_nodes(group.replicas.iter().filter(is_away));
    if let Some(node) = away.first() {
        let voters = group.members.iter().filter(|member| member.state != MemberState::Learns).count();
        let spare = voters.saturating_sub(away.len() + voters / 2 + 1);
        let message = format!(
            "the replica of the metadata on {} is away: {}",
            named(&away),
            if spare > 0 { "one more may go" } else { "if another one goes, files wait" }
        );
        let next = match group.has_spare {
            true => format!(
                "start {node} again. After 10 minutes another node gets the replica; after `kubectl delete node {node}` at once"
            ),
            false => format!("start {node} again; or add a node, and `kubectl delete node {node}`"),
        };
        return Some(assessment(ClusterPhase::Degraded, "ReplicaAway", message, Some(next)));
    }
    let unplaced = group.replicas.iter().find(|replica| replica.node.is_none())?;
    let message = format!("no node is free for replica {} of the metadata", unplaced.number);
    let next = "add a node, or set spec.metadata.replicas to a smaller number".to_owned();
    Some(assessment(ClusterPhase::Degraded, "TooFewNodes", message, Some(next)))
}

/// The progress towards the desired number of replicas.
pub fn resizing(group: &Group) -> Option<Assessment> {
    let (pods, wanted) = (group.replicas.len(), group.wanted);
    let learns = group.replicas.iter().filter(|replica| replica.state == MemberState::Learns).count();
    (pods != wanted || learns > 0).then(|| {
        let voters = pods - learns;
        let message = format!("replicas of the metadata: {voters} have a vote, and {wanted} will");
        assessment(ClusterPhase::Updating, "Resizing", message, None)
    })
}

/// More replicas are asked for than there are nodes.
pub fn too_few_nodes(cluster: &Cluster, group: &Group) -> Option<Assessment> {
    let wanted = group.wanted;
    let asked = requested_replicas(cluster)
        .filter(|asked| usize::try_from(*asked).is_ok_and(|asked| asked > wanted))?;
    let message = format!(
        "spec.metadata.replicas asks for {asked}, each on a node of its own, and there are too few nodes that can have one: the \
         metadata are on {}",
        named(&on_nodes(group.replicas.iter()))
    );
    let next = format!("add nodes, or set spec.metadata.replicas to {wanted}");
    Some(assessment(ClusterPhase::Degraded, "TooFewNodes", message, Some(next)))
}

/// The state of a cluster that lacks nothing.
pub fn serving(group: &Group) -> String {
    let nodes = on_nodes(group.replicas.iter());
    match nodes.len() {
        0 => "serving".to_owned(),
        1 => format!("serving; the metadata are on {} alone: while it is away, files wait", nodes[0]),
        count => {
            let may_go = if count < 5 { "any one of them" } else { "any two of them" };
            format!("serving; the metadata are on {}: {may_go} may be away", named(&nodes))
        }
    }
}
