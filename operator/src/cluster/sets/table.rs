//! Reads the leader's report about the sets: which it lists, which partitions move, and the members of each set.

use status::ReplicaReport;
use status::partitions::{PartitionReport, PartitionState, PartitionsReport};
use types::Feature;

use crate::cluster::partitions;
use crate::cluster::replicas::{LAG_MAX, Member, MemberState};
use crate::cluster::report::Report;

/// What the leader knows about the sets.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Table {
    /// Whether the feature level allows further sets.
    pub has_feature: bool,
    /// The number of partitions in use.
    pub partitions: usize,
    /// The addresses of the further sets that are not being emptied.
    pub staying: Vec<Vec<String>>,
    /// The highest number of a set that is listed, or has a member of any partition.
    pub last_set: usize,
    /// The highest number of a set that has a partition, or is getting one.
    pub last_used_set: usize,
    /// Whether no new move begins.
    pub is_paused: bool,
    /// The moves until the partitions are spread evenly, including the running one.
    pub moves_left: u8,
    /// What the running or the next move waits for.
    pub waiting: Option<String>,
    /// The running moves.
    pub moves: Vec<Move>,
}

/// The move of a partition.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Move {
    /// The partition's number.
    pub partition: u8,
    /// The set that it leaves, and its target.
    pub sets: [usize; 2],
    /// Whether it has a leader.
    pub has_leader: bool,
    /// The ordinals of its members that are away, or vote and have not caught up.
    pub lagging: Vec<usize>,
}

impl Table {
    /// `addresses` are those of the pods, by ordinal, and a set has `size` of them.
    pub fn of(report: &Report, addresses: &[String], size: usize) -> Table {
        let level = report.metadata.as_ref().map_or(0, |metadata| metadata.feature_level);
        let has_feature = Feature::MetadataServers.is_in(level);
        let Some(listed) = partitions::listed(report) else {
            return Table { has_feature, partitions: 1, ..Table::default() };
        };
        let servers = listed.servers.clone().unwrap_or_default();
        let staying = servers.sets.iter().filter(|set| set.number > 0 && !set.leaving);
        let moving = |one: &PartitionReport| {
            let lagging = one.replicas.iter().filter(|replica| is_lagging(replica));
            Some(Move {
                partition: one.number,
                sets: [one.set, one.target?].map(usize::from),
                has_leader: one.state == PartitionState::Serving,
                lagging: lagging.filter_map(|replica| ordinal(replica, addresses)).collect(),
            })
        };
        Table {
            has_feature,
            partitions: listed.count.into(),
            staying: staying.map(|set| set.servers.iter().map(|one| one.address.clone()).collect()).collect(),
            last_set: last_set(listed, addresses, size),
            last_used_set: last_used_set(listed),
            is_paused: servers.paused,
            moves_left: servers.moves_left,
            waiting: servers.waiting.clone(),
            moves: listed.partitions.iter().filter_map(moving).collect(),
        }
    }
}

fn ordinal(replica: &ReplicaReport, addresses: &[String]) -> Option<usize> {
    addresses.iter().position(|address| *address == replica.address)
}

fn is_lagging(replica: &ReplicaReport) -> bool {
    match MemberState::from(replica.state) {
        MemberState::Learns => false,
        MemberState::Away => true,
        MemberState::Leads | MemberState::Follows => {
            replica.lag.is_some() || replica.behind.is_none_or(|behind| behind > LAG_MAX)
        }
    }
}

fn last_used_set(listed: &PartitionsReport) -> usize {
    listed.partitions.iter().map(|one| one.set.max(one.target.unwrap_or(0))).max().unwrap_or(0).into()
}

/// As [`Table::last_set`].
pub fn last_set(listed: &PartitionsReport, addresses: &[String], size: usize) -> usize {
    let sets = listed.servers.iter().flat_map(|servers| &servers.sets).map(|set| usize::from(set.number));
    let members = listed.partitions.iter().flat_map(|one| &one.replicas);
    let of_members = members.filter_map(|replica| ordinal(replica, addresses)?.checked_div(size));
    sets.chain(of_members).fold(last_used_set(listed), usize::max)
}

/// Whether the leader confirms that a set has no partition, and is getting none.
pub fn is_vacant(report: &Report, set: usize) -> bool {
    partitions::listed(report)
        .is_some_and(|all| !all.partitions.iter().any(|one| partitions::is_on(one, set)))
}

/// The servers of a further set, as if they were the members of one Raft group: each is as its worst partition sees it. There
/// are none if no partition of the set has a leader. `addresses` are those of the set.
pub fn members(report: &Report, set: usize, addresses: &[String]) -> Vec<Member> {
    let Some(listed) = partitions::listed(report) else { return Vec::new() };
    let own: Vec<&PartitionReport> =
        listed.partitions.iter().filter(|one| partitions::is_on(one, set)).collect();
    let is_serving = |one: &&PartitionReport| one.state == PartitionState::Serving;
    if !own.is_empty() && !own.iter().any(is_serving) {
        return Vec::new();
    }
    let mut members = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        let sets = listed.servers.iter().flat_map(|servers| &servers.sets);
        // The leader does not list a set before its pods are ready.
        let is_up = sets.flat_map(|set| &set.servers).all(|one| one.address != *address || one.up);
        let mut member = Member {
            id: address.clone(),
            number: Some(number),
            state: if is_up { MemberState::Follows } else { MemberState::Away },
            behind: (is_up && own.iter().all(is_serving)).then_some(0),
            lag: None,
        };
        // A moving partition has only some of these servers; see `Move::lagging`.
        for partition in own.iter().filter(|one| is_serving(one) && one.target.is_none()) {
            add_partition(&mut member, partition, address);
        }
        // A server that is being replaced has not given up its vote.
        if member.state == MemberState::Learns {
            members.push(Member { state: MemberState::Away, behind: None, lag: None, ..member.clone() });
        }
        members.push(member);
    }
    members
}

/// Makes a member no better than its replica of a partition.
fn add_partition(member: &mut Member, partition: &PartitionReport, address: &str) {
    let state = |replica: &ReplicaReport| MemberState::from(replica.state);
    let here = partition.replicas.iter().filter(|replica| replica.address == address);
    // While a replica is replaced, the old and the new member have the same address. The new one counts.
    let replica = here.min_by_key(|replica| (state(replica) != MemberState::Learns, state(replica)));
    member.state = match (member.state, replica.map_or(MemberState::Away, state)) {
        (MemberState::Leads, MemberState::Follows) | (MemberState::Follows, MemberState::Leads) => {
            MemberState::Leads
        }
        (before, now) => before.max(now),
    };
    member.behind = member.behind.zip(replica.and_then(|replica| replica.behind)).map(|(a, b)| a.max(b));
    let lags = member.lag.into_iter().chain(replica.and_then(|replica| replica.lag));
    member.lag = lags.max_by_key(|lag| (lag.is_stuck(), lag.seconds));
}
