//! Pure logic that decides how many metadata replicas to run and which change to make next.
//!
//! Changes happen one at a time, and only while the other replicas are caught up, so the group always keeps its quorum.

use status::ReplicaState;

use crate::cluster::nodes::NodeState;

/// The default number of replicas, given enough nodes.
const DEFAULT: usize = 3;

/// A replica that lags by at most this many log entries counts as caught up.
pub const LAG_MAX: u64 = 1_000;

/// A replica is replaced after it has been unavailable for this many seconds.
const AWAY_MAX: i64 = 600;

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
    /// The pod ordinal, derived from the member's address.
    pub number: Option<usize>,
    /// Its role.
    pub state: MemberState,
    /// The lag in log entries, if the leader knows it.
    pub behind: Option<u64>,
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
}

/// A desired replica.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Replica {
    /// The pod ordinal.
    pub number: usize,
    /// The node that stores its data, or `None` if no node is available.
    pub node: Option<String>,
    /// The state of that node.
    pub host: NodeState,
    /// Its pod.
    pub pod: Option<PodState>,
    /// Its PersistentVolume was deleted.
    pub is_volume_deleted: bool,
    /// Its pod still uses the claim of an earlier PersistentVolume.
    pub has_old_claim: bool,
    /// Its role in the group.
    pub state: MemberState,
    /// The lag in log entries, if the leader knows it.
    pub behind: Option<u64>,
}

impl Replica {
    /// Whether it serves, and has caught up.
    fn is_healthy(&self) -> bool {
        matches!(self.state, MemberState::Leads | MemberState::Follows) && self.has_caught_up()
    }

    fn has_caught_up(&self) -> bool {
        let is_up = self.pod.as_ref().is_some_and(|pod| pod.is_ready && !pod.is_terminating);
        is_up && self.state != MemberState::Away && self.behind.is_some_and(|behind| behind <= LAG_MAX)
    }

    /// For how long its node or its pod has not been ready, in seconds.
    fn away_seconds(&self) -> i64 {
        let pod = self.pod.as_ref().filter(|pod| !pod.is_ready).map_or(0, |pod| pod.unready_seconds);
        match self.host {
            NodeState::Ready => pod,
            NodeState::NotReady(seconds) => pod.max(seconds),
            NodeState::Deleted => i64::MAX,
        }
    }
}

/// Everything that the next step depends on.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Group {
    /// The replicas that have a pod now, by their numbers.
    pub replicas: Vec<Replica>,
    /// The members of the group; none if no replica leads.
    pub members: Vec<Member>,
    /// How many replicas there should be.
    pub wanted: usize,
    /// Whether metadata exists.
    pub is_initialized: bool,
    /// Whether a free node could host a replica.
    pub has_spare: bool,
    /// Whether all agents and clients support leader discovery. Those of a single-replica release do not.
    pub clients_find_leader: bool,
}

/// A change of the replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Move a replica to another node, where it joins as a new member.
    Replace(usize),
    /// Delete a pod: the next one has the current template and claim.
    Recreate(usize),
    /// Add one pod.
    Grow,
    /// Remove members from the group by ID.
    Leave(Vec<String>),
    /// Scale down to this many pods. The others have already left the group.
    Shrink(usize),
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

impl Group {
    /// The next step, if one is possible now.
    pub fn next(&self) -> Option<Step> {
        self.replaced().or_else(|| self.renewed()).or_else(|| self.resized())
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
            member.state != MemberState::Away && member.number != Some(replica.number) && is_up(member.number)
        });
        others.count() * 2 > voters().count()
    }

    fn replaced(&self) -> Option<Step> {
        // Finish the previous replacement first.
        if self.replicas.iter().any(|replica| replica.has_old_claim) {
            return None;
        }
        let is_lost = |replica: &&Replica| match self.is_initialized {
            _ if replica.is_volume_deleted => self.has_quorum_without(replica),
            true => {
                replica.state == MemberState::Away
                    && replica.away_seconds() >= AWAY_MAX
                    && self.has_spare
                    && self.has_quorum_without(replica)
            }
            // There is no data to lose yet.
            false => replica.host != NodeState::Ready && self.has_spare,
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
        // Skip pods on NotReady nodes: they may still be serving, and a replacement could not start.
        let outdated =
            || pods().filter(|(_, pod)| !pod.is_updated && !pod.is_terminating && !pod.is_node_unready);
        // Restarting a pod that is not running costs nothing, and the new template may fix it.
        if let Some((replica, _)) = outdated().find(|(_, pod)| !pod.is_running) {
            return Some(Step::Recreate(replica.number));
        }
        let (next, _) = outdated()
            .min_by_key(|(replica, _)| (replica.is_healthy(), replica.state == MemberState::Leads))?;
        // Ignore replicas that have not joined yet: they may be waiting for this very pod.
        let is_member = |one: &Replica| {
            let mut members = self.members.iter();
            members.len() == 0
                || members.any(|member| member.number.is_none_or(|number| number == one.number))
        };
        let mut others = self.replicas.iter().filter(|one| one.number != next.number && is_member(one));
        others.all(Replica::is_healthy).then_some(Step::Recreate(next.number))
    }

    fn resized(&self) -> Option<Step> {
        let pods = self.replicas.len();
        if !self.is_initialized || self.members.is_empty() {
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
            true if surplus.is_empty() => Some(Step::Shrink(self.wanted)),
            // The remaining replicas must be caught up first.
            true => {
                self.replicas[..self.wanted].iter().all(Replica::is_healthy).then_some(Step::Leave(surplus))
            }
            false => None,
        }
    }
}

#[cfg(test)]
#[path = "replicas_tests.rs"]
mod tests;
