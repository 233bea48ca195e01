//! Membership changes by the leader: it adds replicas as learners, makes them voters when they have caught up, and
//! removes members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Raft, RaftMetrics};
use openraft_rt::{AsyncRuntime, WatchReceiver};

use super::lead::{Leadership, Standing, members};
use crate::machine::{Machine, StateMachine};
use crate::members::Members;
use crate::raft_types::Types;
use crate::rows::RowStore;
use crate::runtime::{Rt, now};

/// How often the leader looks whether a learner has caught up.
const LOOK: Duration = Duration::from_millis(250);

/// A learner that lacks no more than so many entries has caught up.
const LAG_MAX: u64 = 1_000;

/// A replica that has answered within this is alive.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// A learner is removed after so many looks at which another one was heard at its address. Just after an election
/// none is heard yet.
const SILENT_LOOKS: u32 = 40;

/// The most voters. More make every write slower, and none of it safer.
const VOTERS_MAX: usize = 5;

/// The refusal of a leader to remove itself. The caller then asks its successor.
pub(super) const LEADS: &str = "the replica is the leader and must transfer leadership first";

/// The refusal to leave a group without a quorum. A leader that was just elected may not have heard everyone yet.
pub(super) const NO_MAJORITY: &str =
    "the remaining replicas would have no quorum; start or replace those that do not respond";

/// Why members are not changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    /// It may work soon, here or at another leader.
    Later(String),
    /// It will not work later either.
    Never(String),
}

/// The voters that there should be, if those are others than now. `has`: the last entry of each that is there.
///
/// An even number of voters is no safer than one less, so others wait until there are two. One that has the address of a voter
/// takes its place: what was there is gone, with its votes.
fn voters(members: &Members, has: &BTreeMap<u64, u64>, last: u64) -> Option<BTreeSet<u64>> {
    let now = members.configs.last()?;
    if members.configs.len() > 1 {
        // A leader has died in the middle of a change.
        return Some(now.clone());
    }
    let address = |id: &u64| members.nodes.get(id).filter(|address| !address.is_empty());
    let has_caught_up = |id: &&u64| has.get(id).is_some_and(|has| has + LAG_MAX >= last);
    let learners = members.nodes.keys().filter(|id| !now.contains(id)).filter(has_caught_up);
    let (mut voters, mut others) = (now.clone(), Vec::new());
    for learner in learners {
        match voters.iter().find(|voter| address(voter).is_some() && address(voter) == address(learner)) {
            Some(gone) => {
                let gone = *gone;
                voters.remove(&gone);
                voters.insert(*learner);
            }
            None => others.push(*learner),
        }
    }
    let room = VOTERS_MAX.saturating_sub(voters.len());
    let odd = others.len().min(room) + voters.len();
    let take = if odd % 2 == 1 { odd - voters.len() } else { (odd - voters.len()).saturating_sub(1) };
    voters.extend(others.into_iter().take(take));
    (voters != *now).then_some(voters)
}

/// Learners that are silent while another member is heard at their address.
fn silent(members: &Members, heard: &BTreeSet<u64>) -> BTreeSet<u64> {
    let is_replaced = |(id, at): &(&u64, &String)| {
        let mut others = members.nodes.iter().filter(|(other, there)| other != id && there == at);
        !at.is_empty()
            && !members.votes(**id)
            && !heard.contains(id)
            && others.any(|(other, _)| heard.contains(other))
    };
    members.nodes.iter().filter(is_replaced).map(|(id, _)| *id).collect()
}

/// Members that have answered a heartbeat a moment ago.
fn heard(told: &RaftMetrics<Types>) -> BTreeSet<u64> {
    let all = told.heartbeat.iter().flatten();
    let is_new = |heard: Duration| now().saturating_sub(heard) < HEARD_WITHIN;
    all.filter(|(_, heard)| heard.is_some_and(|heard| is_new(heard.since_start())))
        .map(|(id, _)| *id)
        .collect()
}

fn known(told: &RaftMetrics<Types>) -> BTreeMap<u64, u64> {
    let all = told.replication.iter().flatten();
    all.filter_map(|(id, has)| has.map(|has| (*id, has.index()))).collect()
}

/// Runs on every replica until the partition stops, and changes members on the leader.
pub(super) async fn run<R: RowStore, M: StateMachine>(
    raft: Raft<Types, Machine<R, M>>,
    leads: Arc<Leadership>,
) {
    let mut standing = leads.standing();
    let told = raft.metrics();
    let mut absent: BTreeMap<u64, u32> = BTreeMap::new();
    loop {
        // Dropped with the partition.
        let leading = standing.wait_for(|standing: &Standing| standing.leads.is_some()).await;
        if leading.map(drop).is_err() {
            return;
        }
        Rt::sleep(LOOK).await;
        let (wanted, silent) = {
            let told = told.borrow_watched();
            let (members, heard, mut has) = (members(&told), heard(&told), known(&told));
            // A learner that is gone again would raise the quorum and never vote.
            has.retain(|id, _| heard.contains(id));
            let wanted = voters(&members, &has, told.last_log_index.unwrap_or(0));
            (wanted, silent(&members, &heard))
        };
        absent.retain(|id, _| silent.contains(id));
        silent.into_iter().for_each(|id| *absent.entry(id).or_default() += 1);
        let gone: BTreeSet<u64> =
            absent.iter().filter(|(_, looks)| **looks >= SILENT_LOOKS).map(|(id, _)| *id).collect();
        if wanted.is_none() && !gone.is_empty() {
            let _ = change(&raft, &leads, ChangeMembers::RemoveNodes(gone)).await; // it is tried again
        }
        if let Some(voters) = wanted {
            tracing::info!(voters = format!("{voters:016x?}"), "changing the voters");
            let changed = change(&raft, &leads, ChangeMembers::ReplaceAllVoters(voters)).await;
            if let Err(Refusal::Later(why) | Refusal::Never(why)) = changed {
                tracing::warn!(why, "cannot change the voters yet");
            }
        }
    }
}

async fn change<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    leads: &Arc<Leadership>,
    change: ChangeMembers<u64, String>,
) -> Result<(), Refusal> {
    let _changing = leads.begin_change();
    // A voter that loses its vote leaves.
    raft.change_membership(change, false).await.map(drop).map_err(refusal)
}

fn refusal(error: RaftError<Types, ClientWriteError<Types>>) -> Refusal {
    Refusal::Later(error.to_string())
}

/// Adds a replica as a learner, or changes the address of a member.
pub(super) async fn join<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    id: u64,
    address: String,
) -> Result<(), Refusal> {
    let known = members(&raft.metrics().borrow_watched()).nodes.get(&id).cloned();
    let node = BTreeMap::from([(id, address.clone())]);
    let change = match known {
        Some(known) if known == address => return Ok(()),
        Some(_) => ChangeMembers::SetNodes(node),
        None => ChangeMembers::AddNodes(node),
    };
    tracing::info!(id = format!("{id:016x}"), address, "adding a replica or updating its address");
    raft.change_membership(change, true).await.map(drop).map_err(refusal)
}

/// Removes members. An odd number of voters has to be left.
pub(super) async fn leave<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    leads: &Arc<Leadership>,
    me: u64,
    ids: Vec<u64>,
) -> Result<(), Refusal> {
    let members = members(&raft.metrics().borrow_watched());
    if let Some(stranger) = ids.iter().find(|id| !members.nodes.contains_key(id)) {
        return Err(Refusal::Never(format!("replica {stranger:016x} is not a member")));
    }
    let mut voters = members.configs.last().cloned().unwrap_or_default();
    let before = voters.len();
    voters.retain(|id| !ids.contains(id));
    if voters.len() % 2 == 0 && voters.len() != before {
        let why = format!(
            "this would leave {} of {before} voters; remove replicas so that 1, 3 or 5 remain, or start a \
             replacement first",
            voters.len()
        );
        return Err(Refusal::Never(why));
    }
    // Such a change would never commit, and neither would anything after it.
    let heard = heard(&raft.metrics().borrow_watched());
    let alive = voters.iter().filter(|id| **id == me || heard.contains(id)).count();
    if voters.len() != before && alive <= voters.len() / 2 {
        return Err(Refusal::Later(NO_MAJORITY.into()));
    }
    if ids.contains(&me) {
        return Err(Refusal::Later(LEADS.into()));
    }
    let gone = ChangeMembers::RemoveNodes(ids.into_iter().collect());
    if voters.len() != before {
        change(raft, leads, ChangeMembers::ReplaceAllVoters(voters)).await?;
    }
    // Learners stay until they are named; a former voter is gone already.
    change(raft, leads, gone).await
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::{silent, voters};
    use crate::members::Members;

    /// `now` vote, `all` are there with their addresses, each with what its log has.
    fn check(now: &[u64], all: &[(u64, &str, u64)], expected: Option<&[u64]>) {
        let members = Members {
            set_at: None,
            configs: vec![now.iter().copied().collect()],
            nodes: all.iter().map(|(id, at, _)| (*id, (*at).to_owned())).collect(),
        };
        let has: BTreeMap<u64, u64> = all.iter().map(|(id, _, has)| (*id, *has)).collect();
        let expected = expected.map(|ids| ids.iter().copied().collect::<BTreeSet<u64>>());
        assert_eq!(voters(&members, &has, 5_000), expected, "{now:?} of {all:?}");
    }

    #[test]
    fn a_learner_is_gone_only_if_another_one_is_heard_at_its_address() {
        let at = |id: u64| (id, if id == 1 { "a" } else { "b" }.to_owned());
        let voters = vec![BTreeSet::from([1, 2])];
        let members = Members { set_at: None, configs: voters, nodes: (1..=4).map(at).collect() };
        let check = |heard: &[u64], gone: &[u64]| {
            let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
            assert_eq!(silent(&members, &set(heard)), set(gone));
        };
        // The emptied voter 2 is silent, and 3 and 4 may just not have been heard yet.
        check(&[1], &[]);
        check(&[1, 4], &[3]);
        check(&[1, 3, 4], &[]);
    }

    #[test]
    fn an_odd_number_votes_and_the_emptied_give_their_place_away() {
        const FULL: u64 = 4_900;
        check(&[1], &[(1, "a", FULL)], None);
        check(&[1], &[(1, "a", FULL), (2, "b", FULL)], None);
        check(&[1], &[(1, "a", FULL), (2, "b", FULL), (3, "c", 7)], None);
        check(&[1], &[(1, "a", FULL), (2, "b", FULL), (3, "c", FULL)], Some(&[1, 2, 3]));
        let three = [(1, "a", FULL), (2, "b", FULL), (3, "c", FULL)];
        check(&[1, 2, 3], &three, None);
        let with = |more: &[(u64, &'static str, u64)]| [&three[..], more].concat();
        check(&[1, 2, 3], &with(&[(4, "d", FULL)]), None);
        check(&[1, 2, 3], &with(&[(4, "b", FULL)]), Some(&[1, 3, 4]));
        check(&[1, 2, 3], &with(&[(4, "b", 7)]), None);
        check(&[1, 2, 3], &with(&[(4, "d", FULL), (5, "e", FULL)]), Some(&[1, 2, 3, 4, 5]));
        let five = with(&[(4, "d", FULL), (5, "e", FULL), (6, "f", FULL), (7, "g", FULL)]);
        check(&[1, 2, 3, 4, 5], &five, None);
        // One that lacks an address takes no other's place.
        check(&[1], &[(1, "", FULL), (2, "", FULL)], None);
    }
}
