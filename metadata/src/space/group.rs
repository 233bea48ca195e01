//! Free space in a group of replicas. The leader hands over to a replica with more room than it has itself, so leadership
//! never moves between replicas that are equally short. The service is read-only while no majority has room.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meta_raft::{LsmRows, Member, Partition, Space};

use super::{LOOK, Watch};
use crate::disk::group::Disks;

/// A replica that has been silent for this long is not counted on.
const SILENT: Duration = Duration::from_secs(3);

/// A replica that lacks more entries than this would delay a transfer of leadership.
const BEHIND_MAX: u64 = 1_000;

/// The pause after a transfer. One that fails costs an election.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(10);

/// What a replica knows about the space of the others.
#[derive(Default)]
pub(super) struct Others {
    /// Their last answers; only the leader asks.
    spaces: BTreeMap<u64, Space>,
    /// Another replica can lead. A follower assumes so until it is elected and has asked.
    pub(super) can_take_over: bool,
    /// Why no majority has room, if that is so.
    pub(super) no_quorum: Option<String>,
}

impl Others {
    /// Whether one of them has released its reserve.
    pub(super) fn is_any_short(&self) -> bool {
        self.spaces.values().any(|space| *space != Space::Enough)
    }
}

impl Watch {
    /// The space of another replica, if this one leads and knows it.
    pub(crate) fn space_of(&self, id: u64) -> Option<Space> {
        self.state.lock().others.spaces.get(&id).copied()
    }

    /// Runs until the partition stops.
    pub(crate) async fn run_in_group(self: Arc<Watch>, partition: Partition<LsmRows>, disks: Arc<Disks>) {
        let mut hand_over_at = Instant::now();
        while partition.stopped().is_none() {
            let successors = self.look_at_others(&partition, &disks).await;
            if !successors.is_empty() && Instant::now() >= hand_over_at {
                tracing::warn!(
                    "this replica is short of space; transferring leadership to one with more room"
                );
                partition.hand_over_to(&successors).await;
                hand_over_at = Instant::now() + HAND_OVER_PAUSE;
            }
            meta_raft::sleep_aligned(LOOK).await;
        }
    }

    /// Asks the others if this replica leads. Returns those that should lead instead.
    async fn look_at_others(&self, partition: &Partition<LsmRows>, disks: &Disks) -> Vec<u64> {
        let (id, (_, members)) = (partition.id(), partition.replicas());
        let leads = partition.standing().borrow().leads.is_some();
        if !leads {
            let can_take_over = members.iter().any(|one| one.votes && one.id != id);
            self.state.lock().others = Others { can_take_over, ..Others::default() };
            return Vec::new();
        }
        let mut spaces = BTreeMap::new();
        for one in members.iter().filter(|one| one.id != id && !disks.is_stalled(one.id)) {
            // A replica that is only slow keeps its last answer.
            let last = self.space_of(one.id).filter(|_| one.silent.is_some_and(|silent| silent <= SILENT));
            let space = partition.space_of(one).await.or(last);
            spaces.extend(space.map(|space| (one.id, space)));
        }
        spaces.insert(id, self.space());
        let no_quorum = no_quorum(&members, &spaces);
        // A voter that is about to leave would hand the leadership back.
        let leaving = partition.leaving_members();
        let staying: Vec<Member> = members.into_iter().filter(|one| !leaving.contains(&one.id)).collect();
        let successors = successors(id, &staying, &spaces);
        let can_take_over = can_take_over(id, &staying, spaces.clone());
        self.state.lock().others = Others { spaces, can_take_over, no_quorum };
        successors
    }
}

/// The voters that are up to date and have the most room, if that is more than the leader has.
fn successors(leader: u64, members: &[Member], spaces: &BTreeMap<u64, Space>) -> Vec<u64> {
    let newest = members.iter().filter_map(|one| one.has).max().unwrap_or(0);
    let able =
        members.iter().filter(|one| one.votes && one.has.is_some_and(|has| newest - has <= BEHIND_MAX));
    let best = able.clone().filter_map(|one| spaces.get(&one.id)).max();
    if best <= spaces.get(&leader) {
        return Vec::new();
    }
    able.filter(|one| spaces.get(&one.id) == best).map(|one| one.id).collect()
}

/// Whether the leader has a successor once it is short of space. It may fall short at any time before the next look.
fn can_take_over(leader: u64, members: &[Member], mut spaces: BTreeMap<u64, Space>) -> bool {
    spaces.entry(leader).and_modify(|own| *own = Space::Short.min(*own));
    !successors(leader, members, &spaces).is_empty()
}

/// Why the service must be read-only: every majority of the responding voters includes one that is short of space.
fn no_quorum(members: &[Member], spaces: &BTreeMap<u64, Space>) -> Option<String> {
    let voters = || members.iter().filter(|one| one.votes);
    let known = || voters().filter_map(|one| Some((one, *spaces.get(&one.id)?)));
    let short: Vec<&str> =
        known().filter(|(_, space)| *space != Space::Enough).map(|(one, _)| one.address.as_str()).collect();
    let (majority, responding) = (voters().count() / 2 + 1, known().count());
    (responding >= majority && responding - short.len() < majority).then(|| {
        format!(
            "no majority of the metadata replicas has free space; free up space at {}, or delete files or volumes",
            short.join(" and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use meta_raft::Member;
    use meta_raft::Space::{self, Enough, Full, Short};

    use super::{BEHIND_MAX, can_take_over, no_quorum, successors};

    /// Replica 0 leads. `None`: the replica does not respond. Returns the successors, and whether a majority has room.
    fn decide(spaces: [Option<Space>; 3], behind: u64) -> (Vec<u64>, bool) {
        let member = |id: u64| {
            let has = Some(if id == 1 { 5_000 - behind } else { 5_000 });
            Member { id, address: format!("r{id}"), votes: true, leads: id == 0, has, silent: None }
        };
        let members = [0, 1, 2].map(member);
        let spaces = (0..).zip(spaces).filter_map(|(id, space)| Some((id, space?))).collect();
        (successors(0, &members, &spaces), no_quorum(&members, &spaces).is_none())
    }

    #[test]
    fn a_leader_knows_of_a_successor_before_it_needs_one() {
        let members = [0, 1].map(|id| Member {
            id,
            address: String::new(),
            votes: true,
            leads: id == 0,
            has: Some(1),
            silent: None,
        });
        let found = [Enough, Short].map(|other| can_take_over(0, &members, [(0, Enough), (1, other)].into()));
        assert_eq!(found, [true, false]);
    }

    #[test]
    fn leadership_moves_only_to_a_replica_with_more_room() {
        assert_eq!(decide([Enough, Enough, Short].map(Some), 0), (vec![], true));
        assert_eq!(decide([Short, Enough, Enough].map(Some), 0), (vec![1, 2], true));
        assert_eq!(decide([Short, Enough, Enough].map(Some), BEHIND_MAX + 1), (vec![2], true));
        assert_eq!(decide([Short, Short, Short].map(Some), 0), (vec![], false));
        assert_eq!(decide([Full, Short, Enough].map(Some), 0), (vec![2], false));
        assert_eq!(decide([Full, Short, Full].map(Some), 0), (vec![1], false));
        assert_eq!(decide([Some(Enough), Some(Short), None], 0), (vec![], false));
        assert_eq!(decide([Some(Enough), Some(Enough), None], 0), (vec![], true));
    }
}
