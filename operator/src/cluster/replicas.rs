//! Pure logic that decides how many metadata replicas to run and which change to make next.
//!
//! Changes happen one at a time, and only while the other replicas are caught up, so the group always keeps its quorum.
//!
//! A drain moves a replica only if the quorum needs that, or if the node will not return. A single replica cannot be
//! replaced, so it is *relocated*: the group grows to three, replica 0 is replaced, and the group shrinks again. The two
//! temporary replicas share a node if they have to.

use status::ReplicaState;
use status::lag::ReplicaLag;

use crate::cluster::departure::Departure;
use crate::cluster::nodes::NodeState;

/// The default number of replicas, given enough nodes.
const DEFAULT: usize = 3;

/// A replica that lags by at most this many log entries counts as caught up.
pub const LAG_MAX: u64 = 1_000;

/// A replica is replaced after it has been unavailable for this many seconds.
const AWAY_MAX: i64 = 600;

/// An outdated pod that runs counts as not serving once it has had no leader for this many seconds. An election takes less.
const LEADERLESS_MAX: i64 = 60;

/// A member's Raft role as the leader sees it, highest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum MemberState {
    /// The leader.
    Leads,
    /// A voting follower.
    Follows,
    /// A learner: it receives the data and becomes a voter later.
    Learns,
    /// Unreachable from the leader, or not a member.
    #[default]
    Away,
}

impl From<ReplicaState> for MemberState {
    fn from(state: ReplicaState) -> MemberState {
        match state {
            ReplicaState::Leads => MemberState::Leads,
            ReplicaState::Follows => MemberState::Follows,
            ReplicaState::Learns => MemberState::Learns,
            // A state that only a newer release knows must not count toward the quorum.
            ReplicaState::Away | ReplicaState::Unknown => MemberState::Away,
        }
    }
}

impl MemberState {
    /// The value in the Cluster's `status.metadataReplicas`.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberState::Leads => "leads",
            MemberState::Follows => "follows",
            MemberState::Learns => "learns",
            MemberState::Away => "away",
        }
    }
}

/// A member of the group.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Member {
    /// The Raft member ID.
    pub id: String,
    /// Its position in the set, derived from its address.
    pub number: Option<usize>,
    /// Its role.
    pub state: MemberState,
    /// The lag in log entries, if the leader knows it.
    pub behind: Option<u64>,
    /// What it is doing, if it stays behind. Release 0.3 does not report that.
    pub lag: Option<ReplicaLag>,
}

/// The pod of a replica.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PodState {
    /// The UID, which distinguishes the pod from a later one with the same name.
    pub uid: Option<String>,
    /// Its readiness probe succeeds.
    pub is_ready: bool,
    /// Its container runs.
    pub is_running: bool,
    /// It has the current pod template.
    pub is_updated: bool,
    /// The pod is terminating.
    pub is_terminating: bool,
    /// How long the pod has been unready.
    pub unready_seconds: i64,
    /// The pod's node is NotReady, so only a forced deletion removes the pod.
    pub is_node_unready: bool,
    /// The pod has no node, and the scheduler will not give it one because another replica is on that node.
    pub needs_binding: bool,
}

/// A desired replica.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Replica {
    /// Its position in the set. In set 0, that is the pod ordinal.
    pub number: usize,
    /// The node that stores its data, or `None` if no node is available.
    pub node: Option<String>,
    /// The state of that node.
    pub host: NodeState,
    /// What is about to happen to that node.
    pub departure: Departure,
    /// Nothing holds up the drain of that node, so it may vanish at any moment.
    pub is_released: bool,
    /// Its pod.
    pub pod: Option<PodState>,
    /// Its node is not trusted; or, in stretch mode, its zone has too many replicas or should have none.
    pub is_misplaced: bool,
    /// A free node would spread the replicas over more zones, or take this one off a spot or tainted node.
    pub has_better_node: bool,
    /// In stretch mode, no node is free in the zones to which it may move.
    pub lacks_spare_in_zone: bool,
    /// Its PersistentVolume was deleted.
    pub is_volume_deleted: bool,
    /// Its pod still uses the claim of an earlier PersistentVolume.
    pub has_old_claim: bool,
    /// Its role in the group.
    pub state: MemberState,
    /// The lag in log entries, if the leader knows it.
    pub behind: Option<u64>,
    /// What it is doing, if it stays behind.
    pub lag: Option<ReplicaLag>,
    /// For how long every report of a leader has called it away.
    pub silent_seconds: i64,
}

impl Replica {
    /// Whether it serves, and has caught up.
    fn is_healthy(&self) -> bool {
        matches!(self.state, MemberState::Leads | MemberState::Follows) && self.has_caught_up()
    }

    /// Whether it serves, and can be expected to go on.
    pub fn is_dependable(&self) -> bool {
        self.is_healthy() && self.host == NodeState::Ready && !self.is_released && !self.is_volume_deleted
    }

    fn has_caught_up(&self) -> bool {
        // A pod with an old claim is the member that is being replaced.
        let is_up =
            !self.has_old_claim && self.pod.as_ref().is_some_and(|pod| pod.is_ready && !pod.is_terminating);
        let is_current = self.lag.is_none() && self.behind.is_some_and(|behind| behind <= LAG_MAX);
        is_up && self.state != MemberState::Away && is_current
    }

    /// For how long its node or its pod has not been ready, in seconds.
    fn away_seconds(&self) -> i64 {
        let pod = self.pod.as_ref().filter(|pod| !pod.is_ready).map_or(0, |pod| {
            // A new replica is not ready while it receives all rows, however long that takes.
            if pod.is_running { pod.unready_seconds.min(self.silent_seconds) } else { pod.unready_seconds }
        });
        match self.host {
            NodeState::Ready => pod,
            NodeState::NotReady(seconds) => pod.max(seconds),
            NodeState::Deleted => i64::MAX,
        }
    }
}

/// One set of servers, with everything that its next step depends on.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Group {
    /// The ordinal of its first pod.
    pub first: usize,
    /// The replicas that have a pod now, by their numbers.
    pub replicas: Vec<Replica>,
    /// The members of the group; none if no replica leads.
    pub members: Vec<Member>,
    /// How many replicas there should be.
    pub wanted: usize,
    /// Whether it has metadata.
    pub is_initialized: bool,
    /// Whether a free node could host a replica.
    pub has_spare: bool,
    /// Whether a node without a replica could host one, at least once it is ready and uncordoned.
    pub has_other_node: bool,
    /// Whether the single replica is moving to another node.
    pub is_relocating: bool,
    /// Whether all agents and clients support leader discovery. Those of a single-replica release do not.
    pub clients_find_leader: bool,
    /// Whether one of its partitions other than 0 has no leader.
    pub has_leaderless_partition: bool,
    /// Whether a replica that is not in `members` is still a member of another partition.
    pub has_former_members: bool,
}

/// A change of the replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Move a replica to another node, where it joins as a new member.
    Replace(usize),
    /// Delete a pod: the next one has the current template and claim.
    Recreate(usize),
    /// Assign a pod to the node of its volume, bypassing the scheduler.
    Bind(usize),
    /// Add one pod.
    Grow,
    /// Remove members from the group by ID.
    Leave(Vec<String>),
    /// Scale down to this many pods. The others have already left the group.
    Shrink(usize),
    /// Scale up to this many pods, which form further sets.
    Extend(usize),
    /// Scale down to this many pods. The sets of the others have been emptied.
    Retire(usize),
}

/// The desired replica count: `asked` or the default, limited to an odd number with one node per replica. `there` is
/// the current count, and `room` is the number of eligible nodes.
pub fn wanted(asked: Option<i64>, there: usize, room: usize) -> usize {
    let asked = asked.and_then(|asked| usize::try_from(asked).ok()).unwrap_or(DEFAULT).max(1);
    // Do not scale down because a node is briefly unavailable.
    let kept = there + usize::from(there > 0 && there.is_multiple_of(2));
    let possible = room.saturating_sub(usize::from(room.is_multiple_of(2))).max(kept).max(1);
    asked.min(possible)
}

/// The replica count during a relocation.
pub const RELOCATING: usize = 3;

/// Whether to relocate: the group should have one replica, and that one cannot stay where it is. `pods` is the current
/// count. A replica whose node is deleted can be replaced only if others exist.
pub fn must_relocate(wanted: usize, pods: usize, host: NodeState, departure: Departure) -> bool {
    wanted == 1 && if host == NodeState::Deleted { pods > 1 } else { departure.is_leaving() }
}

impl Group {
    /// The next step, if one is possible now.
    pub fn next(&self) -> Option<Step> {
        let unbound =
            self.replicas.iter().find(|replica| replica.pod.as_ref().is_some_and(|pod| pod.needs_binding));
        let bound = unbound.map(|replica| Step::Bind(replica.number));
        bound
            .or_else(|| self.replaced())
            .or_else(|| self.evacuated())
            .or_else(|| self.renewed())
            .or_else(|| self.resized())
            .or_else(|| self.corrected())
    }

    /// Moves a misplaced replica to a trusted node, or to the zone in which stretch mode needs it; or else one to a better node.
    fn corrected(&self) -> Option<Step> {
        // Moving a replica destroys it, so a single one must be relocated first.
        let is_steady = self.has_spare
            && self.wanted >= RELOCATING
            && self.replicas.len() == self.wanted
            && self.replicas.iter().all(Replica::is_dependable);
        let moved = self.replicas.iter().find(|replica| replica.is_misplaced && !replica.lacks_spare_in_zone);
        // A move would hold up a drain. Moving a follower needs no election, and may leave the leader in a good place.
        let is_calm = self.replicas.iter().all(|replica| !replica.departure.is_leaving());
        let improvable = self.replicas.iter().filter(|replica| is_calm && replica.has_better_node);
        let moved = moved.or_else(|| improvable.min_by_key(|replica| replica.state == MemberState::Leads));
        moved.filter(|_| is_steady).map(|replica| Step::Replace(replica.number))
    }

    /// The ordinal of a replica's pod.
    pub fn ordinal(&self, replica: &Replica) -> usize {
        self.first + replica.number
    }

    /// Whether it is a further set without partitions, which therefore needs no quorum.
    pub fn is_vacant(&self) -> bool {
        self.first > 0 && !self.is_initialized
    }

    /// The numbers of the replicas on the node with this hostname.
    pub fn on_node(&self, hostname: &str) -> Vec<usize> {
        let here = self.replicas.iter().filter(|replica| replica.node.as_deref() == Some(hostname));
        here.map(|replica| replica.number).collect()
    }

    /// Whether a majority remains if this node and all released nodes vanish.
    pub fn survives_loss_of(&self, hostname: &str) -> bool {
        self.is_vacant()
            || self
                .is_majority(|replica| replica.is_dependable() && replica.node.as_deref() != Some(hostname))
    }

    /// Whether the replicas that `counts` accepts are a majority of the voters. It must accept only voters.
    fn is_majority(&self, counts: impl Fn(&Replica) -> bool) -> bool {
        let voters = self.members.iter().filter(|member| member.state != MemberState::Learns).count();
        voters > 0 && self.replicas.iter().filter(|replica| counts(replica)).count() * 2 > voters
    }

    /// Moves a replica off a node that is being drained.
    fn evacuated(&self) -> Option<Step> {
        let (mut leaving, staying): (Vec<&Replica>, Vec<&Replica>) =
            self.replicas.iter().partition(|replica| replica.departure.is_leaving());
        // The previous move must have finished.
        if !self.has_spare || !staying.iter().all(|replica| replica.is_healthy()) {
            return None;
        }
        let is_needed = self.is_relocating || staying.len() * 2 <= self.replicas.len();
        let is_safe = |moved: &Replica| {
            // Moving a replica destroys it, so the quorum must not then depend on a released node. If the replica itself is
            // released, it may be destroyed anyway.
            let counts =
                |other: &Replica| if moved.is_released { other.is_healthy() } else { other.is_dependable() };
            self.is_majority(|other| other.number != moved.number && counts(other))
        };
        leaving.retain(|replica| {
            replica.number < self.wanted
                && !replica.lacks_spare_in_zone
                && (is_needed || replica.departure == Departure::Removal)
        });
        leaving.sort_by_key(|replica| (!replica.is_released, replica.is_healthy(), replica.number));
        leaving.into_iter().find(|replica| is_safe(replica)).map(|replica| Step::Replace(replica.number))
    }

    /// Whether a majority of the voters is available without this replica.
    fn has_quorum_without(&self, replica: &Replica) -> bool {
        let voters = || self.members.iter().filter(|member| member.state != MemberState::Learns);
        // A starting or terminating pod is unavailable, even if the leader heard from it a moment ago.
        let is_up = |number: Option<usize>| {
            let mut own = self.replicas.iter().filter(|one| Some(one.number) == number);
            own.all(|one| one.pod.as_ref().is_some_and(|pod| pod.is_ready && !pod.is_terminating))
        };
        let others = voters().filter(|member| {
            // The lag of a member is unknown if it lacks a working copy of any partition.
            member.state != MemberState::Away
                && member.behind.is_some()
                && member.number != Some(replica.number)
                && is_up(member.number)
        });
        others.count() * 2 > voters().count()
    }

    fn replaced(&self) -> Option<Step> {
        // Finish the previous replacement first.
        if self.replicas.iter().any(|replica| replica.has_old_claim) {
            return None;
        }
        // A partition without a leader may need the data of the lost replica.
        if self.has_leaderless_partition {
            return None;
        }
        let is_lost = |replica: &&Replica| match self.is_initialized {
            _ if replica.is_volume_deleted => self.is_vacant() || self.has_quorum_without(replica),
            true => {
                replica.state == MemberState::Away
                    && replica.away_seconds() >= AWAY_MAX
                    && self.has_spare
                    && !replica.lacks_spare_in_zone
                    && self.has_quorum_without(replica)
            }
            // There is no data to lose yet.
            false => {
                (replica.host != NodeState::Ready || replica.is_misplaced)
                    && self.has_spare
                    && !replica.lacks_spare_in_zone
            }
        };
        let lost = self.replicas.iter().filter(|replica| replica.node.is_some()).find(is_lost);
        lost.map(|replica| Step::Replace(replica.number))
    }

    fn renewed(&self) -> Option<Step> {
        let pods = || self.replicas.iter().filter_map(|replica| Some((replica, replica.pod.as_ref()?)));
        let is_stale = |replica: &Replica, pod: &PodState| {
            replica.has_old_claim
                && (!pod.is_terminating || pod.is_node_unready)
                && (!self.is_initialized || self.has_quorum_without(replica))
        };
        if let Some((replica, _)) = pods().find(|(replica, pod)| is_stale(replica, pod)) {
            return Some(Step::Recreate(replica.number));
        }
        self.update()?.ok().map(Step::Recreate)
    }

    /// The replica that an update restarts next, or else the one that it waits for. `None` if no pod is outdated.
    pub fn update(&self) -> Option<Result<usize, &Replica>> {
        let pods = self.replicas.iter().filter_map(|replica| Some((replica, replica.pod.as_ref()?)));
        // Skip pods on NotReady nodes: they may still be serving, and a replacement could not start.
        let outdated = pods.filter(|(_, pod)| !pod.is_updated && !pod.is_terminating && !pod.is_node_unready);
        // Restarting a pod that does not serve or has no metadata costs nothing, and the new template may fix it.
        let is_idle = |replica: &Replica, pod: &PodState| match self.members.is_empty() {
            _ if !pod.is_running || !self.is_initialized => true,
            true => !pod.is_ready && pod.unready_seconds >= LEADERLESS_MAX,
            false => {
                !pod.is_ready && replica.silent_seconds >= LEADERLESS_MAX && self.has_quorum_without(replica)
            }
        };
        if let Some((replica, _)) = outdated.clone().find(|(replica, pod)| is_idle(replica, pod)) {
            return Some(Ok(replica.number));
        }
        let (next, _) = outdated
            .min_by_key(|(replica, _)| (replica.is_healthy(), replica.state == MemberState::Leads))?;
        // Ignore replicas that have not joined yet: they may be waiting for this very pod.
        let is_member = |one: &Replica| {
            let mut members = self.members.iter();
            members.len() == 0
                || members.any(|member| member.number.is_none_or(|number| number == one.number))
        };
        // A replica that is stuck or on a dead node may never catch up, so it only has to leave a quorum.
        let has_quorum = self.has_quorum_without(next)
            && self.is_majority(|one| one.number != next.number && one.is_healthy());
        let is_spared = |one: &Replica| {
            has_quorum && (one.host != NodeState::Ready || one.lag.is_some_and(|lag| lag.is_stuck()))
        };
        let mut others = self.replicas.iter().filter(|one| one.number != next.number && is_member(one));
        Some(others.find(|one| !one.is_healthy() && !is_spared(one)).map_or(Ok(next.number), Err))
    }

    /// Whether an update waits because replicas on dead nodes leave no other replica to spare.
    pub fn is_update_held(&self) -> bool {
        let (live, dead): (Vec<&Replica>, Vec<&Replica>) =
            self.replicas.iter().partition(|replica| replica.host == NodeState::Ready);
        !dead.is_empty()
            && live.len().saturating_sub(1) * 2 <= self.replicas.len()
            && live.iter().any(|replica| replica.pod.as_ref().is_some_and(|pod| !pod.is_updated))
    }

    fn resized(&self) -> Option<Step> {
        let pods = self.replicas.len();
        if self.first > 0 || !self.is_initialized || self.members.is_empty() {
            return None;
        }
        if pods < self.wanted {
            let is_ready = self.clients_find_leader && self.replicas.iter().all(Replica::has_caught_up);
            return is_ready.then_some(Step::Grow);
        }
        let is_surplus = |member: &&Member| member.number.is_none_or(|number| number >= self.wanted);
        let surplus: Vec<String> =
            self.members.iter().filter(is_surplus).map(|member| member.id.clone()).collect();
        match pods > self.wanted {
            // Stopping a pod that is still a member of any partition could cost that partition its quorum.
            true if surplus.is_empty() => (!self.has_former_members && !self.has_leaderless_partition)
                .then_some(Step::Shrink(self.wanted)),
            // The remaining replicas must be caught up first, and not about to vanish.
            true => {
                let can_remain = |replica: &Replica| replica.is_healthy() && !replica.is_released;
                self.replicas[..self.wanted].iter().all(can_remain).then_some(Step::Leave(surplus))
            }
            false => None,
        }
    }
}

#[cfg(test)]
#[path = "replicas_tests.rs"]
pub mod tests;
