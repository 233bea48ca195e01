use status::lag::{LagState, ReplicaLag};

use super::{Group, Member, MemberState, PodState, Replica, Step, wanted};
use crate::cluster::nodes::NodeState;

/// A group whose members are all whole; the first one leads.
pub fn healthy(pods: usize) -> Group {
    let state = |number| if number == 0 { MemberState::Leads } else { MemberState::Follows };
    let pod = PodState { is_ready: true, is_running: true, is_updated: true, ..PodState::default() };
    let replica = |number| Replica {
        number,
        node: Some(format!("node-{number}")),
        pod: Some(pod.clone()),
        state: state(number),
        behind: Some(0),
        ..Replica::default()
    };
    let member = |number: usize| Member {
        id: format!("id-{number}"),
        number: Some(number),
        state: state(number),
        behind: Some(0),
        lag: None,
    };
    Group {
        first: 0,
        replicas: (0..pods).map(replica).collect(),
        members: (0..pods).map(member).collect(),
        wanted: pods,
        is_initialized: true,
        has_spare: true,
        has_other_node: true,
        is_relocating: false,
        clients_find_leader: true,
        has_leaderless_partition: false,
        has_former_members: false,
    }
}

/// Takes a replica's node away, as the leader and Kubernetes see it.
pub fn lose(group: &mut Group, number: usize, host: NodeState) {
    let replica = &mut group.replicas[number];
    (replica.host, replica.state) = (host, MemberState::Away);
    if let Some(pod) = &mut replica.pod {
        (pod.is_ready, pod.is_node_unready) = (false, true);
    }
    group.members[number].state = MemberState::Away;
}

#[test]
fn there_are_three_where_three_nodes_can_have_them_and_never_an_even_number() {
    for (asked, there, room, expected) in [
        (None, 0, 0, 1),
        (None, 0, 1, 1),
        (None, 0, 2, 1),
        (None, 0, 3, 3),
        (None, 0, 9, 3),
        (None, 1, 2, 1),
        (None, 1, 3, 3),
        // A node was drained while it grew, or was deleted.
        (None, 2, 2, 3),
        (None, 3, 2, 3),
        (Some(1), 0, 3, 1),
        (Some(1), 3, 3, 1),
        (Some(3), 5, 5, 3),
        (Some(5), 3, 4, 3),
        (Some(5), 3, 5, 5),
    ] {
        assert_eq!(wanted(asked, there, room), expected, "{asked:?}, {there} there, room for {room}");
    }
}

#[test]
fn a_group_that_is_whole_is_left_alone() {
    for pods in [1, 3, 5] {
        assert_eq!(healthy(pods).next(), None);
    }
}

#[test]
fn a_lost_replica_is_replaced_only_while_the_others_are_a_majority() {
    let with = |change: &dyn Fn(&mut Group)| {
        let mut group = healthy(3);
        lose(&mut group, 1, NodeState::NotReady(600));
        change(&mut group);
        group.next()
    };
    assert_eq!(with(&|_| ()), Some(Step::Replace(1)));
    assert_eq!(with(&|group| group.replicas[1].host = NodeState::NotReady(599)), None);
    assert_eq!(with(&|group| group.replicas[1].host = NodeState::Deleted), Some(Step::Replace(1)));
    assert_eq!(with(&|group| group.has_spare = false), None);
    assert_eq!(with(&|group| lose(group, 2, NodeState::NotReady(9))), None);
    // No leader says anything.
    assert_eq!(with(&|group| group.members.clear()), None);
    // Only Kubernetes does not see it: its group does.
    let is_heard = |group: &mut Group| group.replicas[1].state = MemberState::Follows;
    assert_eq!(with(&is_heard), None);
    // Alone it has the only data.
    let mut alone = healthy(1);
    lose(&mut alone, 0, NodeState::Deleted);
    assert_eq!(alone.next(), None);
}

#[test]
fn a_deleted_volume_replaces_its_replica_and_then_ends_the_pod_that_uses_it() {
    let mut group = healthy(3);
    group.replicas[0].is_volume_deleted = true;
    assert_eq!(group.next(), Some(Step::Replace(0)));
    (group.replicas[0].is_volume_deleted, group.replicas[0].has_old_claim) = (false, true);
    assert_eq!(group.next(), Some(Step::Recreate(0)));
    let pod = group.replicas[0].pod.as_mut().expect("a pod");
    pod.is_terminating = true;
    assert_eq!(group.next(), None);
    group.replicas[0].pod.as_mut().expect("a pod").is_node_unready = true;
    assert_eq!(group.next(), Some(Step::Recreate(0)));
}

#[test]
fn followers_are_updated_before_the_leader_and_each_only_while_the_others_are_whole() {
    let mut group = healthy(3);
    let set = |group: &mut Group, number: usize, change: fn(&mut PodState)| {
        change(group.replicas[number].pod.as_mut().expect("a pod"));
    };
    (0..3).for_each(|number| set(&mut group, number, |pod| pod.is_updated = false));
    assert_eq!(group.next(), Some(Step::Recreate(1)));
    set(&mut group, 1, |pod| pod.is_updated = true);
    group.replicas[1].behind = Some(2_000);
    assert_eq!(group.next(), None);
    group.replicas[1].behind = Some(3);
    assert_eq!(group.next(), Some(Step::Recreate(2)));
    set(&mut group, 2, |pod| pod.is_updated = true);
    assert_eq!(group.next(), Some(Step::Recreate(0)));
    // A container that cannot start holds nothing up.
    set(&mut group, 2, |pod| *pod = PodState::default());
    assert_eq!(group.next(), Some(Step::Recreate(2)));
}

#[test]
fn an_update_passes_a_dead_node_only_if_a_quorum_remains() {
    for (pods, dead, next) in [(3, 1, None), (5, 1, Some(Step::Recreate(1))), (5, 2, None)] {
        let mut group = healthy(pods);
        group.replicas.iter_mut().for_each(|replica| replica.pod.as_mut().expect("a pod").is_updated = false);
        (pods - dead..pods).for_each(|number| lose(&mut group, number, NodeState::NotReady(9)));
        assert_eq!((group.is_update_held(), group.next()), (next.is_none(), next), "{dead} of {pods}");
    }
}

#[test]
fn it_grows_by_one_replica_at_a_time_once_all_callers_look_for_the_leader() {
    let mut group = healthy(1);
    group.wanted = 3;
    assert_eq!(Group { clients_find_leader: false, ..group.clone() }.next(), None);
    assert_eq!(group.next(), Some(Step::Grow));
    let mut learner = healthy(2).replicas.remove(1);
    (learner.state, learner.behind) = (MemberState::Learns, Some(50_000));
    group.replicas.push(learner);
    assert_eq!(group.next(), None);
    group.replicas[1].behind = Some(10);
    assert_eq!(group.next(), Some(Step::Grow));
}

#[test]
fn members_leave_before_their_pods() {
    let mut group = healthy(5);
    group.wanted = 3;
    assert_eq!(group.next(), Some(Step::Leave(vec!["id-3".into(), "id-4".into()])));
    lose(&mut group, 2, NodeState::NotReady(9));
    assert_eq!(group.next(), None);
    let mut group = healthy(5);
    (group.wanted, group.members) = (3, healthy(3).members);
    assert_eq!(group.next(), Some(Step::Shrink(3)));
    assert_eq!(Group { has_former_members: true, ..group.clone() }.next(), None);
    assert_eq!(Group { has_leaderless_partition: true, ..group }.next(), None);
}

#[test]
fn no_replica_is_replaced_while_a_partition_has_no_leader() {
    let mut group = healthy(3);
    lose(&mut group, 2, NodeState::Deleted);
    assert_eq!(group.next(), Some(Step::Replace(2)));
    assert_eq!(Group { has_leaderless_partition: true, ..group }.next(), None);
}

#[test]
fn while_a_replica_lacks_a_partition_only_that_replica_is_replaced() {
    let mut group = healthy(3);
    (group.members[1].behind, group.replicas[1].behind) = (None, None);
    group.replicas[0].is_volume_deleted = true;
    assert_eq!(group.next(), None);
    group.replicas[1].is_volume_deleted = true;
    assert_eq!(group.next(), Some(Step::Replace(1)));
}

#[test]
fn before_there_are_metadata_a_replica_just_moves() {
    let mut group = Group { is_initialized: false, members: Vec::new(), ..healthy(3) };
    assert_eq!(group.next(), None);
    group.replicas[2].host = NodeState::NotReady(5);
    assert_eq!(group.next(), Some(Step::Replace(2)));
}

#[test]
fn volumes_that_are_deleted_at_once_are_replaced_one_after_the_other() {
    let mut group = healthy(3);
    group.replicas[1].is_volume_deleted = true;
    group.replicas[2].is_volume_deleted = true;
    assert_eq!(group.next(), Some(Step::Replace(1)));
    (group.replicas[1].is_volume_deleted, group.replicas[1].has_old_claim) = (false, true);
    assert_eq!(group.next(), Some(Step::Recreate(1)));
    if let Some(pod) = &mut group.replicas[1].pod {
        (pod.is_ready, pod.is_terminating) = (false, true);
    }
    assert_eq!(group.next(), None, "its pod ends");
    // The next pod has the new claim, and no data yet.
    group.replicas[1].has_old_claim = false;
    assert_eq!(group.next(), None, "the leader heard the old pod a moment ago");
}

#[test]
fn an_update_spares_a_pod_whose_kubelet_is_silent_and_begins_with_one_that_is_not_whole() {
    let mut group = healthy(1);
    if let Some(pod) = &mut group.replicas[0].pod {
        (pod.is_updated, pod.is_node_unready) = (false, true);
    }
    assert_eq!(group.next(), None);
    let mut group = healthy(3);
    group
        .replicas
        .iter_mut()
        .filter_map(|replica| replica.pod.as_mut())
        .for_each(|pod| pod.is_updated = false);
    group.replicas[2].state = MemberState::Away;
    assert_eq!(group.next(), Some(Step::Recreate(2)));
}

fn outdated(pods: usize) -> Group {
    let mut group = healthy(pods);
    group.replicas.iter_mut().flat_map(|replica| &mut replica.pod).for_each(|pod| pod.is_updated = false);
    group
}

#[test]
fn an_update_waits_for_a_replica_that_is_behind_unless_it_is_stuck_and_a_quorum_remains() {
    for (pods, state, next) in
        [(5, LagState::Receiving, Err(1)), (5, LagState::Stalled, Ok(2)), (3, LagState::Stalled, Err(1))]
    {
        let mut group = outdated(pods);
        group.replicas[1] = healthy(pods).replicas.remove(1);
        group.replicas[1].lag = Some(ReplicaLag { state, seconds: 3_600, transfers: 1 });
        let update = group.update().expect("an update").map_err(|replica| replica.number);
        assert_eq!((update, group.next()), (next, next.ok().map(Step::Recreate)), "{state} among {pods}");
    }
}

#[test]
fn replicas_that_run_a_broken_image_are_rolled_back_without_waiting_for_each_other() {
    let next = |pods, has_leader: bool, seconds| {
        let mut group = outdated(pods);
        for number in [1, 2] {
            lose(&mut group, number, NodeState::Ready);
            group.replicas[number].pod =
                Some(PodState { is_running: true, unready_seconds: seconds, ..PodState::default() });
            group.replicas[number].silent_seconds = seconds;
        }
        group.members.retain(|_| has_leader);
        group.next()
    };
    for (pods, has_leader) in [(3, false), (5, true)] {
        assert_eq!([59, 60].map(|seconds| next(pods, has_leader, seconds)), [None, Some(Step::Recreate(1))]);
    }
}

#[test]
fn a_replica_that_has_received_rows_for_an_hour_is_not_replaced_for_a_missed_heartbeat() {
    let next = |silent_seconds| {
        let mut group = healthy(3);
        lose(&mut group, 1, NodeState::Ready);
        let pod =
            PodState { is_running: true, is_updated: true, unready_seconds: 3_600, ..PodState::default() };
        (group.replicas[1].pod, group.replicas[1].silent_seconds) = (Some(pod), silent_seconds);
        group.next()
    };
    assert_eq!([3, 600].map(next), [None, Some(Step::Replace(1))]);
}
