//! The health of each node, and whether it can be turned off now.

use std::collections::{BTreeMap, BTreeSet};

use status::admin::{NodeReport, NodeState};
use status::members::Member;
use status::overview::{Claim, Health, Node};
use status::partitions::{PartitionReport, PartitionState};
use status::problem::{self, Code, Problem};
use status::servers::ServerReport;
use status::{DiskReport, DiskState, ReplicaReport, ReplicaState, Report};
use types::VolumeOptions;
use uuid::Uuid;

use super::{Copies, Survey, partitions, servers, verdict};

/// Every node that has a process, a disk or a mount.
pub(super) fn all(report: &Report, members: &[Member], groups: &[Copies], claims: &[Claim]) -> Vec<Node> {
    let storage = report.placement.as_ref().map_or(&[][..], |placement| &placement.nodes);
    let replicas = report.metadata.as_ref().map_or(&[][..], |metadata| &metadata.replicas);
    let mounting: BTreeSet<&String> =
        claims.iter().flat_map(|claim| &claim.mounts).map(|mount| &mount.node).collect();
    let mut names = mounting.clone();
    names.extend(members.iter().map(|member| &member.node).chain(storage.iter().map(|node| &node.name)));
    names.extend(report.disks.iter().flat_map(|disk| &disk.node));
    names.extend(replicas.iter().flat_map(|replica| &replica.node));
    // A gateway that has closed its sessions was stopped on purpose.
    names.retain(|name| !name.ends_with(identity::GATEWAY_SUFFIX) || mounting.contains(name));
    let members_of = index(members.iter().map(|member| (member.node.as_str(), member)));
    let disks_of =
        index(report.disks.iter().map(|disk| (disk.node.as_deref().unwrap_or(Survey::THIS_MACHINE), disk)));
    let storage_of: BTreeMap<&String, &NodeReport> = storage.iter().map(|node| (&node.name, node)).collect();
    let groups_of = index(groups.iter().flat_map(|group| group.disks.iter().map(move |disk| (*disk, group))));
    let is_writable = |group: &&Copies| {
        !group.is_closed && !group.is_pinned && group.disks.len() == group.redundancy.width()
    };
    let writable = index(groups.iter().filter(is_writable).map(|group| (group.redundancy, group)));
    let drained = storage.iter().filter(|node| node.state == NodeState::Drained);
    let drained: BTreeSet<&Uuid> = drained.flat_map(|node| &node.disks).collect();
    let waiting_for =
        index(claims.iter().flat_map(|claim| needed_nodes(claim).map(move |node| (node, claim))));
    let has_unknown_replica = live(replicas).any(|replica| !runs(members, replica));
    let nodes = names.into_iter().map(|name| {
        let own: Vec<Member> = all_of(&members_of, &name.as_str()).cloned().collect();
        let disks: Vec<DiskReport> = all_of(&disks_of, &name.as_str()).cloned().collect();
        let stays = |disk: &Uuid| !drained.contains(disk) && disks.iter().all(|own| own.uuid != *disk);
        // An empty group is no loss if new data has another one.
        let is_spare = |group: &Copies| {
            group.is_empty
                && !group.is_pinned
                && all_of(&writable, &group.redundancy).any(|other| other.disks.iter().all(stays))
        };
        let groups = disks.iter().flat_map(|disk| all_of(&groups_of, &disk.uuid));
        let groups: Vec<&Copies> = groups.filter(|group| !is_spare(group)).collect();
        let (health, problems) = verdict(problems(&own, &disks));
        let node = Node {
            name: name.clone(),
            health,
            why: problem::why(&problems),
            problems,
            can_turn_off: true,
            turn_off_note: mounting
                .contains(name)
                .then(|| "stop the applications that use its mounts first".to_owned()),
            waiting_volumes: all_of(&waiting_for, &name.as_str()).map(|claim| claim.volume.clone()).collect(),
            storage: storage_of.get(name).map(|node| (*node).clone()),
            disks,
            replica: replicas
                .iter()
                .find(|replica| runs(&own, replica) || replica.node.as_ref() == Some(name))
                .cloned(),
            members: own,
        };
        match data_obstacle(&node, &drained, &groups)
            .or_else(|| quorum_obstacle(&node, replicas, has_unknown_replica))
            .or_else(|| partition_obstacle(&node, report, has_unknown_replica))
            .or_else(|| unread_obstacle(&node, report))
        {
            Some(why) => Node { can_turn_off: false, turn_off_note: Some(why.to_owned()), ..node },
            None => node,
        }
    });
    nodes.collect()
}

/// The nodes without which a volume is unavailable, although no drain waits for it.
fn needed_nodes(claim: &Claim) -> impl Iterator<Item = &str> {
    let mut nodes =
        BTreeSet::from_iter(claim.option(VolumeOptions::NODE).filter(|_| claim.has_strict_locality()));
    if claim.waits_for_disks() {
        nodes.extend(claim.away_nodes());
    }
    nodes.into_iter()
}

fn index<K: Ord, V>(pairs: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut all: BTreeMap<K, Vec<V>> = BTreeMap::new();
    pairs.for_each(|(key, value)| all.entry(key).or_default().push(value));
    all
}

fn all_of<'a, 'v, K: Ord, V>(
    index: &'a BTreeMap<K, Vec<&'v V>>,
    key: &K,
) -> impl Iterator<Item = &'v V> + use<'a, 'v, K, V> {
    index.get(key).into_iter().flatten().copied()
}

fn live(replicas: &[ReplicaReport]) -> impl Iterator<Item = &ReplicaReport> {
    replicas.iter().filter(|replica| matches!(replica.state, ReplicaState::Leads | ReplicaState::Follows))
}

fn runs(members: &[Member], replica: &ReplicaReport) -> bool {
    members.iter().flat_map(|member| &member.stats).any(|stats| stats.replica.as_ref() == Some(&replica.id))
}

fn problems(members: &[Member], disks: &[DiskReport]) -> Vec<(Health, Problem)> {
    let silent = members.iter().filter(|member| member.silent).map(|one| {
        let message = format!("its {} has been silent for {} s", one.role, one.age_seconds);
        (Health::Unknown, Problem::new(Code::NodeSilent, message))
    });
    let bad_disks = disks.iter().filter_map(|disk| {
        let code = match disk.state {
            DiskState::Ok => return None,
            DiskState::Filling => Code::DiskFilling,
            DiskState::Failed => Code::DiskFailed,
            DiskState::Away | DiskState::Unknown => Code::DiskAway,
        };
        let message = format!("disk {} is {}", disk.uuid, disk.state);
        Some((Health::Degraded, Problem::new(code, message).about(disk.uuid)))
    });
    match members.iter().filter(|member| !member.silent).count() {
        0 if members.is_empty() => {
            let message = "the metadata leader has not heard from it recently";
            vec![(Health::Unknown, Problem::new(Code::NodeSilent, message))]
        }
        0 => silent.collect(),
        _ => silent.chain(bad_disks).collect(),
    }
}

/// The rule of a drain: without the node and those that are drained, each of its groups is readable and lacks at most one slot.
/// A drain leaves the data of strict volumes on the node, so it stands for the administrator's consent to their outage.
fn data_obstacle(node: &Node, drained: &BTreeSet<&Uuid>, groups: &[&Copies]) -> Option<&'static str> {
    if node.name == Survey::THIS_MACHINE {
        return Some("it is the only machine, so all volumes are unavailable while it is off");
    }
    let is_here = |disk: &Uuid| node.disks.iter().any(|own| own.uuid == *disk);
    let left =
        |group: &Copies| group.disks.iter().filter(|disk| !is_here(disk) && !drained.contains(disk)).count();
    let is_drained = node.storage.as_ref().is_some_and(|own| own.state == NodeState::Drained);
    let (pinned, groups): (Vec<&Copies>, Vec<&Copies>) =
        groups.iter().copied().partition(|group| group.is_pinned);
    if groups.iter().any(|group| left(group) < group.redundancy.needed()) {
        Some("some data would be unavailable; drain the node first")
    } else if groups.iter().any(|group| left(group) + 1 < group.redundancy.width()) {
        Some(
            "other copies of its data are missing, or on a drained node; wait for the rebuild, or bring that node back",
        )
    } else if !pinned.is_empty() && !is_drained {
        Some("its strict volumes would be unavailable; stop their applications, then drain the node")
    } else {
        node.storage
            .as_ref()
            .filter(|own| own.state == NodeState::Draining)
            .map(|_| "its drain has not finished")
    }
}

/// Any disk may hold data of the volumes that cannot be read.
fn unread_obstacle(node: &Node, report: &Report) -> Option<&'static str> {
    (!report.data.unread_partitions.is_empty() && !node.disks.is_empty()).then_some(
        "it is unknown which volumes need it, because a metadata partition cannot be read; see `holdfast metadata partitions`",
    )
}

fn quorum_obstacle(
    node: &Node,
    replicas: &[ReplicaReport],
    has_unknown_replica: bool,
) -> Option<&'static str> {
    if has_spare(replicas) {
        None
    } else if live(replicas).any(|replica| runs(&node.members, replica)) {
        Some("the metadata would lose its quorum; bring back or add other replicas first")
    } else {
        has_unknown_replica
            .then_some("the metadata has no replica to spare, and not all have reported their nodes")
    }
}

/// A partition can lack a replica in a process that is otherwise healthy.
fn partition_obstacle(node: &Node, report: &Report, has_unknown_replica: bool) -> Option<&'static str> {
    let is_here = |server: &&ServerReport| server.up && server.node.as_ref() == Some(&node.name);
    let here: Vec<&ServerReport> = servers(report).filter(is_here).collect();
    let is_used = |partition: &PartitionReport, server: &ServerReport| match &partition.replicas[..] {
        [] => server.partitions.contains(&partition.number),
        replicas => live(replicas).any(|replica| replica.address == server.address),
    };
    let needs_it = |partition: &PartitionReport| match &node.replica {
        _ if partition.set != 0 || partition.target.is_some() => {
            here.iter().any(|server| is_used(partition, server))
        }
        // Without a leader, it is unknown which of its replicas work.
        Some(own) if partition.replicas.is_empty() => own.state != ReplicaState::Away,
        Some(own) => live(&partition.replicas).any(|replica| replica.address == own.address),
        None => has_unknown_replica,
    };
    let mut in_use =
        partitions(report).iter().filter(|partition| partition.state != PartitionState::Starting);
    in_use
        .any(|partition| !has_spare(&partition.replicas) && needs_it(partition))
        .then_some("a metadata partition has no replica to spare; see `holdfast metadata partitions`")
}

/// Whether a Raft group keeps its quorum without one more replica.
fn has_spare(replicas: &[ReplicaReport]) -> bool {
    let voters = replicas.iter().filter(|replica| replica.state != ReplicaState::Learns).count();
    live(replicas).count().saturating_sub(1) > voters / 2
}
