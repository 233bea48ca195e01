//! The progress of a move as its leader reports it, and when a server may delete its replica.
//!
//! A removed replica does not learn of its removal, because the leader stops sending to it. So the leader's [`Roster`] is
//! carried to all servers. It may arrive at any later time, even after the replica has joined again.

use std::collections::BTreeSet;

use namespace::Target;
use openraft_rt::WatchReceiver;
use planted_bugs::Bug;
use serde::{Deserialize, Serialize};

use super::Partition;
use super::bootstrap::was_removed;
use super::moves::GroupState;
use super::open::members_now;
use crate::record::Position;
use crate::rows::{Applied, RowStore};

/// The committed members of a group, while no change is under way, and how far they are from its [`Target`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    /// The term of the applied entry as of which this holds.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The IDs of all voters and learners.
    pub ids: BTreeSet<u64>,
    /// The serial number of the committed target.
    pub serial: u64,
    /// The addresses of the committed target.
    pub target: Vec<String>,
    /// The addresses of the voters.
    pub voters: Vec<String>,
    /// The addresses of the target that have neither a voter nor a learner that has caught up. No voter is swapped until
    /// there are none.
    pub waits_for: Vec<String>,
    /// The addresses of the members outside the target.
    pub leaving: Vec<String>,
}

impl Roster {
    /// Whether each address of the target has a voter, and no other address has a member. True without a target.
    pub fn is_complete(&self) -> bool {
        self.leaving.is_empty() && self.target.iter().all(|address| self.voters.contains(address))
    }
}

impl<R: RowStore> Partition<R> {
    /// The roster, if this replica leads and its members are not changing.
    pub fn roster(&self) -> Option<Roster> {
        self.leads.standing().borrow().leads?;
        // The target is read first, so that any change that began under an earlier one is seen.
        let target = namespace::target(&self.rows.view()).ok()?;
        let is_changing = self.leads.is_changing();
        let Applied { position, members: committed } = self.rows.applied();
        let group = GroupState::of(self.id, &self.raft.borrow_watched());
        let mut roster = describe(&group, &target, position?);
        if let ([old, new], Some(at)) = (&group.members.configs[..], group.members.set_at)
            && planted_bugs::is(Bug::RosterBeforeCommit)
        {
            roster.ids.retain(|id| new.contains(id) || !old.contains(id));
            return Some(Roster { term: at.term, index: at.index, ..roster });
        }
        (!is_changing && committed.configs.len() == 1 && committed == group.members).then_some(roster)
    }

    /// Whether a roster of this group, of any age, proves that this replica may be deleted. `address` is its own.
    ///
    /// A running replica may be added again at any moment. So close it, and delete it only if the answer is still true.
    /// At an address of the target, a blank replica must then take its place.
    pub fn is_removed(&self, roster: &Roster, address: &str) -> bool {
        if roster.target.is_empty() || roster.ids.contains(&self.id) {
            return false;
        }
        let agreed = self.rows.applied().members;
        let logged = members_now(&agreed, &self.log.contents());
        let is_newer =
            logged.set_at.max(agreed.set_at) > Some(Position { term: roster.term, index: roster.index });
        if is_newer && !planted_bugs::is(Bug::StaleRosterDeletes) {
            return false;
        }
        // At an address of the target, a replica is kept if it is asking to join.
        !roster.target.iter().any(|one| one == address)
            || agreed.nodes.contains_key(&self.id)
            || was_removed(self.id, &logged, &agreed, self.rows.installed(), &self.log)
    }

    /// The members that must not take over from this replica, because they are about to leave and it is not.
    pub fn leaving_members(&self) -> BTreeSet<u64> {
        let target = namespace::target(&self.rows.view()).unwrap_or_default();
        let nodes = self.rows.applied().members.nodes;
        let leaving: BTreeSet<u64> =
            nodes.iter().filter(|(_, at)| target.excludes(at)).map(|(id, _)| *id).collect();
        if leaving.contains(&self.id) { BTreeSet::new() } else { leaving }
    }
}

fn describe(group: &GroupState, target: &Target, at: Position) -> Roster {
    let nodes = &group.members.nodes;
    let unready = group.vacancies(target).into_iter().filter(|(_, learner)| learner.is_none());
    Roster {
        term: at.term,
        index: at.index,
        ids: nodes.keys().copied().collect(),
        serial: target.serial,
        target: target.addresses.clone(),
        voters: nodes.iter().filter(|(id, _)| group.members.votes(**id)).map(|(_, at)| at.clone()).collect(),
        waits_for: unready.map(|(address, _)| address.clone()).collect(),
        leaving: nodes.values().filter(|at| target.excludes(at)).cloned().collect(),
    }
}
