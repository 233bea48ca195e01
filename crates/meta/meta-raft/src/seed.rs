//! Logs that begin behind a snapshot: of a new replica, of one that goes on without its quorum, and of a restored
//! backup.

use crate::log::{Contents, JournalLog, LogBackend, LogError, Recovered};
use crate::members::Members;
use crate::record::{Ballot, Payload, Position, Record};
use crate::rows::Applied;

/// What rows say that hold all up to `position`, in a group whose only voter is replica `id`.
pub fn seeded(position: Position, id: u64) -> Applied {
    Applied { position: Some(position), members: Members::only(id, String::new(), Some(position)) }
}

/// Writes into the log of replica `id`, which has no entries, that everything up to `position` is in the rows and gone. Durable on return.
///
/// What the group decided behind `position` before is forgotten, so it goes on in a later term than that one.
pub async fn seed_log(log: &mut JournalLog, group: u32, position: Position, id: u64) -> Result<(), LogError> {
    let vote = Record::Vote(Ballot { term: position.term + 1, node: id, committed: false });
    let purge = Record::Purge { upto: position, last: position.index };
    log.append(vec![vote.encode(group), purge.encode(group)]).await.map(|_| ())
}

/// Writes into the empty log of a new replica that it has not voted. Durable on return.
pub async fn begin_log(log: &mut JournalLog, group: u32, id: u64) -> Result<(), LogError> {
    let vote = Record::Vote(Ballot { term: 0, node: id, committed: false });
    log.append(vec![vote.encode(group)]).await.map(|_| ())
}

/// Forces a new membership: adds to a log with these records that replica `id` is the only one from now on, and then an
/// entry with `commands`. `installed` is [`RowStore::installed`](crate::RowStore::installed). Durable on return; answers the
/// last entry before, `None` if there is none.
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
    // The log of a replica that has just got a snapshot may end before it.
    let is_behind = contents.last().is_none_or(|end| end.index < last.index);
    let purge = is_behind.then_some(Record::Purge { upto: last, last: last.index });
    let members = entry(1, Payload::Members(Members::only(id, String::new(), None)));
    let commands = entry(2, Payload::Commands(commands.into()));
    let vote = Record::Vote(Ballot { term, node: id, committed: false });
    let records = purge.into_iter().chain([members, commands, vote]);
    log.append(records.map(|record| record.encode(group)).collect()).await?;
    Ok(Some(last))
}
