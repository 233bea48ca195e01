//! Status messages about the metadata replicas: which are available, and what to do about the others.

use k8s_api::{Cluster, ClusterPhase, ReplicaStatus};

use crate::cluster::build;
use crate::cluster::metadata::requested_replicas;
use crate::cluster::nodes::NodeState;
use crate::cluster::observe::Waiting;
use crate::cluster::replicas::{Group, LAG_MAX, MemberState, Replica};
use crate::cluster::sets::Sets;
use crate::cluster::status::{Assessment, assessment};

const MANUAL: &str = "docs/troubleshooting.md#lost-metadata-quorum";

/// The replicas, for the status.
pub fn replicas(cluster: &Cluster, sets: &Sets) -> Vec<ReplicaStatus> {
    let size = sets.main.replicas.len().max(1);
    let one = |(ordinal, replica): (usize, &Replica)| ReplicaStatus {
        pod: format!("{}-{ordinal}", build::name(cluster, "metadata")),
        set: i64::try_from(ordinal / size).ok().filter(|set| *set > 0),
        node: replica.node.clone(),
        state: replica.state.as_str().to_owned(),
        // A small lag is normal.
        behind: replica
            .behind
            .filter(|behind| *behind > LAG_MAX)
            .and_then(|behind| i64::try_from(behind).ok()),
    };
    sets.servers().map(one).collect()
}

/// Available and desired replicas, such as `2/3`.
pub fn summary(sets: &Sets) -> Option<String> {
    let serving = sets
        .servers()
        .filter(|(_, replica)| matches!(replica.state, MemberState::Leads | MemberState::Follows));
    (sets.main.wanted > 0).then(|| format!("{}/{}", serving.count(), sets.wanted_pods()))
}

/// The node of the leader, or of the only replica.
pub fn leader(group: &Group) -> Option<String> {
    let leads = group.replicas.iter().find(|replica| replica.state == MemberState::Leads);
    leads.or(group.replicas.first().filter(|_| group.replicas.len() == 1))?.node.clone()
}

/// Formats names as `a, b and c`.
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

/// The words that limit a statement about file operations to the volumes of a further set.
fn scope(group: &Group) -> String {
    match group.first.checked_div(group.replicas.len()) {
        None | Some(0) => String::new(),
        Some(set) => format!(" in set {set}"),
    }
}

/// Reports a lost quorum: a majority of the replicas is on unavailable nodes.
pub fn lost(group: &Group) -> Option<Assessment> {
    let away = on_nodes(group.replicas.iter().filter(|replica| replica.host != NodeState::Ready));
    let is_lost = group.is_initialized && group.replicas.len() > 1 && away.len() * 2 > group.replicas.len();
    is_lost.then(|| {
        let scope = scope(group);
        let message = format!(
            "metadata quorum lost{scope}: {} of {} replicas are on unavailable nodes ({}); file operations{scope} \
             block until a majority is back",
            away.len(),
            group.replicas.len(),
            named(&away)
        );
        let next = format!("restart these nodes; if their data is permanently lost, see {MANUAL}");
        assessment(ClusterPhase::Degraded, "NoMajority", message, Some(next))
    })
}

/// Reports a replica that is unavailable or has no node, in a cluster that still has a leader.
pub fn degraded(group: &Group) -> Option<Assessment> {
    let is_away = |replica: &&Replica| replica.state == MemberState::Away && replica.host != NodeState::Ready;
    let away = on_nodes(group.replicas.iter().filter(is_away));
    if let Some(node) = away.first() {
        let voters = group.members.iter().filter(|member| member.state != MemberState::Learns).count();
        let spare = voters.saturating_sub(away.len() + voters / 2 + 1);
        let message = format!(
            "the metadata replica on {} is unavailable; {}{}",
            named(&away),
            if spare > 0 {
                "the metadata can tolerate one more failure"
            } else {
                "another failure will block file operations"
            },
            scope(group)
        );
        let next = match group.has_spare
            && !group.replicas.iter().filter(is_away).any(|one| one.lacks_spare_in_zone)
        {
            true => format!(
                "restart {node}; otherwise the replica moves to another node after 10 minutes, or \
                 immediately after `kubectl delete node {node}`"
            ),
            false => format!("restart {node}, or add a node and run `kubectl delete node {node}`"),
        };
        return Some(assessment(ClusterPhase::Degraded, "ReplicaAway", message, Some(next)));
    }
    let unplaced = group.replicas.iter().find(|replica| replica.node.is_none())?;
    let message = format!("no node is available for metadata replica {}", group.ordinal(unplaced));
    let next = "add a node or lower spec.metadata.replicas".to_owned();
    Some(assessment(ClusterPhase::Degraded, "TooFewNodes", message, Some(next)))
}

/// What the update of the replicas waits for.
pub fn update_waiting(group: &Group) -> Option<Waiting> {
    let by_hand =
        "or accept a pause of all file operations, and delete the outdated metadata pods one at a time";
    if group.is_update_held() {
        let why = "restarting another metadata replica would lose the quorum".to_owned();
        return Some(Waiting {
            why,
            next: Some(format!("bring back or replace the unavailable nodes, {by_hand}")),
        });
    }
    let replica = group.update()?.err()?;
    let state = match (replica.lag, replica.behind) {
        (Some(lag), _) => lag.to_string(),
        _ if replica.state == MemberState::Away => "not responding yet".to_owned(),
        (None, Some(behind)) if behind > LAG_MAX => format!("{behind} entries behind"),
        _ => "not ready yet".to_owned(),
    };
    let is_stuck = replica.lag.is_some_and(|lag| lag.is_stuck());
    let next = is_stuck.then(|| format!("follow `kubectl holdfast doctor --check replica-lag`, {by_hand}"));
    Some(Waiting { why: format!("metadata replica {} is {state}", group.ordinal(replica)), next })
}

/// The progress towards the desired number of replicas.
pub fn resizing(group: &Group) -> Option<Assessment> {
    let (pods, wanted) = (group.replicas.len(), group.wanted);
    let learns = group.replicas.iter().filter(|replica| replica.state == MemberState::Learns).count();
    (pods != wanted || learns > 0).then(|| {
        let voters = pods - learns;
        let mut message = format!("scaling the metadata service from {voters} to {wanted} voting replicas");
        let lag =
            |replica: &Replica| Some(format!("; replica {} is {}", group.ordinal(replica), replica.lag?));
        message.extend(group.replicas.iter().filter_map(lag));
        assessment(ClusterPhase::Updating, "Resizing", message, None)
    })
}

/// Reports that the spec requests more replicas than there are eligible nodes.
pub fn too_few_nodes(cluster: &Cluster, group: &Group) -> Option<Assessment> {
    let wanted = group.wanted;
    let asked = requested_replicas(cluster)
        .filter(|asked| usize::try_from(*asked).is_ok_and(|asked| asked > wanted))?;
    let message = format!(
        "spec.metadata.replicas is {asked}, but there are too few eligible nodes to give each \
         replica its own; metadata is on {}",
        named(&on_nodes(group.replicas.iter()))
    );
    let next = format!("add nodes, or set spec.metadata.replicas to {wanted}");
    Some(assessment(ClusterPhase::Degraded, "TooFewNodes", message, Some(next)))
}

/// The status message of a healthy cluster.
pub fn serving(sets: &Sets) -> String {
    let nodes = on_nodes(sets.main.replicas.iter());
    let tolerated = if nodes.len() < 5 { "one node failure" } else { "two node failures" };
    if !sets.further.is_empty() {
        let (count, size) = (1 + sets.further.len(), nodes.len());
        return format!(
            "serving; metadata is on {count} sets of {size} servers, and each tolerates {tolerated}"
        );
    }
    match nodes.len() {
        0 => "serving".to_owned(),
        1 => format!(
            "serving; metadata is only on {}, so file operations block while that node is down",
            nodes[0]
        ),
        _ => format!("serving; metadata is on {} and tolerates {tolerated}", named(&nodes)),
    }
}
