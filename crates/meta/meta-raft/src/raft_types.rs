//! openraft's type configuration, and conversions to and from this crate's types. No stored or network format depends
//! on openraft's types.

use std::fmt;
use std::sync::Arc;

use namespace::Reply;
use openraft::{EntryPayload, LogId, Membership, StoredMembership};

use crate::members::Members;
use crate::record::{Ballot, Payload, Position};
use crate::runtime::Rt;

/// The encoded commands of one log entry. The same bytes are logged and applied.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal(pub Arc<[u8]>);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

openraft::declare_raft_types!(
    /// The type configuration for openraft. A term has at most one leader, so a log ID is just (term, index).
    pub Types:
        D = Proposal,
        R = Vec<Reply>,
        NodeId = u64,
        Node = String,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Rt,
);

pub type LogIdT = openraft::alias::LogIdOf<Types>;
pub type EntryT = openraft::alias::EntryOf<Types>;
pub type VoteT = openraft::alias::VoteOf<Types>;
pub type StoredMembershipT = openraft::alias::StoredMembershipOf<Types>;

impl From<LogIdT> for Position {
    fn from(id: LogIdT) -> Position {
        Position { term: id.committed_leader_id().term, index: id.index() }
    }
}

impl From<Position> for LogIdT {
    fn from(position: Position) -> LogIdT {
        LogId::new_term_index(position.term, position.index)
    }
}

impl From<&VoteT> for Ballot {
    fn from(vote: &VoteT) -> Ballot {
        let leader = vote.leader_id();
        Ballot { term: leader.term, node: leader.voted_for, committed: vote.is_committed() }
    }
}

impl From<Ballot> for VoteT {
    fn from(ballot: Ballot) -> VoteT {
        if ballot.committed {
            VoteT::new_committed(ballot.term, ballot.node)
        } else {
            VoteT::new(ballot.term, ballot.node)
        }
    }
}

/// Converts the payload of an openraft entry to this crate's type.
pub fn payload_of(entry: &EntryT) -> Payload {
    match &entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(proposal) => Payload::Commands(proposal.0.clone()),
        EntryPayload::Membership(membership) => Payload::Members(members_of(membership, None)),
    }
}

/// Builds an openraft entry from a position and a payload.
pub fn entry_of(position: Position, payload: Payload) -> EntryT {
    let payload = match payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Commands(bytes) => EntryPayload::Normal(Proposal(bytes)),
        Payload::Members(members) => EntryPayload::Membership(membership_of(&members)),
    };
    EntryT { log_id: position.into(), payload }
}

pub fn members_of(membership: &Membership<u64, String>, set_at: Option<Position>) -> Members {
    Members {
        set_at,
        configs: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, address)| (*id, address.clone())).collect(),
    }
}

fn membership_of(members: &Members) -> Membership<u64, String> {
    let membership = Membership::new(members.configs.clone(), members.nodes.clone());
    membership.expect("each set has voters, and each of them is a member")
}

/// Converts a membership, and the position of the entry that set it, to openraft's type.
pub fn stored_membership(members: &Members) -> StoredMembershipT {
    StoredMembership::new(members.set_at.map(Into::into), membership_of(members))
}

/// Returns the membership that `entry` sets, or `None` if it is not a membership entry.
pub fn members_set_by(entry: &EntryT) -> Option<Members> {
    match &entry.payload {
        EntryPayload::Membership(membership) => Some(members_of(membership, Some(entry.log_id.into()))),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    }
}
