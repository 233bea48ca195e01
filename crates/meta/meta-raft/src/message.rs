//! The messages between the replicas of a group, and their encoding (docs/FORMATS/replica-protocol.md).

use crate::members::Members;
use crate::partition::Space;
use crate::reader::{Reader, put_maybe_position, put_text};
use crate::record::{Ballot, Payload, Position};
use crate::rows::{FormatError, Row};

const VERSION: u8 = 1;

const WHAT: &str = "replica message";

/// The header of a message: its group, receiver and sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    pub(crate) group: u32,
    /// The receiver's replica ID, or 0 if the sender knows only its address.
    pub(crate) to: u64,
    pub(crate) from: u64,
}

/// A request to another replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// Raft's AppendEntries request. Without entries it is a heartbeat.
    Append {
        ballot: Ballot,
        /// The log entry that precedes `entries`.
        before: Option<Position>,
        committed: Option<Position>,
        entries: Vec<(Position, Payload)>,
    },
    /// Raft's RequestVote request.
    Vote(Candidate),
    /// Asks whether the candidate would get the vote, without starting an election.
    PreVote(Candidate),
    /// Transfers leadership: replica `to` starts an election at once, and the others vote despite the leader's lease.
    Transfer { ballot: Ballot, to: u64, last: Option<Position> },
    /// Raft's InstallSnapshot request, with one part of the snapshot.
    Rows(Part),
    /// Asks for the replica's ID and the address of its leader.
    Identity,
    /// Asks the leader to add a replica to the group, or to update its address.
    Join { id: u64, address: String },
    /// Asks the leader to remove these members.
    Leave { ids: Vec<u64> },
    /// Asks for the highest feature level that the replica supports. Release 0.1 refuses this request.
    Level,
    /// Asks for the replica's free space. Release 0.1 refuses this request.
    Space,
}

/// A candidate in an election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    pub(crate) ballot: Ballot,
    pub(crate) last: Option<Position>,
    /// Whether the leader has transferred leadership to this candidate.
    pub(crate) is_transfer: bool,
}

/// A part of a snapshot. Parts are sent one after the other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Part {
    pub(crate) ballot: Ballot,
    /// A random ID that all parts of one transfer share.
    pub(crate) snapshot: u64,
    /// The sequence number of this part, from 0.
    pub(crate) number: u64,
    /// The last log entry that the snapshot covers.
    pub(crate) position: Position,
    /// The feature level of the rows. Above level 0, the part is sent as a message kind that release 0.1 refuses.
    pub(crate) level: u32,
    pub(crate) rows: Vec<Row>,
    /// Set only in the last part.
    pub(crate) end: Option<End>,
}

/// The totals of a snapshot, in its last part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct End {
    pub(crate) members: Members,
    /// The total number of rows in the snapshot.
    pub(crate) rows: u64,
}

/// A response to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Response {
    /// The entries are durable.
    Appended,
    /// The follower's log lacks the entry that precedes the new entries, or has a different entry there.
    Conflict,
    /// The receiver has a higher vote than the sender, for another leader or candidate.
    Higher(Ballot),
    Vote {
        ballot: Ballot,
        last: Option<Position>,
        is_granted: bool,
    },
    /// The request was accepted. For a snapshot part, the part is stored.
    Taken,
    /// The snapshot is installed, or was not needed.
    Installed(Ballot),
    Identity(Identity),
    /// The request was refused, for the given reason.
    Refused(String),
    /// The highest feature level that the replica supports.
    Level(u32),
    /// The free space of the replica.
    Space(Space),
}

/// A replica's reply to a discovery request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Identity {
    pub(crate) id: u64,
    /// Whether the replica belongs to a group.
    pub(crate) is_member: bool,
    /// The leader's address, or empty if it is unknown.
    pub(crate) leader: String,
}

fn put_ballot(bytes: &mut Vec<u8>, ballot: &Ballot) {
    bytes.push(u8::from(ballot.committed));
    bytes.extend_from_slice(&ballot.term.to_le_bytes());
    bytes.extend_from_slice(&ballot.node.to_le_bytes());
}

fn ballot(rest: &mut Reader<'_>) -> Result<Ballot, FormatError> {
    Ok(Ballot { committed: rest.flag()?, term: rest.number(8)?, node: rest.number(8)? })
}

fn put_bytes(bytes: &mut Vec<u8>, of: &[u8]) {
    bytes.extend_from_slice(&(of.len() as u32).to_le_bytes());
    bytes.extend_from_slice(of);
}

fn take_bytes<'a>(rest: &mut Reader<'a>) -> Result<&'a [u8], FormatError> {
    let len = rest.number(4)? as usize;
    rest.take(len)
}

fn put_entry(bytes: &mut Vec<u8>, position: &Position, payload: &Payload) {
    let (tag, members);
    let body: &[u8] = match payload {
        Payload::Blank => {
            tag = 0;
            &[]
        }
        Payload::Commands(commands) => {
            tag = 1;
            commands
        }
        Payload::Members(of) => {
            tag = 2;
            members = of.encode();
            &members
        }
    };
    bytes.push(tag);
    crate::reader::put_position(bytes, *position);
    put_bytes(bytes, body);
}

fn entry(rest: &mut Reader<'_>) -> Result<(Position, Payload), FormatError> {
    let (tag, position, body) = (rest.number(1)?, rest.position()?, take_bytes(rest)?);
    let payload = match (tag, body) {
        (0, []) => Payload::Blank,
        (1, commands) => Payload::Commands(commands.into()),
        (2, members) => Payload::Members(Members::decode(members)?),
        _ => return Err(rest.reserved()),
    };
    Ok((position, payload))
}

fn begin(kind: u8, Head { group, to, from }: Head) -> Vec<u8> {
    let mut bytes = vec![VERSION, kind, 0, 0];
    bytes.extend_from_slice(&group.to_le_bytes());
    bytes.extend_from_slice(&to.to_le_bytes());
    bytes.extend_from_slice(&from.to_le_bytes());
    bytes
}

fn opened(bytes: &[u8]) -> Result<(u8, Head, Reader<'_>), FormatError> {
    let mut rest = Reader::new(WHAT, bytes);
    let version = rest.number(1)?;
    if version != u64::from(VERSION) {
        return Err(FormatError::Unknown { what: WHAT, kind: version as u32 });
    }
    let kind = rest.number(1)? as u8;
    rest.zeros(2)?;
    let head = Head { group: rest.number(4)? as u32, to: rest.number(8)?, from: rest.number(8)? };
    Ok((kind, head, rest))
}

impl Request {
    pub(crate) fn to_bytes(&self, head: Head) -> Vec<u8> {
        let kind = match self {
            Request::Append { .. } => 1,
            Request::Vote(_) => 2,
            Request::PreVote(_) => 3,
            Request::Transfer { .. } => 4,
            Request::Rows(Part { level: 0, .. }) => 5,
            Request::Identity => 6,
            Request::Join { .. } => 7,
            Request::Leave { .. } => 8,
            Request::Level => 9,
            Request::Space => 11,
            Request::Rows(_) => 10,
        };
        let mut bytes = begin(kind, head);
        match self {
            Request::Append { ballot, before, committed, entries } => {
                put_ballot(&mut bytes, ballot);
                put_maybe_position(&mut bytes, *before);
                put_maybe_position(&mut bytes, *committed);
                entries.iter().for_each(|(position, payload)| put_entry(&mut bytes, position, payload));
            }
            Request::Vote(candidate) | Request::PreVote(candidate) => {
                put_ballot(&mut bytes, &candidate.ballot);
                put_maybe_position(&mut bytes, candidate.last);
                bytes.push(u8::from(candidate.is_transfer));
            }
            Request::Transfer { ballot, to, last } => {
                put_ballot(&mut bytes, ballot);
                bytes.extend_from_slice(&to.to_le_bytes());
                put_maybe_position(&mut bytes, *last);
            }
            Request::Rows(part) => part.put(&mut bytes),
            Request::Identity | Request::Level | Request::Space => {}
            Request::Join { id, address } => {
                bytes.extend_from_slice(&id.to_le_bytes());
                put_text(&mut bytes, address);
            }
            Request::Leave { ids } => ids.iter().for_each(|id| bytes.extend_from_slice(&id.to_le_bytes())),
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<(Head, Request), FormatError> {
        let (kind, head, mut rest) = opened(bytes)?;
        let request = match kind {
            1 => {
                let ballot = ballot(&mut rest)?;
                let (before, committed) = (rest.maybe_position()?, rest.maybe_position()?);
                let mut entries: Vec<(Position, Payload)> = Vec::new();
                let mut next = before.map_or(0, |before| before.index.saturating_add(1));
                while !rest.is_empty() {
                    let entry = entry(&mut rest)?;
                    if entry.0.index != next {
                        return Err(FormatError::Unfit { what: WHAT });
                    }
                    next = next.saturating_add(1);
                    entries.push(entry);
                }
                Request::Append { ballot, before, committed, entries }
            }
            2 | 3 => {
                let (ballot, last) = (ballot(&mut rest)?, rest.maybe_position()?);
                let candidate = Candidate { ballot, last, is_transfer: rest.flag()? };
                if kind == 2 { Request::Vote(candidate) } else { Request::PreVote(candidate) }
            }
            4 => {
                let (ballot, to) = (ballot(&mut rest)?, rest.number(8)?);
                Request::Transfer { ballot, to, last: rest.maybe_position()? }
            }
            5 => Request::Rows(Part::take(&mut rest, 0)?),
            6 => Request::Identity,
            7 => Request::Join { id: rest.number(8)?, address: rest.text()? },
            8 => {
                let mut ids = Vec::new();
                while !rest.is_empty() {
                    ids.push(rest.number(8)?);
                }
                Request::Leave { ids }
            }
            9 => Request::Level,
            11 => Request::Space,
            10 => match rest.number(4)? as u32 {
                0 => return Err(FormatError::Unfit { what: WHAT }),
                level => Request::Rows(Part::take(&mut rest, level)?),
            },
            kind => return Err(FormatError::Unknown { what: WHAT, kind: u32::from(kind) }),
        };
        rest.end()?;
        Ok((head, request))
    }
}

/// The ID of the transfer of all rows that an encoded request belongs to; `None` for any other request. Reads only its head.
pub fn transfer_of(request: &[u8]) -> Option<u64> {
    let (kind, _, mut rest) = opened(request).ok()?;
    match kind {
        5 => {}
        10 => _ = rest.number(4).ok()?,
        _ => return None,
    }
    ballot(&mut rest).ok()?;
    rest.number(8).ok()
}

/// The encoded refusal of replica `me`, if `request` asks to join at an address for which `objection` gives a reason.
pub fn refuse_join(
    me: u64,
    request: &[u8],
    objection: impl FnOnce(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    let (7, head, _) = opened(request).ok()? else { return None };
    let (_, Request::Join { address, .. }) = Request::from_bytes(request).ok()? else { return None };
    Some(Response::Refused(objection(&address)?).to_bytes(Head { to: head.from, from: me, ..head }))
}

impl Part {
    fn put(&self, bytes: &mut Vec<u8>) {
        if self.level > 0 {
            bytes.extend_from_slice(&self.level.to_le_bytes());
        }
        put_ballot(bytes, &self.ballot);
        bytes.extend_from_slice(&self.snapshot.to_le_bytes());
        bytes.extend_from_slice(&self.number.to_le_bytes());
        crate::reader::put_position(bytes, self.position);
        bytes.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for (key, value) in &self.rows {
            put_bytes(bytes, key);
            put_bytes(bytes, value);
        }
        if let Some(End { members, rows }) = &self.end {
            bytes.extend_from_slice(&rows.to_le_bytes());
            put_bytes(bytes, &members.encode());
        }
    }

    fn take(rest: &mut Reader<'_>, level: u32) -> Result<Part, FormatError> {
        let (ballot, snapshot, number) = (ballot(rest)?, rest.number(8)?, rest.number(8)?);
        let position = rest.position()?;
        let mut rows: Vec<Row> = Vec::new();
        for _ in 0..rest.number(4)? {
            let row = (take_bytes(rest)?.to_vec(), take_bytes(rest)?.to_vec());
            // Keys must ascend. Table 0 holds each replica's local state, and must not appear in a snapshot.
            let is_behind = rows.last().map_or(row.0.first() > Some(&0), |last| last.0 < row.0);
            if !is_behind {
                return Err(FormatError::Unfit { what: WHAT });
            }
            rows.push(row);
        }
        let end = match rest.is_empty() {
            true => None,
            false => {
                let rows = rest.number(8)?;
                Some(End { rows, members: Members::decode(take_bytes(rest)?)? })
            }
        };
        Ok(Part { ballot, snapshot, number, position, level, rows, end })
    }
}

impl Response {
    pub(crate) fn to_bytes(&self, head: Head) -> Vec<u8> {
        let kind = match self {
            Response::Appended => 1,
            Response::Conflict => 2,
            Response::Higher(_) => 3,
            Response::Vote { .. } => 4,
            Response::Taken => 5,
            Response::Installed(_) => 6,
            Response::Identity(_) => 7,
            Response::Refused(_) => 8,
            Response::Level(_) => 9,
            Response::Space(_) => 10,
        };
        let mut bytes = begin(kind, head);
        match self {
            Response::Appended | Response::Conflict | Response::Taken => {}
            Response::Higher(ballot) | Response::Installed(ballot) => put_ballot(&mut bytes, ballot),
            Response::Vote { ballot, last, is_granted } => {
                put_ballot(&mut bytes, ballot);
                put_maybe_position(&mut bytes, *last);
                bytes.push(u8::from(*is_granted));
            }
            Response::Identity(Identity { id, is_member, leader }) => {
                bytes.extend_from_slice(&id.to_le_bytes());
                bytes.push(u8::from(*is_member));
                put_text(&mut bytes, leader);
            }
            Response::Space(space) => bytes.push(*space as u8),
            Response::Refused(why) => put_text(&mut bytes, why),
            Response::Level(level) => bytes.extend_from_slice(&level.to_le_bytes()),
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<(Head, Response), FormatError> {
        let (kind, head, mut rest) = opened(bytes)?;
        let response = match kind {
            1 => Response::Appended,
            2 => Response::Conflict,
            3 => Response::Higher(ballot(&mut rest)?),
            4 => {
                let (ballot, last) = (ballot(&mut rest)?, rest.maybe_position()?);
                Response::Vote { ballot, last, is_granted: rest.flag()? }
            }
            5 => Response::Taken,
            6 => Response::Installed(ballot(&mut rest)?),
            7 => {
                let (id, is_member) = (rest.number(8)?, rest.flag()?);
                Response::Identity(Identity { id, is_member, leader: rest.text()? })
            }
            8 => Response::Refused(rest.text()?),
            9 => Response::Level(rest.number(4)? as u32),
            10 => Response::Space(match rest.number(1)? {
                0 => Space::Full,
                1 => Space::Short,
                2 => Space::Enough,
                _ => return Err(rest.reserved()),
            }),
            kind => return Err(FormatError::Unknown { what: WHAT, kind: u32::from(kind) }),
        };
        rest.end()?;
        Ok((head, response))
    }
}

#[cfg(test)]
mod tests;
