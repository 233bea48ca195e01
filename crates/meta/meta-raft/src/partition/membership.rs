//! Membership changes, which the leader makes: adding learners, promoting them to voters, and removing members.
//!
//! A new replica joins as a learner, so that it does not count toward the quorum while it copies the data. The leader
//! periodically computes the desired voters, and openraft switches to them by joint consensus. A group that has a target
//! follows `moves.rs` instead of the rules of promotion below.
//!
//! # Promotion
//!
//! - A learner is promoted only if it responds and has nearly caught up.
//! - Voters are added only so that their number becomes odd, up to `VOTERS_MAX`. An even number tolerates no more
//!   failures than one voter less.
//! - A learner at the address of a voter replaces that voter. This happens when a replica loses its disk and returns
//!   with a new ID.
//! - If a leader dies during a joint configuration, the next leader completes the change.
//!
//! # Removal
//!
//! - A learner that stays silent while another member responds at its address is removed automatically.
//! - A request to remove voters is refused unless an odd number remains and a majority of those respond. Without that
//!   majority, neither the change nor any later entry could commit.
//! - A leader does not remove itself. It transfers leadership, and its successor removes it. That includes one that was
//!   elected during a joint configuration whose new half lacks it: nobody could redirect clients to it after the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Raft, RaftMetrics};
use openraft_rt::WatchReceiver;
use status::problem::{Code, Problem};

use super::lead::{LeaderInfo, Leadership, members};
use super::moves::{GroupState, Step};
use super::transfer;
use crate::machine::{Machine, StateMachine};
use crate::members::Members;
use crate::raft_types::Types;
use crate::rows::RowStore;
use crate::runtime::{now, sleep_aligned};

/// How often the leader checks whether a learner has caught up.
const LOOK: Duration = Duration::from_millis(250);

/// A learner counts as caught up if it lags by at most this many entries.
pub(super) const LAG_MAX: u64 = 1_000;

/// A replica counts as alive if it has responded within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// A silent learner is removed after this many consecutive checks in which another member responded at its address.
/// One check is not enough, because just after an election the leader may not have heard from it yet.
const SILENT_LOOKS: u32 = 40;

/// The maximum number of voters. More would slow every write for no practical gain in safety.
pub(super) const VOTERS_MAX: usize = 5;

/// Whether a refused membership change may succeed later, on this or another leader. That includes a missing quorum,
/// because a new leader may not have heard from all replicas yet.
pub(super) fn is_temporary(problem: &Problem) -> bool {
    matches!(problem.code, Code::Unavailable | Code::ReplicaLeads | Code::NoQuorum)
}

/// Returns the desired set of voters, or `None` if no change is needed. `has` maps each responding replica to its
/// last log index, and `last` is the leader's last index.
///
/// An even number of voters is no safer than one less, so learners are promoted in pairs. A learner at the address of
/// a voter replaces that voter, whose data and votes are lost.
fn voters(members: &Members, has: &BTreeMap<u64, u64>, last: u64) -> Option<BTreeSet<u64>> {
    let now = members.configs.last()?;
    if members.configs.len() > 1 {
        // A leader died during a joint configuration, so complete that change.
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
    debug_assert!(
        (now.len()..=VOTERS_MAX.max(now.len())).contains(&voters.len()),
        "promotion neither shrinks the set of voters nor grows it beyond the maximum"
    );
    (voters != *now).then_some(voters)
}

/// Returns the learners that do not respond while another member responds at the same address.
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

/// Returns the members that have recently responded to a heartbeat.
pub(super) fn heard(told: &RaftMetrics<Types>) -> BTreeSet<u64> {
    let all = told.heartbeat.iter().flatten();
    let is_new = |heard: Duration| now().saturating_sub(heard) < HEARD_WITHIN;
    all.filter(|(_, heard)| heard.is_some_and(|heard| is_new(heard.since_start())))
        .map(|(id, _)| *id)
        .collect()
}

pub(super) fn known(told: &RaftMetrics<Types>) -> BTreeMap<u64, u64> {
    let all = told.replication.iter().flatten();
    all.filter_map(|(id, has)| has.map(|has| (*id, has.index()))).collect()
}

/// Runs on every replica until the partition stops, and changes members on the leader.
pub(super) async fn run<R: RowStore, M: StateMachine>(
    raft: Raft<Types, Machine<R, M>>,
    leads: Arc<Leadership>,
    rows: Arc<R>,
    me: u64,
) {
    let mut standing = leads.standing();
    let told = raft.metrics();
    let mut absent: BTreeMap<u64, u32> = BTreeMap::new();
    loop {
        // The wait fails only when the partition is dropped.
        let leading = standing.wait_for(|standing: &LeaderInfo| standing.leads.is_some()).await;
        if leading.map(drop).is_err() {
            return;
        }
        sleep_aligned(LOOK).await;
        // Without knowing the target, any change could be wrong.
        let Ok(target) = namespace::target(&rows.view()) else { continue };
        let (step, silent) = {
            let told = told.borrow_watched();
            let (members, heard, mut has) = (members(&told), heard(&told), known(&told));
            // Do not promote a learner that has stopped responding: it would enlarge the quorum and never vote.
            has.retain(|id, _| heard.contains(id));
            let step = if !members.keeps_vote(me) {
                Some(Step::HandOver(has.into_keys().filter(|id| members.keeps_vote(*id)).collect()))
            } else if target.addresses.is_empty() {
                voters(&members, &has, told.last_log_index.unwrap_or(0)).map(Step::SetVoters)
            } else {
                GroupState::of(me, &told).next(&target)
            };
            (step, silent(&members, &heard))
        };
        absent.retain(|id, _| silent.contains(id));
        silent.into_iter().for_each(|id| *absent.entry(id).or_default() += 1);
        let gone: BTreeSet<u64> =
            absent.iter().filter(|(_, looks)| **looks >= SILENT_LOOKS).map(|(id, _)| *id).collect();
        match step.or((!gone.is_empty()).then_some(Step::RemoveLearners(gone))) {
            None => {}
            Some(Step::RemoveLearners(ids)) => {
                let _ = change(&raft, &leads, ChangeMembers::RemoveNodes(ids)).await; // The loop retries.
            }
            Some(Step::SetVoters(voters)) => {
                tracing::info!(voters = format!("{voters:016x?}"), "changing the voters");
                let changed = change(&raft, &leads, ChangeMembers::ReplaceAllVoters(voters)).await;
                if let Err(problem) = changed {
                    tracing::warn!(why = problem.message, "cannot change the voters yet");
                }
            }
            Some(Step::HandOver(successors)) => {
                transfer::hand_over(&raft, &leads, me, |id| successors.contains(id)).await;
            }
        }
    }
}

async fn change<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    leads: &Arc<Leadership>,
    change: ChangeMembers<u64, String>,
) -> Result<(), Problem> {
    check_keeps_vote(raft)?;
    let _changing = leads.begin_change();
    // `false`: a replaced voter leaves the group instead of becoming a learner.
    raft.change_membership(change, false).await.map(drop).map_err(refusal)
}

/// Refuses a change by a leader that a joint configuration is about to remove. Every change completes that one.
fn check_keeps_vote<R: RowStore, M: StateMachine>(raft: &Raft<Types, Machine<R, M>>) -> Result<(), Problem> {
    let metrics = raft.metrics();
    let told = metrics.borrow_watched();
    match members(&told).keeps_vote(told.id) {
        true => Ok(()),
        false => Err(Problem::new(Code::ReplicaLeads, "the leader is leaving the group; try its successor")),
    }
}

fn refusal(error: RaftError<Types, ClientWriteError<Types>>) -> Problem {
    Problem::new(Code::Unavailable, error.to_string())
}

/// Adds a replica as a learner, or changes the address of a member.
pub(super) async fn join<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    id: u64,
    address: String,
) -> Result<(), Problem> {
    let known = members(&raft.metrics().borrow_watched()).nodes.get(&id).cloned();
    let node = BTreeMap::from([(id, address.clone())]);
    let change = match known {
        Some(known) if known == address => return Ok(()),
        Some(_) => ChangeMembers::SetNodes(node),
        None => ChangeMembers::AddNodes(node),
    };
    check_keeps_vote(raft)?;
    tracing::info!(id = format!("{id:016x}"), address, "adding a replica or updating its address");
    raft.change_membership(change, true).await.map(drop).map_err(refusal)
}

/// Removes members. An odd number of voters must remain.
pub(super) async fn leave<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    leads: &Arc<Leadership>,
    me: u64,
    ids: Vec<u64>,
) -> Result<(), Problem> {
    let members = members(&raft.metrics().borrow_watched());
    if let Some(stranger) = ids.iter().find(|id| !members.nodes.contains_key(id)) {
        return Err(Problem::new(Code::NotFound, format!("replica {stranger:016x} is not a member")));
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
        return Err(Problem::new(Code::Invalid, why));
    }
    // Without a responding majority of the remaining voters, neither this change nor any later entry could commit.
    let heard = heard(&raft.metrics().borrow_watched());
    let alive = voters.iter().filter(|id| **id == me || heard.contains(id)).count();
    if voters.len() != before && alive <= voters.len() / 2 {
        let why = "the remaining replicas would have no quorum; start or replace those that do not respond";
        return Err(Problem::new(Code::NoQuorum, why));
    }
    if ids.contains(&me) {
        let why = "the replica is the leader and must transfer leadership first";
        return Err(Problem::new(Code::ReplicaLeads, why));
    }
    let gone = ChangeMembers::RemoveNodes(ids.into_iter().collect());
    if voters.len() != before {
        change(raft, leads, ChangeMembers::ReplaceAllVoters(voters)).await?;
    }
    // Removed voters have already left the group. Learners must be removed explicitly.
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
