//! Writes the initial log records for a new replica, for a restored backup, and for a replica that must continue
//! after losing its quorum.

use crate::log::{Contents, JournalLog, LogBackend, LogError, Recovered};
use crate::members::Members;
use crate::record::{Ballot, Payload, Position, Record};
use crate::rows::Applied;

/// Returns the applied state for rows that reflect the log up to `position`, with replica `id` as the only voter.
pub fn seeded(position: Position, id: u64) -> Applied {
    Applied { position: Some(position), members: Members::only(id, String::new(), Some(position)) }
}

/// Initializes the empty log of replica `id` for restored rows, by marking all entries up to `position` as purged.
/// Durable on return.
///
/// Any entries that the old group committed after `position` are lost, so the replica continues in a later term.
pub async fn seed_log(log: &mut JournalLog, group: u32, position: Position, id: u64) -> Result<(), LogError> {
    let vote = Record::Vote(Ballot { term: position.term + 1, node: id, committed: false });
    let purge = Record::Purge { upto: position, last: position.index };
    log.append(vec![vote.encode(group), purge.encode(group)]).await.map(|_| ())
}

/// Initializes the empty log of a new replica with a vote for term 0, which means that it has not voted. Durable on
/// return.
pub async fn begin_log(log: &mut JournalLog, group: u32, id: u64) -> Result<(), LogError> {
    let vote = Record::Vote(Ballot { term: 0, node: id, committed: false });
    log.append(vec![vote.encode(group)]).await.map(|_| ())
}

/// Forces replica `id` to become the only member, by appending a membership entry and then an entry with `commands`.
/// `records` is the current content of the log, and `installed` is
/// [`RowStore::installed`](crate::RowStore::installed). Durable on return. Returns the previous last entry; if there
/// is none, nothing is written.
pub async fn make_only(
    log: &mut JournalLog,
    group: u32,
    records: Vec<Recovered>,
    installed: Option<Position>,
    id: u64,
    commands: Vec<u8>,
) -> Result<Option<Position>, LogError> {
    let contents = Contents::read(group, records)?;
    let Some(last) = contents.last().into_iter().chain(installed).max_by_key(|at| at.index) else {
        return Ok(None);
    };
    let term = contents.vote.map_or(0, |vote| vote.term).max(last.term) + 1;
    let entry = |after: u64, payload| {
        let position = Position { term, index: last.index + after };
        Record::Entry { position, payload }
    };
    // If the replica has just installed a snapshot, its log may end before the snapshot's position.
    let is_behind = contents.last().is_none_or(|end| end.index < last.index);
    let purge = is_behind.then_some(Record::Purge { upto: last, last: last.index });
    let members = entry(1, Payload::Members(Members::only(id, String::new(), None)));
    let commands = entry(2, Payload::Commands(commands.into()));
    let vote = Record::Vote(Ballot { term, node: id, committed: false });
    let records = purge.into_iter().chain([members, commands, vote]);
    log.append(records.map(|record| record.encode(group)).collect()).await?;
    Ok(Some(last))
}
