//! What must hold for every committed membership of a group that moves.

use std::collections::BTreeSet;

use meta_raft::{Members, draw};

use crate::replicas::machine::Machine;

/// The committed members, as far as they were seen, and what has happened to replicas.
#[derive(Default)]
pub struct Audit {
    /// The number of addresses in each target.
    size: usize,
    /// The newest membership that any machine was seen to have applied.
    committed: Members,
    /// The first voters, which never were learners.
    founders: BTreeSet<u64>,
    /// The replicas that were deleted because of a roster.
    deleted: BTreeSet<u64>,
}

impl Audit {
    pub fn new(size: usize) -> Audit {
        Audit { size, ..Audit::default() }
    }

    pub fn note_founder(&mut self, id: u64) {
        self.founders.insert(id);
    }

    pub fn note_deleted(&mut self, id: u64) {
        self.deleted.insert(id);
    }

    pub fn check(&mut self, machines: &[Machine]) -> Result<(), String> {
        for applied in machines.iter().map(Machine::applied_members) {
            if applied.set_at > self.committed.set_at {
                self.committed = applied;
            }
        }
        let members = &self.committed;
        if members.configs.iter().any(|voters| voters.len() > self.size) {
            return Err(format!("a move has enlarged the group: {members:?}"));
        }
        if let [old, new] = &members.configs[..]
            && old.difference(new).count() > 1
        {
            return Err(format!("several voters leave at once: {members:?}"));
        }
        if let Some(id) = self.deleted.iter().find(|id| members.votes(**id)) {
            return Err(format!("replica {id} was deleted, but is a voter: {members:?}"));
        }
        let is_early =
            |one: &&Machine| members.votes(one.id) && !self.founders.contains(&one.id) && !one.has_joined();
        match machines.iter().find(is_early) {
            Some(one) => Err(format!("{} became a voter before it had caught up", one.address)),
            None => Ok(()),
        }
    }

    /// A machine whose voter may lose its disk, because the group is full and has lost no other.
    pub fn spare_voter(&self, machines: &[Machine]) -> Option<usize> {
        let voters: Vec<usize> =
            (0..machines.len()).filter(|at| self.committed.votes(machines[*at].id)).collect();
        let is_whole = matches!(&self.committed.configs[..], [all] if all.len() == self.size)
            && voters.len() == self.size;
        is_whole.then(|| voters[draw() as usize % voters.len()])
    }
}
