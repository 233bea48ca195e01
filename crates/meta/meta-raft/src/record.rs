//! The records of the Raft log and their encoding (docs/FORMATS/raft-log.md).

use std::sync::Arc;

use crate::members::Members;
use crate::rows::FormatError;

/// The position of a log entry (Raft's log ID). Positions are ordered by term first, as Raft compares logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Position {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The index of the entry. Indexes are consecutive from 0.
    pub index: u64,
}

/// A vote: the candidate that a replica has chosen in a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ballot {
    /// The term of the election.
    pub term: u64,
    /// The node that the vote is for.
    pub node: u64,
    /// Whether a quorum has voted for the node, which makes it the leader.
    pub committed: bool,
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Payload {
    /// An empty entry, which a new leader writes at the start of its term.
    Blank,
    /// Commands, as `namespace` encodes them.
    Commands(Arc<[u8]>),
    /// A new group membership.
    Members(Members),
}

/// A record of the Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// A log entry. It replaces any earlier entry with the same index.
    Entry {
        /// The term and index of the entry.
        position: Position,
        /// The content of the entry.
        payload: Payload,
    },
    /// The replica's latest vote.
    Vote(Ballot),
    /// A truncation: removes the entries after this position, or all entries for `None`.
    Truncate(Option<Position>),
    /// A purge mark: removes old entries whose changes are durable in the rows.
    Purge {
        /// The last purged entry.
        upto: Position,
        /// The index of the last entry written before this record. Without it, recovery could not notice that
        /// unpurged entries were lost together with the purged ones.
        last: u64,
    },
}

/// The record type of a log entry.
pub(crate) const ENTRY: u16 = 1;
const VOTE: u16 = 2;
const TRUNCATE: u16 = 3;
const PURGE: u16 = 4;

/// The size of the fixed header at the start of a record's body.
pub(crate) const HEAD: usize = 24;

impl Record {
    /// The size of the record's encoded body.
    pub fn bytes(&self) -> u64 {
        let payload = match self {
            Record::Entry { payload: Payload::Commands(bytes), .. } => bytes.len(),
            Record::Entry { payload: Payload::Members(members), .. } => members.encode().len(),
            Record::Purge { .. } => 8,
            _ => 0,
        };
        (HEAD + payload) as u64
    }

    /// Encodes the record for Raft group `group`, and returns its type and body.
    pub fn encode(&self, group: u32) -> (u16, Vec<u8>) {
        let (kind, tag, first, second, tail): (u16, u8, u64, u64, &[u8]) = match self {
            Record::Entry { position, payload: Payload::Blank } => {
                (ENTRY, 0, position.term, position.index, &[])
            }
            Record::Entry { position, payload: Payload::Commands(bytes) } => {
                (ENTRY, 1, position.term, position.index, bytes)
            }
            Record::Entry { position, payload: Payload::Members(members) } => {
                (ENTRY, 2, position.term, position.index, &members.encode())
            }
            Record::Vote(ballot) => (VOTE, u8::from(ballot.committed), ballot.term, ballot.node, &[]),
            Record::Truncate(None) => (TRUNCATE, 0, 0, 0, &[]),
            Record::Truncate(Some(keep)) => (TRUNCATE, 1, keep.term, keep.index, &[]),
            Record::Purge { upto, last } => (PURGE, 0, upto.term, upto.index, &last.to_le_bytes()),
        };
        let mut body = Vec::with_capacity(HEAD + tail.len());
        body.extend_from_slice(&group.to_le_bytes());
        body.extend_from_slice(&[tag, 0, 0, 0]);
        body.extend_from_slice(&first.to_le_bytes());
        body.extend_from_slice(&second.to_le_bytes());
        body.extend_from_slice(tail);
        (kind, body)
    }

    /// Decodes a record from its type and body. Also returns its group number.
    pub fn decode(kind: u16, body: &[u8]) -> Result<(u32, Record), FormatError> {
        let (head, tail) = body.split_at_checked(HEAD).ok_or(FormatError::Short { what: "log record" })?;
        let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| head[at + i]));
        let group = u32::from_le_bytes(std::array::from_fn(|i| head[i]));
        let (tag, first, second) = (head[4], number(8), number(16));
        let position = Position { term: first, index: second };
        if head[5..8] != [0; 3] || (kind != ENTRY && kind != PURGE && !tail.is_empty()) {
            return Err(FormatError::Reserved { what: "log record" });
        }
        let record = match (kind, tag) {
            (ENTRY, 0) if tail.is_empty() => Record::Entry { position, payload: Payload::Blank },
            (ENTRY, 1) => Record::Entry { position, payload: Payload::Commands(tail.into()) },
            (ENTRY, 2) => Record::Entry { position, payload: Payload::Members(Members::decode(tail)?) },
            (VOTE, 0 | 1) => Record::Vote(Ballot { term: first, node: second, committed: tag == 1 }),
            (TRUNCATE, 0) if (first, second) == (0, 0) => Record::Truncate(None),
            (TRUNCATE, 1) => Record::Truncate(Some(position)),
            (PURGE, 0) => {
                let last = tail.try_into().map_err(|_| FormatError::Short { what: "log record" })?;
                Record::Purge { upto: position, last: u64::from_le_bytes(last) }
            }
            _ => {
                return Err(FormatError::Unknown {
                    what: "log record",
                    kind: u32::from(kind) << 8 | u32::from(tag),
                });
            }
        };
        Ok((group, record))
    }
}

#[cfg(test)]
mod tests;
