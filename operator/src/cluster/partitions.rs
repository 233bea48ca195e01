//! Metadata partitions: applies `spec.metadata.partitions`, and keeps changes of the replicas safe for all partitions.

use k8s_api::{Cluster, ClusterPhase};
use status::admin::AdminRequest;
use status::partitions::{PartitionReport, PartitionState, PartitionsReport};
use status::{ReplicaReport, UpState};

use crate::cluster::replicas::{Group, Replica};
use crate::cluster::report::Report;
use crate::cluster::status::{Assessment, Blocked, assessment};
use crate::metadata_client::MetadataClient;

/// The partitions, if there is more than one.
pub fn listed(report: &Report) -> Option<&PartitionsReport> {
    report.metadata.as_ref()?.partitions.as_ref()
}

/// The number of partitions in use.
pub fn count(report: &Report) -> u8 {
    listed(report).map_or(1, |all| all.count)
}

/// The number of partitions that the leader has agreed to.
fn accepted(report: &Report) -> u8 {
    listed(report).map_or(1, |all| all.wanted)
}

/// The number in the spec. Without one, the partitions are left to `holdfast metadata partitions`.
fn requested(cluster: &Cluster) -> Option<u8> {
    u8::try_from(cluster.spec.metadata.as_ref()?.partitions?).ok()
}

/// The partitions besides partition 0 that can have volumes.
fn others_in_use(report: &Report) -> impl Iterator<Item = &PartitionReport> {
    let in_use = 1..count(report);
    listed(report).into_iter().flat_map(|all| &all.partitions).filter(move |one| in_use.contains(&one.number))
}

/// Asks the leader for the number of partitions in the spec. Returns a problem if the spec cannot be applied.
pub async fn sync(
    cluster: &Cluster,
    report: &Report,
    group: &Group,
    is_rolled_out: bool,
    service: &MetadataClient,
) -> Option<Blocked> {
    let count = match to_request(cluster, report, group, is_rolled_out) {
        Ok(count) => count?,
        Err(problem) => return Some(problem),
    };
    let Err(why) = service.admin(AdminRequest::Partitions { count: Some(count) }).await else {
        tracing::info!(count, "changed the requested number of metadata partitions");
        return None;
    };
    Some(Blocked {
        reason: "PartitionsRefused",
        message: format!("cannot apply spec.metadata.partitions: {why}"),
        next: "resolve the problem in the message; the operator keeps trying".to_owned(),
    })
}

/// The number of partitions to request now, if any.
fn to_request(
    cluster: &Cluster,
    report: &Report,
    group: &Group,
    is_rolled_out: bool,
) -> Result<Option<u8>, Blocked> {
    let (Some(requested), accepted) = (requested(cluster), accepted(report)) else { return Ok(None) };
    let in_use = count(report);
    if requested < in_use {
        return Err(Blocked {
            reason: "PartitionsCannotShrink",
            message: format!(
                "spec.metadata.partitions is {requested}, but {in_use} metadata partitions are in use, and a \
                 partition in use cannot be removed"
            ),
            next: format!("set spec.metadata.partitions to {in_use} or more"),
        });
    }
    // A withdrawal does not wait for healthy replicas: the request may be what keeps them unhealthy.
    if requested < accepted {
        return Ok(Some(requested));
    }
    let is_healthy = (report.state == UpState::Ready || report.lacks_only_single_copies())
        && group.replicas.len() == group.wanted
        && group.replicas.iter().all(Replica::is_dependable);
    Ok((requested > accepted && is_healthy && is_rolled_out).then_some(requested))
}

/// The partitions in use that have no leader.
fn leaderless(report: &Report) -> impl Iterator<Item = &PartitionReport> {
    others_in_use(report).filter(|one| one.state != PartitionState::Serving)
}

/// Whether a partition is on a set of servers, or is moving there.
pub fn is_on(partition: &PartitionReport, set: usize) -> bool {
    usize::from(partition.set) == set || partition.target.map(usize::from) == Some(set)
}

/// Whether a partition of this set has no leader. It may then need the data of every replica.
pub fn lack_a_leader(report: &Report, set: usize) -> bool {
    leaderless(report).any(|one| is_on(one, set))
}

/// Whether a replica that has left partition 0 is still a member of another partition.
pub fn have_former_members(report: &Report) -> bool {
    let Some(metadata) = &report.metadata else { return false };
    let is_member = |one: &ReplicaReport| {
        metadata.replicas.iter().any(|member| member.id == one.id || member.address == one.address)
    };
    let all = metadata.partitions.iter().flat_map(|all| &all.partitions);
    !all.flat_map(|partition| &partition.replicas).all(is_member)
}

/// Reports a partition without a leader.
pub fn unavailable(report: &Report) -> Option<Assessment> {
    let PartitionReport { number, problem, .. } = leaderless(report).next()?;
    let message = format!(
        "metadata partition {number} has no leader; file operations on its volumes block until it has one"
    );
    let next = problem.clone().unwrap_or_else(|| "run `kubectl holdfast metadata partitions`".to_owned());
    Some(assessment(ClusterPhase::Degraded, "PartitionAway", message, Some(next)))
}

/// The progress towards the desired number of partitions.
pub fn growing(cluster: &Cluster, report: &Report) -> Option<Assessment> {
    let (count, wanted) = (count(report), accepted(report).max(requested(cluster).unwrap_or(1)));
    (count < wanted).then(|| {
        let message = format!("adding metadata partitions: {count} of {wanted} are in use");
        let mut all = listed(report).into_iter().flat_map(|all| &all.partitions);
        assessment(
            ClusterPhase::Updating,
            "AddingPartitions",
            message,
            all.find_map(|one| one.problem.clone()),
        )
    })
}

#[cfg(test)]
pub mod tests {
    use k8s_api::{Cluster, Metadata};
    use serde_json::{Value, json};

    use super::{have_former_members, lack_a_leader, to_request};
    use crate::cluster::nodes::NodeState;
    use crate::cluster::replicas::Group;
    use crate::cluster::replicas::tests::{healthy, lose};
    use crate::cluster::report::Report;

    fn replica(id: &str, state: &str, behind: u64) -> Value {
        json!({"id": id, "address": format!("{id}:1"), "state": state, "behind": behind})
    }

    /// A report about the replicas `a` and `b`. Partition 1 has these `replicas`, and no leader if there are none.
    pub fn report(count: u8, wanted: u8, replicas: &[Value]) -> Report {
        let state = if replicas.is_empty() { "unavailable" } else { "serving" };
        let second = json!({"number": 1, "state": state, "volumes": 0, "applied": 9, "replicas": replicas});
        let partitions =
            (wanted > 1).then(|| json!({"count": count, "wanted": wanted, "partitions": [second]}));
        let metadata = json!({"replicas": [replica("a", "leads", 0), replica("b", "follows", 3)], "partitions": partitions});
        serde_json::from_value(json!({"version": "1", "state": "ready", "metadata": metadata}))
            .expect("a report")
    }

    fn request(
        spec: Option<i64>,
        accepted: u8,
        group: &Group,
        is_rolled_out: bool,
    ) -> Result<Option<u8>, &'static str> {
        let mut cluster = Cluster::default();
        cluster.spec.metadata = Some(Metadata { partitions: spec, ..Metadata::default() });
        to_request(&cluster, &report(1, accepted, &[]), group, is_rolled_out)
            .map_err(|problem| problem.reason)
    }

    #[test]
    fn the_number_in_the_spec_is_requested_once() {
        for (spec, accepted, expected) in [
            (None, 1, Ok(None)),
            (None, 4, Ok(None)),
            (Some(1), 1, Ok(None)),
            (Some(4), 1, Ok(Some(4))),
            (Some(4), 2, Ok(Some(4))),
            (Some(4), 4, Ok(None)),
            (Some(2), 4, Ok(Some(2))),
            (Some(1), 4, Ok(Some(1))),
        ] {
            assert_eq!(request(spec, accepted, &healthy(3), true), expected, "from {accepted} to {spec:?}");
        }
    }

    #[test]
    fn a_request_can_be_withdrawn_down_to_the_partitions_in_use_at_any_time() {
        let mut group = healthy(3);
        lose(&mut group, 2, NodeState::NotReady(5));
        let lower = |spec| {
            let mut cluster = Cluster::default();
            cluster.spec.metadata = Some(Metadata { partitions: Some(spec), ..Metadata::default() });
            to_request(&cluster, &report(2, 8, &[]), &group, false).map_err(|problem| problem.next)
        };
        assert_eq!(lower(2), Ok(Some(2)));
        assert_eq!(lower(1), Err("set spec.metadata.partitions to 2 or more".to_owned()));
    }

    #[test]
    fn partitions_wait_for_an_upgrade_and_for_all_replicas() {
        assert_eq!(request(Some(4), 1, &healthy(3), false), Ok(None));
        assert_eq!(request(Some(4), 1, &Group { wanted: 3, ..healthy(1) }, true), Ok(None));
        let mut group = healthy(3);
        lose(&mut group, 2, NodeState::NotReady(5));
        assert_eq!(request(Some(4), 1, &group, true), Ok(None));
    }

    #[test]
    fn missing_leaders_and_former_members_are_noticed() {
        let of = |report: Report| (lack_a_leader(&report, 0), have_former_members(&report));
        assert_eq!(of(report(1, 1, &[])), (false, false));
        assert_eq!(of(report(1, 2, &[])), (false, false));
        assert_eq!(of(report(2, 2, &[])), (true, false));
        assert_eq!(of(report(2, 2, &[replica("a", "leads", 0)])), (false, false));
        assert_eq!(of(report(2, 2, &[replica("a", "leads", 0), replica("c", "follows", 0)])), (false, true));
    }
}
