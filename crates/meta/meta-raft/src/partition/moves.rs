//! The steps by which a leader moves its group to the addresses of its [`Target`].
//!
//! Each step follows from the membership and the target alone. So the next leader continues a move, and a target of the
//! old addresses reverses it.
//!
//! - Only the target's addresses may join, and those of voters: an emptied voter is replaced as usual.
//! - No voter changes until every address of the target has a voter or a learner that has caught up. A group thus spans
//!   two sets of servers only briefly.
//! - A full group is never enlarged. One voter is swapped at a time, and only if a majority of the new voters responds.
//! - Silent voters leave first and the leader last, after it has handed over.

use std::collections::BTreeSet;

use namespace::Target;
use openraft::RaftMetrics;
use planted_bugs::Bug;

use super::lead::members;
use super::membership::{LAG_MAX, VOTERS_MAX, heard, known};
use crate::members::Members;
use crate::raft_types::Types;

/// What a leader does next about its members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Makes these the voters. Other voters leave the group.
    SetVoters(BTreeSet<u64>),
    /// Removes these learners.
    RemoveLearners(BTreeSet<u64>),
    /// Transfers leadership to one of these voters.
    HandOver(BTreeSet<u64>),
}

/// What a leader knows about its members.
pub(super) struct GroupState {
    pub(super) leader: u64,
    /// The newest membership, committed or not.
    pub(super) members: Members,
    /// The members that respond, with the leader.
    responding: BTreeSet<u64>,
    /// The responding members that have nearly all entries, and the one that set `members`. That entry protects a new voter
    /// from being deleted by an older [`Roster`](super::Roster).
    current: BTreeSet<u64>,
}

/// Whether a replica that is no member may join at `address`, or a learner may stay there.
pub(super) fn admits(members: &Members, target: &Target, address: &str) -> bool {
    !target.excludes(address) || members.nodes.iter().any(|(id, at)| at == address && members.votes(*id))
}

impl GroupState {
    pub(super) fn of(leader: u64, told: &RaftMetrics<Types>) -> GroupState {
        let (members, mut responding, has) = (members(told), heard(told), known(told));
        let recent = told.last_log_index.unwrap_or(0).saturating_sub(LAG_MAX);
        let needed = members.set_at.map_or(0, |at| at.index).max(recent);
        let is_current = |id: &u64| has.get(id).is_some_and(|has| *has >= needed);
        let current = responding.iter().copied().filter(is_current).collect();
        responding.insert(leader);
        GroupState { leader, members, responding, current }
    }

    /// The next step toward `target`, which must have addresses. `None` if the group is there, or has to wait.
    pub(super) fn next(&self, target: &Target) -> Option<Step> {
        let voters = self.members.configs.last()?;
        if self.members.configs.len() > 1 {
            return Some(Step::SetVoters(voters.clone()));
        }
        let strays = self.members.nodes.iter().filter(|(_, at)| !admits(&self.members, target, at));
        let strays: BTreeSet<u64> = strays.map(|(id, _)| *id).collect();
        if !strays.is_empty() {
            return Some(Step::RemoveLearners(strays));
        }
        let wanted = self.replaced(voters).or_else(|| self.moved(voters, target))?;
        if wanted == *voters || wanted.intersection(&self.responding).count() <= wanted.len() / 2 {
            return None;
        }
        if wanted.contains(&self.leader) {
            return Some(Step::SetVoters(wanted));
        }
        let successors: BTreeSet<u64> =
            wanted.intersection(voters).copied().filter(|id| self.current.contains(id)).collect();
        (!successors.is_empty()).then_some(Step::HandOver(successors))
    }

    /// The addresses of the target that have no voter, each with the learner that is ready to become one.
    pub(super) fn vacancies<'a>(&self, target: &'a Target) -> Vec<(&'a String, Option<u64>)> {
        let has_voter = |address: &String| {
            self.members.nodes.iter().any(|(id, at)| at == address && self.members.votes(*id))
        };
        let vacant = target.addresses.iter().filter(|address| !has_voter(address));
        vacant.map(|address| (address, self.ready_at(address))).collect()
    }

    /// The learner at an address, if it is ready to vote. If two have responded there, one has just lost its disk.
    fn ready_at(&self, address: &str) -> Option<u64> {
        let there = self.members.nodes.iter().filter(|(id, at)| *at == address && !self.members.votes(**id));
        let mut learners = there.map(|(id, _)| *id);
        if planted_bugs::is(Bug::SwapUnreadyLearner) {
            return learners.next();
        }
        let responding: Vec<u64> = learners.filter(|id| self.responding.contains(id)).collect();
        responding.first().copied().filter(|id| responding.len() == 1 && self.current.contains(id))
    }

    /// The voters after a silent one has been replaced by a learner at its address, if there is such a pair.
    fn replaced(&self, voters: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
        voters.difference(&self.responding).find_map(|emptied| {
            let learner = self.ready_at(self.members.nodes.get(emptied)?)?;
            Some(voters.iter().map(|id| if id == emptied { learner } else { *id }).collect())
        })
    }

    /// The voters after the next step of the move.
    fn moved(&self, voters: &BTreeSet<u64>, target: &Target) -> Option<BTreeSet<u64>> {
        let arriving: Vec<u64> =
            self.vacancies(target).into_iter().map(|(_, learner)| learner).collect::<Option<_>>()?;
        let is_leaving = |id: &u64| self.members.nodes.get(id).is_some_and(|at| target.excludes(at));
        let size = if planted_bugs::is(Bug::MoveEnlargesGroup) { VOTERS_MAX } else { target.addresses.len() };
        let mut wanted = voters.clone();
        if arriving.is_empty() {
            wanted.retain(|id| !is_leaving(id));
        } else if voters.len() < size {
            wanted.extend(arriving.iter().take(size - voters.len()));
        } else {
            let leaving = voters.iter().copied().filter(is_leaving);
            wanted.remove(&leaving.min_by_key(|id| (self.responding.contains(id), *id == self.leader))?);
            wanted.insert(arriving[0]);
        }
        Some(wanted)
    }
}

#[cfg(test)]
mod tests;
